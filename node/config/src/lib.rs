//! The configuration of a node: `<data-dir>/updraft.toml`, and the flags that override it.
//!
//! [`settings`] defines every setting. An unknown key is an error, because a misspelt limit would be no limit. The
//! configuration decides what this machine does, but never weakens signature verification.

mod activation;
pub mod address;
mod assigned;
pub mod bucket;
mod check;
pub mod file;
mod limits;
pub mod notify;
pub mod settings;
mod subscription;
pub mod text;
pub mod web_seed;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

pub use assigned::AssignedTemplate;
use bucket::BucketOrOff;
use file::ConfigProblem;
use notify::NotifyTarget;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
pub use settings::ConfigLayer;
pub use subscription::SubscriptionConfig;
use text::{DurationMs, EgressBudget, ListenAddress, RateLimit, SizeLimit, SocketOrOff, ZoneName};
use updraft_engine::io::{self, BandwidthLimits, MaintenanceSchedule, RateCaps};
use updraft_platform::{access, machine};
use updraft_protocol::names::Platform;
use updraft_protocol::node_status::{Label, Labels};
use web_seed::WebSeedUrl;

/// The configuration file's name in the data directory.
pub const CONFIG_NAME: &str = "updraft.toml";

/// Name of the environment variable that holds the node's own install directory. `updraft launch` sets the variable.
pub const INSTALL_DIR_ENV: &str = "UPDRAFT_LAUNCHED_FROM";
/// Name of the environment variable in which `updraft launch` tells the node its own version, that of the package.
pub const PACKAGE_VERSION_ENV: &str = "UPDRAFT_PACKAGE_VERSION";

/// The default port on which nodes accept peers, for both TCP and UDP (QUIC).
const DEFAULT_PORT: u16 = 4880;

/// The default port of a seed's HTTP server, which apps query for updates.
const DEFAULT_HTTP_PORT: u16 = 8888;

/// Minimum number of releases in an install directory: the running one and the rollback target.
const MIN_KEEP_RELEASES: u32 = 2;

/// Error from loading the configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("no data directory: neither XDG_DATA_HOME nor HOME is set; name one with --data-dir or UPDRAFT_DATA_DIR")]
    NoDataDirectory,
    #[error("cannot read {}: {}", file.display(), access::explain(file, source))]
    Unreadable { file: PathBuf, source: std::io::Error },
    /// The file has a syntax error or an invalid value.
    #[error("{}:{}: {}", file.display(), problem.line, problem.text)]
    Invalid { file: PathBuf, problem: ConfigProblem },
    /// Settings are out of range or conflict with each other.
    #[error("the configuration cannot be used: {0}")]
    Conflict(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(any(test, feature = "schema"), derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum NodeRole {
    /// Owns the repository: publishes releases, renews signatures and serves HTTP.
    Seed,
    /// Follows products and installs or mirrors them.
    Peer,
}

impl FromStr for NodeRole {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "seed" => Ok(Self::Seed),
            "peer" => Ok(Self::Peer),
            _ => Err("a role is 'seed' or 'peer'"),
        }
    }
}

/// The engine that runs the Compose applications of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[cfg_attr(any(test, feature = "schema"), derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ContainerEngine {
    Docker,
    /// Podman without root
    Podman,
}

/// The complete, validated settings of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConfig {
    pub data_dir: PathBuf,
    pub role: NodeRole,
    /// The join ticket. A node that has already enrolled needs none.
    pub ticket: Option<String>,
    pub listen: Vec<String>,
    pub external: Vec<String>,
    pub map_port: bool,
    /// Address of the HTTP server. `None` disables it.
    pub http: Option<SocketAddr>,
    pub public_url: Option<WebSeedUrl>,
    /// Whether programs of this machine need no token at the HTTP server.
    pub trust_loopback: bool,
    /// Separate address for metrics. `None` serves them on the HTTP server.
    pub metrics: Option<SocketAddr>,
    pub mdns: bool,
    pub platform: Platform,
    pub subscriptions: Vec<SubscriptionConfig>,
    pub assigned: Option<AssignedTemplate>,
    pub containers: Option<ContainerEngine>,
    /// The node's own install directory, if `updraft launch` runs it.
    pub launched_from: Option<PathBuf>,
    pub adopt_wait_seconds: u32,
    /// The S3 bucket that a seed publishes into. `None` keeps the bucket that is recorded in the data directory.
    pub bucket: Option<BucketOrOff>,
    /// Time without a heartbeat of the leader after which a standby takes over. `None` disables automatic failover.
    pub take_over_after: Option<Duration>,
    pub web_seeds: Vec<WebSeedUrl>,
    /// The settings that the engine uses.
    pub settings: io::LiveSettings,
    pub notify: Vec<NotifyTarget>,
}

/// The origin of a setting's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SettingSource {
    /// The setting was not given, and has its default value.
    Default,
    /// The configuration file.
    File,
    /// A flag or its environment variable.
    Flag,
}

updraft_protocol::display_as_in_json!(NodeRole, SettingSource);

/// One setting with its value and source, as `config show` prints it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SettingView {
    /// The setting's key in the configuration file, or `data_dir`, which the file cannot set.
    pub key: &'static str,
    /// The value, in the notation of the configuration file.
    pub value: Value,
    pub source: SettingSource,
}

/// A configuration with the source of each value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EffectiveConfig {
    pub config: NodeConfig,
    pub file: Option<PathBuf>,
    /// Every setting with its source, in the notation of the configuration file.
    pub values: Vec<SettingView>,
    /// Warnings about settings that are valid but probably unintended.
    pub warnings: Vec<String>,
}

/// Reads the configuration file, if there is one. `flags` override it, and defaults fill the gaps.
///
/// # Errors
///
/// If the file cannot be read, or the settings are invalid.
pub fn load(flags: ConfigLayer) -> Result<EffectiveConfig, ConfigError> {
    let data_dir = flags.data_dir.clone().map_or_else(default_data_dir, Ok)?;
    let path = data_dir.join(CONFIG_NAME);
    let file = file::read(&path)?;
    let found = file.is_some().then_some(path);
    Ok(EffectiveConfig { file: found, ..merge(data_dir, file.unwrap_or_default(), flags)? })
}

impl EffectiveConfig {
    /// Builds the configuration from the text of a configuration file.
    ///
    /// # Errors
    ///
    /// [`ConfigError::Invalid`] if the text does not parse, [`ConfigError::Conflict`] if its values fail validation.
    pub fn from_text(data_dir: &Path, text: &str) -> Result<Self, ConfigError> {
        let file =
            file::parse(text).map_err(|problem| ConfigError::Invalid { file: data_dir.join(CONFIG_NAME), problem })?;
        merge(data_dir.to_owned(), file, ConfigLayer::default())
    }
}

impl NodeConfig {
    /// Creates the default configuration for a role.
    ///
    /// # Errors
    ///
    /// [`ConfigError::Conflict`] if the defaults fail validation, as with a damaged time zone database.
    pub fn new(data_dir: &Path, role: NodeRole) -> Result<Self, ConfigError> {
        let settings = ConfigLayer { role: Some(role), ..ConfigLayer::default() };
        Ok(merge(data_dir.to_owned(), ConfigLayer::default(), settings)?.config)
    }

    /// The platform whose builds the node takes for assigned products, and which it reports to the seed.
    pub fn assigned_platform(&self) -> Platform {
        if self.containers.is_some() { self.platform.with_compose() } else { self.platform.clone() }
    }

    /// The addresses of the node's HTTP servers.
    pub fn http_servers(&self) -> Vec<SocketAddr> {
        self.http.into_iter().chain(self.metrics).collect()
    }
}

/// Chooses a setting's value (flag, else file, else default), and records it for `config show`.
fn pick<T: Serialize>(
    values: &mut Vec<SettingView>,
    key: &'static str,
    flag: Option<T>,
    file: Option<T>,
    default: T,
) -> T {
    let (value, source) = match (flag, file) {
        (Some(value), _) => (value, SettingSource::Flag),
        (None, Some(value)) => (value, SettingSource::File),
        (None, None) => (default, SettingSource::Default),
    };
    values.push(SettingView { key, value: json!(value), source });
    value
}

fn merge(data_dir: PathBuf, file: ConfigLayer, flags: ConfigLayer) -> Result<EffectiveConfig, ConfigError> {
    check_role(&data_dir, file.role, flags.role)?;
    let mut warnings = override_warnings(&file, &flags);
    let source = if flags.data_dir.is_some() { SettingSource::Flag } else { SettingSource::Default };
    let mut values = vec![SettingView { key: "data_dir", value: json!(data_dir.display().to_string()), source }];
    let config = resolve(data_dir, file, flags, &mut values)?;
    check::check(&config).map_err(ConfigError::Conflict)?;
    let is_set =
        |key: &str| values.iter().any(|setting| setting.key == key && setting.source != SettingSource::Default);
    warnings.extend(check::no_effect_warnings(&config, &is_set));
    warnings.extend(config.subscriptions.iter().filter_map(activation_warning));
    warnings.extend(serve_warning(&config));
    Ok(EffectiveConfig { config, file: None, values, warnings })
}

/// Chooses the value of every setting, and lists them in `values`.
fn resolve(
    data_dir: PathBuf,
    file: ConfigLayer,
    flags: ConfigLayer,
    values: &mut Vec<SettingView>,
) -> Result<NodeConfig, ConfigError> {
    macro_rules! pick {
        ($key:ident, $default:expr) => {
            pick(values, stringify!($key), flags.$key, file.$key, $default)
        };
        ($key:ident) => {
            pick(values, stringify!($key), flags.$key.map(Some), file.$key.map(Some), None)
        };
    }
    let role = pick!(role, flags.default_role.unwrap_or(NodeRole::Peer));
    let http = (role == NodeRole::Seed).then(|| SocketAddr::from((Ipv4Addr::LOCALHOST, DEFAULT_HTTP_PORT)));
    let ticket = pick!(ticket).map(|ticket| ticket.0);
    let listen: Vec<String> = pick!(listen, default_listen()).into_iter().map(|address| address.0).collect();
    let external: Vec<String> = pick!(external, Vec::new()).into_iter().map(|address| address.0).collect();
    let zone = pick!(time_zone, ZoneName(limits::LOCAL.to_owned())).0;
    let zone = limits::resolve_zone(&zone).map_err(ConfigError::Conflict)?;
    let defaults = io::LiveSettings::default();
    let gone_after = DurationMs(defaults.gone_after_s.unsigned_abs() * 1_000);
    let map_port = pick!(map_port, false);
    let http = pick!(http, SocketOrOff(http)).0;
    let public_url = pick!(public_url);
    Ok(NodeConfig {
        data_dir,
        role,
        ticket,
        external: address::with_quic(external, &listen),
        listen,
        map_port,
        http,
        // Everybody behind a proxy seems to be on this machine.
        trust_loopback: pick!(trust_loopback, public_url.is_none()),
        public_url,
        metrics: pick!(metrics, SocketOrOff(None)).0,
        mdns: pick!(mdns, false),
        platform: pick!(platform, this_platform()),
        adopt_wait_seconds: pick!(adopt_wait_seconds, 10),
        bucket: pick!(bucket),
        take_over_after: pick!(take_over_after).map(|after| Duration::from_millis(after.0)),
        web_seeds: pick!(web_seeds, Vec::new()),
        settings: io::LiveSettings {
            name: pick!(name).or_else(host_name),
            labels: pick!(labels, Labels::new()),
            reports_output: pick!(report_output, false),
            gone_after_s: i64::try_from(pick!(gone_after, gone_after).0 / 1_000).unwrap_or(i64::MAX),
            site: pick!(site).map(|site| site.0),
            max_peers: pick!(max_peers, defaults.max_peers),
            keep_releases: pick!(keep_releases, defaults.keep_releases),
            cache_limit_bytes: pick!(cache_limit, SizeLimit(None)).0,
            limits: BandwidthLimits {
                always: RateCaps {
                    upload_bytes_per_second: pick!(upload_limit, RateLimit(None)).0,
                    download_bytes_per_second: pick!(download_limit, RateLimit(None)).0,
                },
                lan_exempt: pick!(lan_exempt, false),
                zone: zone.clone(),
                windows: pick!(limit_windows, Vec::new()).into_iter().map(|window| window.0).collect(),
            },
            egress_budget_percent: pick!(egress_budget, EgressBudget(None)).0,
            maintenance: MaintenanceSchedule {
                zone,
                windows: pick!(maintenance_windows, Vec::new()).into_iter().map(|window| window.0).collect(),
            },
        },
        notify: pick!(notify, Vec::new()),
        subscriptions: pick!(subscriptions, Vec::new()),
        assigned: pick!(assigned),
        containers: pick!(containers),
        launched_from: std::env::var_os(INSTALL_DIR_ENV).map(PathBuf::from),
    })
}

/// Fails if the role that the command implies (`flag`) differs from the role in the configuration file (`file`).
fn check_role(data_dir: &Path, file: Option<NodeRole>, flag: Option<NodeRole>) -> Result<(), ConfigError> {
    match (file, flag) {
        (Some(role), Some(flag)) if flag != role => Err(ConfigError::Conflict(format!(
            "{CONFIG_NAME} in {} says that this node is a {role}, the command that it is a {flag}; \
             run `updraft {role}`, or change the file, or use another --data-dir",
            data_dir.display()
        ))),
        _ => Ok(()),
    }
}

/// Warns if subscriptions on the command line override the file's activation, health or serving settings.
fn override_warnings(file: &ConfigLayer, flags: &ConfigLayer) -> Vec<String> {
    let replaced = if flags.subscriptions.is_some() { file.subscriptions.as_deref() } else { None };
    let replaced = replaced.into_iter().flatten();
    replaced
        .filter(|subscription| subscription.settings.can_fail() || subscription.serve)
        .map(|subscription| {
            format!(
                "--subscribe and --mirror replace every [[subscriptions]] of {CONFIG_NAME}: what it says about starting, \
                 checking or serving {} has no effect; leave the flags out to have it",
                subscription.product
            )
        })
        .collect()
}

/// Returns a warning if a subscription has a health check, but no `restart` or `activate` that starts the new release.
fn activation_warning(subscription: &SubscriptionConfig) -> Option<String> {
    let settings = &subscription.settings;
    (settings.health.is_some() && settings.activation.is_none()).then(|| {
        format!(
            "{} has a health check, but neither `restart` nor `activate`: no update starts the new release, so the \
             old process may answer the check",
            subscription.product
        )
    })
}

/// Returns a warning if a subscription sets `serve` while the HTTP server is off.
fn serve_warning(config: &NodeConfig) -> Option<String> {
    let unserved = config.subscriptions.iter().find(|one| one.serve && config.http.is_none())?;
    Some(format!(
        "{} is not served: the HTTP server is off; set `http`, such as \"127.0.0.1:{DEFAULT_HTTP_PORT}\"",
        unserved.product
    ))
}

/// The default listen addresses: TCP and QUIC, on IPv4 and IPv6.
fn default_listen() -> Vec<ListenAddress> {
    let addresses = ["/ip4/0.0.0.0", "/ip6/::"]
        .iter()
        .flat_map(|host| [format!("{host}/tcp/{DEFAULT_PORT}"), format!("{host}/udp/{DEFAULT_PORT}/quic-v1")]);
    addresses.map(ListenAddress).collect()
}

/// The platform that this program was built for, such as `linux-x86_64`.
pub fn this_platform() -> Platform {
    // Rust's names of systems and architectures are short and lower-case, so this always parses.
    format!("{}-{}", std::env::consts::OS, std::env::consts::ARCH).parse().unwrap_or_else(|_| Platform::any())
}

/// The machine's host name, if it is a valid label.
fn host_name() -> Option<Label> {
    machine::host_name()?.trim().parse().ok()
}

/// The default data directory for the current user.
///
/// # Errors
///
/// If the user has no home directory.
pub fn default_data_dir() -> Result<PathBuf, ConfigError> {
    machine::data_dir().ok_or(ConfigError::NoDataDirectory)
}

#[cfg(test)]
mod tests;
