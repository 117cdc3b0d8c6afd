//! Subscriptions: a product on a channel, which the node installs or mirrors.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize, Serializer};
use serde_json::json;
use updraft_engine::install::{Builds, Shared, SharedPath};
use updraft_engine::io::ActivationSettings;
use updraft_protocol::names::{Channel, InvalidName, Platform, Product};

use super::activation::{self, CommandLine, HealthTable, HookTable, StepsTable, UnitList};
use super::text::DurationMs;

/// A product that this node follows.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(into = "SubscriptionTable"))]
#[serde(try_from = "SubscriptionTable")]
pub struct SubscriptionConfig {
    pub product: Product,
    pub channel: Channel,
    /// The absolute install directory. `None` mirrors the product: the node stores and serves it, and installs nothing.
    pub directory: Option<PathBuf>,
    /// Settings for activating a release and checking its health.
    pub settings: ActivationSettings,
    pub shared: Shared,
    /// Whether programs never write to the files of a release, so that unchanged files may be hard links.
    pub read_only: bool,
    /// Whether the node's HTTP server offers the files of the installed release.
    pub serve: bool,
    /// The platforms for which the node stores builds, if it mirrors the product.
    pub platforms: MirrorPlatforms,
}

/// The `platforms` key of a subscription.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(untagged, expecting = "platforms is a list such as [\"linux-aarch64\"], or \"all\"")]
pub enum MirrorPlatforms {
    /// Only the node's own platform. The default if the subscription has no `platforms` key.
    #[default]
    Own,
    Some(Vec<Platform>),
    /// Every platform that has a build.
    All(AllKeyword),
}

/// The keyword `"all"` as a value of a subscription's `platforms` key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum AllKeyword {
    All,
}

impl MirrorPlatforms {
    /// Converts these platforms to the engine's build selections. The engine gets one subscription for each.
    pub fn builds(&self) -> Vec<Builds> {
        match self {
            Self::Own => vec![Builds::Own],
            Self::Some(platforms) => platforms.iter().cloned().map(Builds::For).collect(),
            Self::All(AllKeyword::All) => vec![Builds::All],
        }
    }
}

/// One `[[subscriptions]]` table before validation.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct SubscriptionTable {
    pub(super) product: Product,
    #[serde(default = "Channel::stable")]
    channel: Channel,
    directory: Option<PathBuf>,
    pub(super) restart: Option<UnitList>,
    #[serde(default)]
    pub(super) reboot: bool,
    pub(super) steps: Option<StepsTable>,
    pub(super) activate: Option<CommandLine>,
    pub(super) activate_timeout: Option<DurationMs>,
    pub(super) health: Option<HealthTable>,
    pub(super) ask: Option<HookTable>,
    pub(super) max_attempts: Option<u32>,
    pub(super) allow_setuid: Option<bool>,
    #[serde(default)]
    shared: Vec<SharedPath>,
    #[serde(default)]
    read_only: bool,
    #[serde(default)]
    serve: bool,
    #[serde(default)]
    platforms: MirrorPlatforms,
}

impl TryFrom<SubscriptionTable> for SubscriptionConfig {
    type Error = String;

    fn try_from(table: SubscriptionTable) -> Result<Self, String> {
        let settings = activation::from_table(&table)?;
        if table.directory.is_none() && (settings != ActivationSettings::default() || !table.shared.is_empty()) {
            return Err(format!(
                "{} is only mirrored, so nothing is started, checked or shared; give it a directory",
                table.product
            ));
        }
        if table.directory.is_none() && table.serve {
            return Err(format!(
                "{} is not installed, so there are no files to serve; give it a directory",
                table.product
            ));
        }
        if table.directory.is_some() && table.platforms != MirrorPlatforms::Own {
            return Err(format!(
                "{} is installed, and only a build for this machine can be; leave out platforms",
                table.product
            ));
        }
        if table.platforms == MirrorPlatforms::Some(Vec::new()) {
            return Err(format!(
                "platforms of {} is empty; leave it out to have the builds for this machine",
                table.product
            ));
        }
        let shared = Shared::new(table.shared)?;
        let SubscriptionTable { product, channel, directory, read_only, serve, platforms, .. } = table;
        Ok(Self { product, channel, directory, settings, shared, read_only, serve, platforms })
    }
}

impl Serialize for SubscriptionConfig {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut table = activation::to_table(&self.settings);
        table.insert("product".to_owned(), json!(self.product));
        table.insert("channel".to_owned(), json!(self.channel));
        let directory = self.directory.as_ref().map(|directory| directory.display().to_string());
        table.insert("directory".to_owned(), json!(directory));
        if !self.shared.is_empty() {
            table.insert("shared".to_owned(), json!(self.shared.iter().map(ToString::to_string).collect::<Vec<_>>()));
        }
        if self.read_only {
            table.insert("read_only".to_owned(), json!(true));
        }
        if self.serve {
            table.insert("serve".to_owned(), json!(true));
        }
        if self.platforms != MirrorPlatforms::Own {
            table.insert("platforms".to_owned(), json!(self.platforms));
        }
        table.serialize(serializer)
    }
}

impl SubscriptionConfig {
    /// Creates a subscription that stores a product and serves it to peers, without installing it.
    pub fn mirror(product: Product, channel: Channel) -> Self {
        let settings = ActivationSettings::default();
        let shared = Shared::default();
        Self {
            product,
            channel,
            directory: None,
            settings,
            shared,
            read_only: false,
            serve: false,
            platforms: MirrorPlatforms::Own,
        }
    }

    /// Parses `PRODUCT[:CHANNEL]=DIR`. A relative directory is resolved against the working directory.
    ///
    /// # Errors
    ///
    /// Fails if a name is invalid, or the directory is missing from the text or has no absolute path in UTF-8.
    pub fn parse_install(text: &str) -> Result<Self, String> {
        let Some((names, directory)) = text.split_once('=').filter(|(_, directory)| !directory.is_empty()) else {
            return Err(format!(
                "'{text}' names no directory; write PRODUCT[:CHANNEL]=DIR, or mirror it: --mirror PRODUCT[:CHANNEL]"
            ));
        };
        // The journal stores paths as UTF-8, and the working directory may not be valid UTF-8.
        let absolute = std::path::absolute(directory).ok().filter(|path| path.to_str().is_some());
        let relative = || format!("the directory '{directory}' cannot be made absolute; write it from the root");
        Ok(Self { directory: Some(absolute.ok_or_else(relative)?), ..Self::parse_mirror(names)? })
    }

    /// Parses `PRODUCT[:CHANNEL]`.
    ///
    /// # Errors
    ///
    /// Fails if the product or the channel is not a valid name.
    pub fn parse_mirror(text: &str) -> Result<Self, String> {
        let invalid = |error: InvalidName| error.to_string();
        let (product, channel) = match text.split_once(':') {
            Some((product, channel)) => (product, channel.parse().map_err(invalid)?),
            None => (text, Channel::stable()),
        };
        Ok(Self::mirror(product.parse().map_err(invalid)?, channel))
    }
}

impl fmt::Display for SubscriptionConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.product, self.channel)?;
        match &self.directory {
            Some(directory) => write!(f, "={}", directory.display()),
            None => Ok(()),
        }
    }
}
