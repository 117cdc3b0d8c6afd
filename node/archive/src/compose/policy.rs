//! The rules for a Compose model. Full access to a container engine equals root, which a publisher must not have.
//!
//! The lists name what passes, because Compose gets new keys every year. Compose fills in `${VARIABLES}` after this
//! check, so no value that a rule depends on may contain one. A key that passes does not make its value harmless: see
//! `grammar`.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::{Map, Value};

use super::grammar::{self, is_absolute_path, is_in, is_name, is_words};

/// Keys of a service whose values mean something only inside its container. The machine replaces `image`.
const FREE_TEXT_KEYS: &str = "command entrypoint healthcheck image";
/// Keys of a service that need no permission, and the punctuation that their values may have.
const WORD_KEYS: [(&str, &str); 6] = [
    ("cpus init mem_limit mem_reservation pids_limit read_only shm_size stdin_open stop_grace_period tty", ".- "),
    ("cap_drop depends_on dns_search domainname group_add hostname", "._-"),
    ("restart stop_signal user", "._-:+"),
    ("dns extra_hosts", "._-:=%[]"),
    ("expose ports", "._-:/[] "),
    ("working_dir", grammar::PATH_PUNCTUATION),
];
/// Log drivers that need no permission.
const LOCAL_LOG_DRIVERS: &str = "json-file local none";
/// Log options that need no permission.
const LOCAL_LOG_OPTIONS: &str = "compress env env-regex labels labels-regex max-buffer-size max-file max-size mode tag";
/// Keys that a machine allows as a whole: `privileged`.
const ALLOWED_BY_KEY: &str = "deploy gpus oom_score_adj privileged sysctls ulimits";
/// Keys that a machine allows for single values: `cap_add=NET_ADMIN`.
const ALLOWED_BY_VALUE: &str =
    "cap_add cgroup container_name devices ipc network_mode pid runtime security_opt userns_mode uts";
/// Maximum number of violations in a message.
const MAX_LISTED: usize = 8;

/// The reason why no machine accepts a part of a model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ViolationKind {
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
pub struct Violations(pub Vec<(String, ViolationKind)>);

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
pub fn review(model: &Value) -> Result<BTreeSet<String>, Violations> {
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
pub fn missing(needed: BTreeSet<String>, allowed: &[String]) -> Vec<String> {
    let covers = |given: &str, needed: &str| {
        given == needed || given.starts_with('/') && needed.strip_suffix(":ro") == Some(given)
    };
    needed.into_iter().filter(|needed| !allowed.iter().any(|given| covers(given, needed))).collect()
}

/// The path, without `./`, of the release's own file that `mount` binds. `None` for other mounts.
pub fn mounted_file(mount: &Value) -> Option<String> {
    let source = mount["source"].as_str().filter(|source| mount["type"] == "bind" && !source.starts_with('/'))?;
    Some(source.split('/').filter(|name| !matches!(*name, "" | ".")).collect::<Vec<_>>().join("/"))
}

/// The services of a model, by name.
pub fn services_mut(model: &mut Value) -> impl Iterator<Item = (&String, &mut Map<String, Value>)> {
    let services = model.get_mut("services").and_then(Value::as_object_mut).into_iter().flatten();
    services.filter_map(|(name, service)| Some((name, service.as_object_mut()?)))
}

/// The mounts of a service.
pub fn mounts_mut(service: &mut Map<String, Value>) -> impl Iterator<Item = &mut Value> {
    service.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten()
}

/// Takes from a service the capability to make device files, unless it adds that, which needs a permission.
pub fn drop_mknod(service: &mut Map<String, Value>) {
    let capabilities = |key| service.get(key).and_then(Value::as_array).cloned().unwrap_or_default();
    let mut dropped = capabilities("cap_drop");
    let covers_mknod =
        |name: &Value| name.as_str().is_some_and(|name| is_in("ALL MKNOD CAP_MKNOD", &name.to_ascii_uppercase()));
    // Compose refuses a capability that is there twice, and Podman one that is both added and dropped.
    if !dropped.iter().chain(&capabilities("cap_add")).any(covers_mknod) {
        dropped.push("MKNOD".into());
        service.insert("cap_drop".to_owned(), dropped.into());
    }
}

/// Whether `value` is an object with no other keys than the words of `keys`.
fn has_only(value: &Value, keys: &str) -> bool {
    value.as_object().is_some_and(|fields| fields.keys().all(|key| is_in(keys, key)))
}

/// Whether a service's `deploy` only limits its resources.
fn has_only_limits(deploy: &Value) -> bool {
    let limits = &deploy["resources"]["limits"];
    has_only(deploy, "resources")
        && has_only(&deploy["resources"], "limits")
        && (limits.is_null() || has_only(limits, "cpus memory pids"))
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

    fn require(&mut self, place: &str, is_valid: bool) {
        if !is_valid {
            self.refuse(place, ViolationKind::Malformed);
        }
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
                    self.require(&format!("{place}.{name}.aliases"), is_words(&network["aliases"], "._-"));
                }
            }
            "privileged" if *value == false => {}
            "tmpfs" => items.iter().for_each(|item| self.tmpfs(place, item)),
            "logging" => self.logging(place, value),
            "environment" => self.require(place, grammar::is_environment(value)),
            "labels" => self.require(place, grammar::is_labels(value)),
            "deploy" if has_only_limits(value) => self.require(place, is_words(value, ".- ")),
            "devices" if !is_words(value, "/._-:=+@") => self.refuse(place, ViolationKind::Malformed),
            _ if is_in(FREE_TEXT_KEYS, key) => {}
            _ if is_in(ALLOWED_BY_KEY, key) => self.permissions.extend([key.to_owned()]),
            _ if is_in(ALLOWED_BY_VALUE, key) => items.iter().for_each(|item| self.allow_value(place, key, item)),
            _ => match WORD_KEYS.iter().find(|(keys, _)| is_in(keys, key)) {
                Some((_, punctuation)) => self.require(place, is_words(value, punctuation)),
                None => self.refuse(place, ViolationKind::Unsupported),
            },
        }
    }

    fn tmpfs(&mut self, place: &str, item: &Value) {
        if let Some(text) = self.literal(place, item) {
            self.require(place, grammar::is_tmpfs(text));
        }
    }

    fn logging(&mut self, place: &str, logging: &Value) {
        self.require(place, has_only(logging, "driver options"));
        let mut is_local = logging["driver"].as_str().is_some_and(|driver| is_in(LOCAL_LOG_DRIVERS, driver));
        for (option, value) in self.fields(place, &logging["options"]) {
            let place = &format!("{place}.options.{option}");
            // Podman writes to any file that `path` names, whatever the driver is.
            if !is_name(option) || is_in("path driver", &option.to_ascii_lowercase()) {
                self.refuse(place, ViolationKind::Unsupported);
            } else if is_in("compress max-buffer-size max-file max-size mode", option) {
                self.require(place, is_words(value, ".- "));
            }
            is_local &= is_in(LOCAL_LOG_OPTIONS, option);
        }
        if !is_local {
            self.permissions.insert("logging".to_owned());
        }
    }

    fn allow_value(&mut self, place: &str, key: &str, item: &Value) {
        let item = if key == "devices" { item.get("source").unwrap_or(item) } else { item };
        let Some(text) = self.literal(place, item) else { return };
        let text = match key {
            "network_mode" if text == "none" || text.strip_prefix("service:").is_some_and(is_name) => return,
            "security_opt" if matches!(text, "no-new-privileges" | "no-new-privileges:true") => return,
            "devices" => text.split(':').next().unwrap_or(text),
            _ => text,
        };
        self.permissions.insert(format!("{key}={text}"));
    }

    fn mount(&mut self, place: &str, mount: &Value, model: &Value) {
        for (key, value) in self.fields(place, mount) {
            let is_known = match key.as_str() {
                "type" | "source" | "target" => true,
                "tmpfs" => has_only(value, "size mode") && is_words(value, ". "),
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
            _ if !is_absolute_path(target) => self.refuse(place, ViolationKind::Malformed),
            "tmpfs" if source.is_empty() => {}
            "volume" if source.is_empty() || model["volumes"].get(source).is_some() => {}
            "bind" if climbs || mounted_file(mount).is_some_and(|path| path.is_empty()) || source.is_empty() => {
                self.refuse(place, ViolationKind::Escape);
            }
            "bind" if !grammar::is_path(source) => self.refuse(place, ViolationKind::Malformed),
            "bind" if source.starts_with('/') => {
                self.permissions.insert(format!("{source}{}", if mount["read_only"] == true { ":ro" } else { "" }));
            }
            "bind" => {}
            _ => self.refuse(place, ViolationKind::Malformed),
        }
    }
}
