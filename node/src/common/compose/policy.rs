//! The rules for a Compose model. Full access to a container engine equals root, which a publisher must not have.
//!
//! The lists name what passes, because Compose gets new keys every year. Compose fills in `${VARIABLES}` after this
//! check, so no value that a rule depends on may contain one.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::{Map, Value};

/// Keys of a service that reach nothing outside its container. The machine replaces `image`.
const HARMLESS_KEYS: &str = "cap_drop command cpus depends_on dns dns_search domainname entrypoint environment expose \
    extra_hosts group_add healthcheck hostname image init labels mem_limit mem_reservation pids_limit ports read_only \
    restart shm_size stdin_open stop_grace_period stop_signal tmpfs tty user working_dir";
/// Keys that a machine allows as a whole: `privileged`.
const ALLOWED_BY_KEY: &str = "deploy gpus logging oom_score_adj privileged sysctls ulimits";
/// Keys that a machine allows for single values: `cap_add=NET_ADMIN`.
const ALLOWED_BY_VALUE: &str =
    "cap_add cgroup container_name devices ipc network_mode pid runtime security_opt userns_mode uts";
/// Maximum length of the name of a service, a volume or a network, in bytes.
const MAX_NAME_BYTES: usize = 128;
/// Maximum number of violations in a message.
const MAX_LISTED: usize = 8;

/// The reason why no machine accepts a part of a model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ViolationKind {
    #[error("is not supported")]
    Unsupported,
    #[error("must not contain a variable")]
    Variable,
    #[error("must name something below the directory of the Compose file")]
    Escape,
    #[error("is not valid")]
    Malformed,
}

/// The parts of a model that no machine accepts, each with its place, such as `services.web.env_file`.
#[derive(Debug, Clone, Default, PartialEq, Eq, thiserror::Error)]
pub(crate) struct Violations(pub(crate) Vec<(String, ViolationKind)>);

impl fmt::Display for Violations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let listed = self.0.iter().take(MAX_LISTED).map(|(place, kind)| format!("{} {kind}", place.escape_debug()));
        f.write_str(&listed.collect::<Vec<_>>().join(", "))
    }
}

/// Checks a model. Returns the permissions that a machine must give it.
///
/// # Errors
///
/// Lists what no permission allows.
pub(crate) fn review(model: &Value) -> Result<BTreeSet<String>, Violations> {
    let mut review = Review::default();
    for (key, value) in review.fields("the file", model) {
        match key.as_str() {
            "services" | "volumes" | "networks" => review.section(key, value, model),
            _ => review.refuse(key, ViolationKind::Unsupported),
        }
    }
    if model["services"].as_object().is_none_or(Map::is_empty) {
        review.refuse("services", ViolationKind::Malformed);
    }
    if review.violations.0.is_empty() { Ok(review.permissions) } else { Err(review.violations) }
}

/// The permissions of `needed` that are not among those `allowed`. A writable path may also be mounted read-only.
pub(crate) fn missing(needed: BTreeSet<String>, allowed: &[String]) -> Vec<String> {
    let covers = |given: &str, needed: &str| {
        given == needed || given.starts_with('/') && needed.strip_suffix(":ro") == Some(given)
    };
    needed.into_iter().filter(|needed| !allowed.iter().any(|given| covers(given, needed))).collect()
}

/// The path, without `./`, of the release's own file that `mount` binds. `None` for other mounts.
pub(crate) fn mounted_file(mount: &Value) -> Option<String> {
    let source = mount["source"].as_str().filter(|source| mount["type"] == "bind" && !source.starts_with('/'))?;
    Some(source.split('/').filter(|name| !matches!(*name, "" | ".")).collect::<Vec<_>>().join("/"))
}

/// The services of a model, by name.
pub(crate) fn services_mut(model: &mut Value) -> impl Iterator<Item = (&String, &mut Map<String, Value>)> {
    let services = model.get_mut("services").and_then(Value::as_object_mut).into_iter().flatten();
    services.filter_map(|(name, service)| Some((name, service.as_object_mut()?)))
}

/// The mounts of a service.
pub(crate) fn mounts_mut(service: &mut Map<String, Value>) -> impl Iterator<Item = &mut Value> {
    service.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten()
}

fn is_in(list: &str, key: &str) -> bool {
    list.split(' ').any(|known| known == key)
}

fn is_name(text: &str) -> bool {
    text.len() <= MAX_NAME_BYTES
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))
}

/// Whether `value` is an object with no other key than `key`.
fn has_only(value: &Value, key: &str) -> bool {
    value.as_object().is_some_and(|fields| fields.keys().all(|other| other == key))
}

#[derive(Default)]
struct Review {
    permissions: BTreeSet<String>,
    violations: Violations,
}

impl Review {
    fn refuse(&mut self, place: &str, kind: ViolationKind) {
        self.violations.0.push((place.to_owned(), kind));
    }

    /// The fields of an object; `null` has none.
    fn fields<'a>(&mut self, place: &str, value: &'a Value) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
        if !value.is_object() && !value.is_null() {
            self.refuse(place, ViolationKind::Malformed);
        }
        value.as_object().into_iter().flatten()
    }

    /// The text of `value`, if it is one without a variable.
    fn literal<'a>(&mut self, place: &str, value: &'a Value) -> Option<&'a str> {
        match value.as_str() {
            Some(text) if text.contains('$') => self.refuse(place, ViolationKind::Variable),
            Some(text) if !text.chars().any(char::is_control) => return Some(text),
            _ => self.refuse(place, ViolationKind::Malformed),
        }
        None
    }

    fn section(&mut self, section: &str, entries: &Value, model: &Value) {
        for (name, entry) in self.fields(section, entries) {
            let place = format!("{section}.{name}");
            if !is_name(name) || section == "services" && entry.is_null() {
                self.refuse(&place, ViolationKind::Malformed);
            }
            for (key, value) in self.fields(&place, entry) {
                let place = format!("{place}.{key}");
                // `name`, `external` and `driver_opts` lead to the host, or to another product.
                match (section, key.as_str(), value.as_str()) {
                    ("services", ..) => self.service_key(&place, key, value, model),
                    ("volumes", "driver", Some("local"))
                    | ("networks", "driver", Some("bridge"))
                    | ("networks", "internal" | "enable_ipv6", _) => {}
                    _ => self.refuse(&place, ViolationKind::Unsupported),
                }
            }
        }
    }

    fn service_key(&mut self, place: &str, key: &str, value: &Value, model: &Value) {
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        match key {
            "volumes" if value.is_array() => items.iter().for_each(|mount| self.mount(place, mount, model)),
            "networks" => {
                for (name, network) in self.fields(place, value) {
                    if !is_name(name) || !network.is_null() && !has_only(network, "aliases") {
                        self.refuse(&format!("{place}.{name}"), ViolationKind::Unsupported);
                    }
                }
            }
            "privileged" if *value == false => {}
            "logging" if ["json-file", "local", "none"].iter().any(|driver| value["driver"] == *driver) => {}
            "deploy" if has_only(value, "resources") && has_only(&value["resources"], "limits") => {}
            _ if is_in(HARMLESS_KEYS, key) => {}
            _ if is_in(ALLOWED_BY_KEY, key) => self.permissions.extend([key.to_owned()]),
            _ if is_in(ALLOWED_BY_VALUE, key) => items.iter().for_each(|item| self.allow_value(place, key, item)),
            _ => self.refuse(place, ViolationKind::Unsupported),
        }
    }

    fn allow_value(&mut self, place: &str, key: &str, item: &Value) {
        let item = if key == "devices" { item.get("source").unwrap_or(item) } else { item };
        let Some(text) = self.literal(place, item) else { return };
        let text = match key {
            "network_mode" if text == "none" || text.starts_with("service:") => return,
            "security_opt" if matches!(text, "no-new-privileges" | "no-new-privileges:true") => return,
            "devices" => text.split(':').next().unwrap_or(text),
            _ => text,
        };
        self.permissions.insert(format!("{key}={text}"));
    }

    fn mount(&mut self, place: &str, mount: &Value, model: &Value) {
        for (key, value) in self.fields(place, mount) {
            let is_known = match key.as_str() {
                "type" | "source" | "target" | "tmpfs" => true,
                "read_only" => value.is_boolean(),
                "bind" => has_only(value, "create_host_path"),
                "volume" => has_only(value, "nocopy"),
                _ => false,
            };
            if !is_known {
                self.refuse(&format!("{place}.{key}"), ViolationKind::Unsupported);
            }
        }
        let Some(target) = self.literal(place, &mount["target"]) else { return };
        let place = &format!("{place}[{target}]");
        let source = if mount["source"].is_null() { Some("") } else { self.literal(place, &mount["source"]) };
        let (Some(source), Some(kind)) = (source, self.literal(place, &mount["type"])) else { return };
        let climbs = source.starts_with('~') || source.split('/').any(|name| name == "..");
        match kind {
            // Compose joins both with `:`, and the engine would take the rest as options.
            _ if [source, target].iter().any(|path| path.contains([':', '\\'])) => {
                self.refuse(place, ViolationKind::Malformed);
            }
            "tmpfs" if source.is_empty() => {}
            "volume" if source.is_empty() || model["volumes"].get(source).is_some() => {}
            "bind" if climbs || mounted_file(mount).is_some_and(|path| path.is_empty()) || source.is_empty() => {
                self.refuse(place, ViolationKind::Escape);
            }
            "bind" if source.starts_with('/') => {
                self.permissions.insert(format!("{source}{}", if mount["read_only"] == true { ":ro" } else { "" }));
            }
            "bind" => {}
            _ => self.refuse(place, ViolationKind::Malformed),
        }
    }
}
