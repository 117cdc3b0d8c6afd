//! `[assigned]`: how this machine installs the products that the seed assigns to it.
//!
//! The table is a subscription template, in which `{product}` is replaced by the product's name. The seed names only a
//! product and a channel, never a path or a program. A name has no slash, and begins with a letter or a digit. So each
//! product gets its own directory and service, and its name cannot reach those of another.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use updraft_engine::publish::policy::ITSELF;
use updraft_platform::service;
use updraft_protocol::names::{Channel, Product};

use super::check::check_additional;
use super::{NodeConfig, SubscriptionConfig};

/// Placeholder for the name of the product.
const PLACEHOLDER: &str = "{product}";
/// Required suffix of the service name in `[assigned]`. The suffix makes each product an instance of one template unit,
/// so that a product's name cannot select an unrelated service.
const SERVICE_SUFFIX: &str = "@{product}.service";
/// Default of `activate_timeout` with a container engine: a start loads the images, and waits for their health checks.
const CONTAINERS_START_TIMEOUT: &str = "10m";
/// Subscription keys that `[assigned]` must not have. `activate` is among them because a process that it starts could
/// not be stopped on uninstall.
pub(super) const FORBIDDEN_KEYS: [&str; 4] = ["product", "channel", "serve", "activate"];

/// The `[assigned]` table: the subscription template for assigned products.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Map<String, Value>")]
pub struct AssignedTemplate(Map<String, Value>);

impl TryFrom<Map<String, Value>> for AssignedTemplate {
    type Error = String;

    fn try_from(keys: Map<String, Value>) -> Result<Self, String> {
        if let Some(key) = FORBIDDEN_KEYS.iter().find(|key| keys.contains_key(**key)) {
            return Err(format!(
                "`{key}` cannot be set in [assigned]; give that product a [[subscriptions]] of its own"
            ));
        }
        let text = |key: &str| keys.get(key).and_then(Value::as_str);
        if !text("directory").is_some_and(|directory| directory.contains(PLACEHOLDER)) {
            return Err(format!(
                "[assigned] needs a directory for each product: directory = \"{}\"",
                service::APP_DIRECTORY
            ));
        }
        let is_instance =
            |restart: &str| restart.strip_suffix(SERVICE_SUFFIX).is_some_and(|kind| !kind.contains(PLACEHOLDER));
        let units = keys.get("restart").into_iter().chain(keys.get("steps").and_then(|steps| steps.get("unit")));
        let units = units.flat_map(|units| units.as_array().map_or(std::slice::from_ref(units), Vec::as_slice));
        if !units.filter_map(Value::as_str).all(is_instance) {
            return Err(format!(
                "the units in [assigned] must end in {SERVICE_SUFFIX}, so that no product can restart another service: restart = \"app{SERVICE_SUFFIX}\""
            ));
        }
        let assigned = Self(keys);
        let example = "app".parse::<Product>().map_err(|error| error.to_string())?;
        assigned.subscription(&example, &Channel::stable())?;
        Ok(assigned)
    }
}

impl AssignedTemplate {
    /// The parent directory of the install directories of assigned products, on a machine that uses the Updraft
    /// package.
    pub const PACKAGED_DIR: &str = service::APPS;

    fn new(directory: &str, restart: Option<&str>) -> Self {
        let mut keys = Map::new();
        keys.insert("directory".to_owned(), json!(directory));
        if let Some(restart) = restart {
            keys.insert("restart".to_owned(), json!(restart));
        }
        Self(keys)
    }

    /// Returns the template that uses the install directory and the service unit of the Updraft package.
    pub fn packaged() -> Self {
        Self::new(service::APP_DIRECTORY, service::APP_SERVICE)
    }

    /// The install directory, with the placeholder for the product.
    pub fn directory(&self) -> Option<PathBuf> {
        self.0.get("directory").and_then(Value::as_str).map(PathBuf::from)
    }

    /// Instantiates the template for one product.
    fn subscription(&self, product: &Product, channel: &Channel) -> Result<SubscriptionConfig, String> {
        let substitute = |value: &mut Value| {
            if let Value::String(text) = value {
                *text = text.replace(PLACEHOLDER, product.as_str());
            }
        };
        let mut keys = self.0.clone();
        keys.values_mut().for_each(substitute);
        for (key, value) in &mut keys {
            let units = if key == "restart" { Some(value) } else { value.get_mut("unit") };
            match units {
                Some(Value::Array(units)) => units.iter_mut().for_each(substitute),
                units => units.into_iter().for_each(substitute),
            }
        }
        keys.insert("product".to_owned(), json!(product));
        keys.insert("channel".to_owned(), json!(channel));
        serde_json::from_value(Value::Object(keys)).map_err(|error| format!("[assigned]: {error}"))
    }
}

impl NodeConfig {
    /// The subscription for a product that is assigned to this machine. An error explains why it cannot be installed.
    ///
    /// # Errors
    ///
    /// If the machine's settings give no valid subscription for the product.
    pub fn assigned_subscription(&self, product: &Product, channel: &Channel) -> Result<SubscriptionConfig, String> {
        let subscription = if product.as_str() == ITSELF {
            let directory = self.launched_from.as_ref().and_then(|directory| directory.to_str());
            let directory = directory.ok_or("only a node that `updraft launch` runs can update itself")?;
            AssignedTemplate::new(directory, Some("self")).subscription(product, channel)?
        } else {
            let none = "updraft.toml on this machine has no [assigned], so it installs only what it names itself";
            let mut assigned = self.assigned.clone().ok_or(none)?;
            if self.containers.is_some() && assigned.0.contains_key("restart") {
                assigned.0.entry("activate_timeout").or_insert(json!(CONTAINERS_START_TIMEOUT));
            }
            assigned.subscription(product, channel)?
        };
        check_additional(self, &subscription)?;
        Ok(subscription)
    }
}

#[cfg(test)]
mod tests {
    use updraft_engine::io::StartMethod;

    use super::*;
    use crate::file::parse;
    use crate::{CONFIG_NAME, ConfigLayer, load};

    fn refused(keys: &str) -> String {
        parse(&format!("[assigned]\n{keys}\n")).expect_err(keys).text
    }

    #[test]
    fn no_product_reaches_the_directory_or_the_service_of_another() {
        for (keys, part) in [
            ("directory = \"/opt/app\"", "a directory for each product"),
            ("restart = \"updraft-app@{product}.service\"", "a directory for each product"),
            ("directory = \"apps/{product}\"\nrestart = \"{product}.service\"", "must end in @{product}.service"),
            ("directory = \"/opt/{product}\"\nrestart = \"app@{product}\"", "must end in @{product}.service"),
            ("directory = \"/opt/{product}\"\nrestart = \"{product}@{product}.service\"", "must end in"),
            ("directory = \"/opt/{product}\"\nrestart = \"self\"", "must end in"),
            ("directory = \"/opt/{product}\"\nrestart = [\"a@{product}.service\", \"b\"]", "must end in"),
            ("directory = \"/opt/{product}\"\nsteps = { unit = \"{product}\" }", "must end in"),
            ("directory = \"/opt/{product}\"\nactivate = [\"./start\"]", "`activate` cannot be set"),
            ("directory = \"/opt/{product}\"\nproduct = \"editor\"", "`product` cannot be set"),
            ("directory = \"/opt/{product}\"\nrestrat = \"a\"", "did you mean 'restart'"),
        ] {
            let subscription = refused(keys);
            assert!(subscription.contains(part), "{keys}: {subscription}");
        }
    }

    fn config(text: &str) -> NodeConfig {
        let scratch = tempfile::tempdir().expect("a directory");
        std::fs::write(scratch.path().join(CONFIG_NAME), text).expect("writable");
        load(ConfigLayer { data_dir: Some(scratch.path().to_owned()), ..ConfigLayer::default() }).expect("valid").config
    }

    fn install(config: &NodeConfig, product: &str) -> Result<SubscriptionConfig, String> {
        config.assigned_subscription(&product.parse().expect("a name"), &"beta".parse().expect("a name"))
    }

    #[test]
    fn a_product_that_is_assigned_is_a_subscription_like_those_of_the_file() {
        let own = "[[subscriptions]]\nproduct = \"tool\"\ndirectory = \"/opt/apps/viewer\"\n";
        let config = config(&format!(
            "assigned = {{ directory = \"/opt/apps/{{product}}\", restart = \"updraft-app@{{product}}.service\" }}\n{own}"
        ));
        assert_eq!(config.assigned, Some(AssignedTemplate::packaged()));
        let editor = install(&config, "editor-2.x").expect("valid");
        assert_eq!(editor.to_string(), "editor-2.x:beta=/opt/apps/editor-2.x");
        let starter = editor.settings.activation.expect("it is started").starter;
        assert_eq!(starter, StartMethod::Units(vec!["updraft-app@editor-2.x.service".to_owned()]));
        let step_unit = editor.settings.steps.expect("it may bring steps").unit;
        assert_eq!(step_unit.as_deref(), Some("updraft-step@editor-2.x.service"));
        assert!(editor.settings.health.is_some(), "and watched");
        let refused = install(&config, "viewer").expect_err("another one's directory");
        assert!(refused.contains("tool:stable=/opt/apps/viewer"), "{refused}");
    }

    #[test]
    fn a_machine_takes_nothing_that_its_settings_do_not_allow() {
        let mut config = config("");
        assert!(install(&config, "editor").expect_err("refused").contains("has no [assigned]"));
        assert!(install(&config, "updraft").expect_err("refused").contains("updraft launch"));
        config.launched_from = Some("/opt/updraft".into());
        let itself = install(&config, "updraft").expect("valid");
        assert_eq!(itself.directory, Some("/opt/updraft".into()));
        assert_eq!(itself.settings.activation.expect("it is started").starter, StartMethod::Node);
        assert!(install(&config, "editor").is_err());
    }
}
