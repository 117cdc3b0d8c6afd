//! The HTTP server's data source: files, and a snapshot of the node that the event loop keeps current.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use updraft_config::{NodeConfig, NodeRole, SubscriptionConfig};
use updraft_engine::fleet::devices::{has_capacity, needs_refresh};
use updraft_engine::io::{DeviceInput, DeviceKey, DeviceRecord, DeviceReport};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::transfer::web_seeds::MANIFEST_SUFFIX;
use updraft_engine::{Engine, UpdateClient};
use updraft_gateway::feeds::hawkbit;
use updraft_gateway::{
    DeviceFeedback, HealthReport, ServedRepository, TargetFile, UpdateOffer, UpdateQuery, UpdateResponse,
    UploadThrottle,
};
use updraft_http::admission::AdmissionResponse;
use updraft_installer::served::{ReleasedFile, ServedDir};
use updraft_platform::lock::lock;
use updraft_protocol::digest::Digest;
use updraft_protocol::members::{AdmissionPolicy, Refusal, Signed, TicketClaims};
use updraft_protocol::names::{Channel, Platform, Product};
use updraft_protocol::node_status::Labels;
use updraft_protocol::peer::PeerId;
use updraft_protocol::release::{ManifestRef, Release, ReleaseNotes};
use updraft_protocol::tuf::{Freshness, RoleName, TargetResolution};
use updraft_store::ArtifactHandle;

use crate::runtime::event_loop::{EventLoop, NodeStopping};
use crate::runtime::startup::open::{NodeStorage, wall_clock};

/// The part of the node's state that the HTTP server reads and that changes while the node runs.
#[derive(Debug, Default)]
pub(crate) struct HttpSnapshot {
    pub(crate) view: Option<Arc<CatalogView>>,
    /// The admission policy; `None` until the engine has set one.
    pub(crate) admission: Option<Arc<AdmissionPolicy>>,
    pub(crate) devices: BTreeMap<DeviceKey, DeviceRecord>,
    /// The labels of this node.
    pub(crate) labels: Labels,
    pub(crate) metrics: Arc<Registry>,
}

/// The HTTP server's interface to the node's files and state.
#[derive(Debug)]
pub(crate) struct HttpBackend {
    pub(crate) storage: NodeStorage,
    pub(crate) event_loop: EventLoop,
    targets: PathBuf,
    public_url: Option<String>,
    trusts_loopback: bool,
    platform: Platform,
    /// The id that determines the rollout percentile of anonymous HTTP clients. A peer uses its own id; `None` at a
    /// seed.
    rollout_id: Option<Vec<u8>>,
    /// The install directories that are served over HTTP, keyed by `PRODUCT:CHANNEL`. The first directory of each
    /// product is also keyed by `PRODUCT` alone.
    sites: BTreeMap<String, Arc<ServedDir>>,
    snapshot: Mutex<HttpSnapshot>,
    /// Artifacts that must be verified again, because they were changed through a hard link or corrupted. Bounded by
    /// the number of stored artifacts.
    suspects: Mutex<BTreeSet<Digest>>,
    throttle: UploadThrottle,
}

fn sites(subscriptions: &[SubscriptionConfig]) -> BTreeMap<String, Arc<ServedDir>> {
    let mut sites = BTreeMap::new();
    for entry in subscriptions.iter().filter(|subscription| subscription.serve) {
        let Some(directory) = entry.directory.as_deref().map(|path| Arc::new(ServedDir::new(path))) else { continue };
        sites.entry(entry.product.to_string()).or_insert_with(|| Arc::clone(&directory));
        sites.insert(format!("{}:{}", entry.product, entry.channel), directory);
    }
    sites
}

impl HttpBackend {
    pub(crate) fn new(event_loop: EventLoop, config: &NodeConfig, me: &PeerId) -> Self {
        Self {
            storage: event_loop.storage.clone(),
            event_loop,
            targets: config.data_dir.join("targets"),
            public_url: config.public_url.as_ref().map(|url| url.to_string().trim_end_matches('/').to_owned()),
            trusts_loopback: config.trust_loopback,
            rollout_id: (config.role == NodeRole::Peer).then(|| me.as_bytes().to_vec()),
            sites: sites(&config.subscriptions),
            snapshot: Mutex::new(HttpSnapshot { labels: config.settings.labels.clone(), ..HttpSnapshot::default() }),
            suspects: Mutex::default(),
            throttle: UploadThrottle::default(),
            platform: config.platform.clone(),
        }
    }

    pub(crate) fn set(&self, change: impl FnOnce(&mut HttpSnapshot)) {
        change(&mut lock(&self.snapshot));
    }

    /// Removes and returns the artifacts that are suspected of being corrupt on disk, so that they can be verified
    /// again.
    pub(crate) fn take_suspects(&self) -> BTreeSet<Digest> {
        std::mem::take(&mut lock(&self.suspects))
    }

    /// The modification time of a stored artifact; `None` if its bytes have changed since they were verified.
    fn modified(&self, artifact: &ArtifactHandle) -> Option<SystemTime> {
        match artifact.modified() {
            Ok(modified) => Some(modified),
            Err(error) => {
                tracing::warn!(%error, "a target is not served");
                self.mark_suspect(*artifact.manifest().artifact());
                None
            }
        }
    }

    /// Opens a stored artifact for serving. Returns `None` if it is missing, incomplete or has changed on disk.
    fn open_stored(&self, sha256: &Digest, length: u64) -> Option<TargetFile> {
        let artifact = self.storage.store.get(sha256).filter(|artifact| artifact.is_complete())?;
        let modified = Some(self.modified(&artifact)?);
        let file = open(artifact.path())?;
        Some(TargetFile { file, length, sha256: *sha256, modified, last_modified: None, key: None })
    }

    /// Whether the release's artifact is complete in the store.
    fn is_complete(&self, release: &Release) -> bool {
        self.storage.store.get(&release.artifact).is_some_and(|artifact| artifact.is_complete())
    }

    /// The newest stable release of every product for each platform.
    fn newest(&self, view: &CatalogView) -> Vec<UpdateOffer> {
        let channel = Channel::stable();
        let now = wall_clock();
        let (id, labels) = self.own_stage_keys();
        let newest = view.products().into_iter().flat_map(|product| {
            let releases = view.releases_of(product).iter();
            let platforms: BTreeSet<_> = releases.map(|release| &release.id.platform).collect();
            let offers = platforms.into_iter().filter_map(|platform| {
                let channel = &channel;
                let labels = &labels;
                let caller = UpdateClient { product, channel, platform, version: None, id, labels, unusable: &[] };
                let release = Engine::offer(view, &caller, now).ok()??;
                (release.id.platform == *platform && self.is_complete(&release)).then(|| offer(&release))
            });
            offers.collect::<Vec<_>>()
        });
        newest.collect()
    }

    /// Responds to a query. `device` is the record of a hawkBit device, and empty for other clients.
    fn find_update(&self, query: &UpdateQuery, device: &DeviceRecord) -> UpdateResponse {
        let view = self.view();
        let UpdateQuery::Newer { product, version, channel, platforms, caller } = query else {
            return UpdateResponse::Newest(view.map(|view| self.newest(&view)).unwrap_or_default());
        };
        let Some(view) = view else { return UpdateResponse::UnknownProduct };
        let Some(policy) = view.channels.get(&(product.clone(), channel.clone())) else {
            let is_known = view.has_product(product);
            return if is_known { UpdateResponse::UnknownChannel } else { UpdateResponse::UnknownProduct };
        };
        let builds = builds(&view, product, platforms);
        let now = wall_clock();
        let is_unusable = |release: &Release| {
            let is_staged = || policy.offer(&release.id.version).is_some_and(|offer| !policy.is_complete(offer, now));
            // This node fetches neither a release ahead of its own stage, nor an older one for a device that failed.
            let is_unexpected =
                || caller.is_some() && is_staged() || device.failed.iter().max() > Some(&release.id.version);
            device.is_done_with(&release.id.version)
                || version.is_none() && release.min_from.is_some()
                || is_unexpected() && !self.is_complete(release)
        };
        let (own_id, labels) = self.own_stage_keys();
        let (id, labels) = caller.as_ref().map_or((own_id, labels), |id| (Some(id.as_bytes()), Labels::new()));
        let mut offered = Vec::new();
        let mut out_of_date = None;
        for platform in platforms {
            let own = builds.iter().filter_map(|build| view.release(product, &build.id.version, platform));
            let unusable: Vec<_> = own.filter(|own| is_unusable(own)).map(|own| own.id.version.clone()).collect();
            let version = version.as_ref();
            let labels = &labels;
            let unusable = unusable.as_slice();
            match Engine::offer(&view, &UpdateClient { product, channel, platform, version, id, labels, unusable }, now)
            {
                Ok(release) => offered.extend(release),
                Err(reason) => out_of_date = Some(format!("this node may be out of date: {reason}")),
            }
        }
        // The newest version wins, whichever platform name has it. The build for all platforms comes last.
        let here = offered.iter().rev().filter(|release| self.is_complete(release));
        if let Some(release) =
            here.max_by_key(|release| (&release.id.version, platforms.contains(&release.id.platform)))
        {
            let attempts = device.attempts(&release.id.version);
            return UpdateResponse::Offer(UpdateOffer { attempts, ..offer(release) });
        }
        match (out_of_date, offered.first()) {
            (Some(reason), _) => UpdateResponse::OutOfDate(reason),
            (None, None) if builds.is_empty() => UpdateResponse::NoBuild,
            (None, None) => UpdateResponse::NoUpdate,
            (None, Some(_)) if !builds.iter().any(|release| self.is_complete(release)) => UpdateResponse::NotHere,
            (None, Some(newer)) => {
                UpdateResponse::OutOfDate(format!("this node does not have all of {} yet", newer.id.version))
            }
        }
    }

    /// The id and the labels that decide the stage of a client without an id: those of this node, unless it is a seed.
    fn own_stage_keys(&self) -> (Option<&[u8]>, Labels) {
        let id = self.rollout_id.as_deref();
        (id, id.map(|_| lock(&self.snapshot).labels.clone()).unwrap_or_default())
    }

    /// Reports a device's input to the event loop, and waits until it is on disk. Returns `false` if the node is
    /// stopping or the disk is full.
    async fn record_device(&self, input: DeviceInput) -> bool {
        match self.event_loop.run(move |runtime| Box::pin(runtime.device_input(input))).await {
            Ok(kept) => matches!(kept.await, Ok(Ok(()))),
            Err(NodeStopping) => false,
        }
    }

    /// Queues an artifact to be verified again, because it may be corrupt.
    fn mark_suspect(&self, artifact: Digest) {
        lock(&self.suspects).insert(artifact);
    }

    /// Opens the manifest of an artifact, for nodes that have no peer to get it from. A manifest is not a TUF target:
    /// its hash is part of the release's metadata.
    fn manifest(&self, view: &CatalogView, directory: &str, hash: &str, name: &str) -> Option<TargetFile> {
        let path = format!("{directory}/{}", name.strip_suffix(MANIFEST_SUFFIX)?);
        let download = view.downloads().find(|download| download.path == path)?;
        let ManifestRef { sha256, length } = download.manifest;
        let artifact = self.storage.store.get(&download.sha256)?;
        if sha256.to_string() != hash {
            return None;
        }
        let file = open(&artifact.path().with_file_name("manifest"))?;
        Some(TargetFile { file, length, sha256, modified: None, last_modified: None, key: None })
    }

    pub(crate) fn view(&self) -> Option<Arc<CatalogView>> {
        lock(&self.snapshot).view.clone()
    }

    /// The admission policy; `None` until the engine has set one.
    pub(crate) fn admission(&self) -> Option<Arc<AdmissionPolicy>> {
        lock(&self.snapshot).admission.clone()
    }
}

/// The releases of `product` that run on at least one of `platforms`.
fn builds<'a>(view: &'a CatalogView, product: &Product, platforms: &[Platform]) -> Vec<&'a Arc<Release>> {
    let serves = |release: &&Arc<Release>| platforms.iter().any(|platform| release.id.platform.runs_on(platform));
    view.releases_of(product).iter().filter(serves).collect()
}

/// The URL of a release's artifact, relative to this server.
fn url(release: &Release) -> String {
    format!("/{}", release.path)
}

/// Parses the version and the role from a name such as `7.targets.json`.
fn versioned(file: &str) -> Option<(u64, RoleName)> {
    let (version, role) = file.strip_suffix(".json")?.split_once('.')?;
    Some((version.parse().ok()?, role.parse().ok()?))
}

fn open(path: &Path) -> Option<File> {
    File::open(path)
        .inspect_err(|error| tracing::error!(%error, path = %path.display(), "a target cannot be read"))
        .ok()
}

fn offer(release: &Release) -> UpdateOffer {
    UpdateOffer {
        product: release.id.product.clone(),
        version: release.id.version.to_string(),
        platform: release.id.platform.clone(),
        url: url(release),
        sha256: release.artifact,
        length: release.length,
        notes: match &release.notes {
            ReleaseNotes::Text(text) => Some(text.clone()),
            ReleaseNotes::File { .. } | ReleaseNotes::None => None,
        },
        target: release.path.clone(),
        format: release.format,
        attributes: release.attributes.clone(),
        attempts: 0,
    }
}

impl ServedRepository for HttpBackend {
    fn metadata(&self, file: &str) -> Option<Vec<u8>> {
        let view = self.view()?;
        if file == "timestamp.json" {
            return view.trusted.timestamp().map(|timestamp| timestamp.bytes().to_vec());
        }
        let (version, role) = versioned(file)?;
        let current = if role == RoleName::snapshot() {
            view.trusted.snapshot().filter(|s| s.version == version).map(|s| s.bytes().to_vec())
        } else {
            view.trusted.role(&role).filter(|role| role.version == version).map(|role| role.bytes().to_vec())
        };
        // The disk has the roots, and versions that were replaced a moment ago.
        current.or_else(|| self.storage.read_metadata(&format!("{version}.{}.json", role.file_stem())))
    }

    fn target(&self, path: &str, is_encrypted: bool) -> Option<TargetFile> {
        let view = self.view()?;
        let (directory, file) = path.rsplit_once('/')?;
        let (hash, name) = file.split_once('.')?;
        // An altered release is not served, whoever signed it.
        if view.altered.contains(&format!("{directory}/{name}")) {
            return None;
        }
        let TargetResolution::Found { target, .. } = view.trusted.resolve(&format!("{directory}/{name}")) else {
            return self.manifest(&view, directory, hash, name);
        };
        // TUF 6.2.1: where N hashes of a file are stated, it has N names.
        if !target.hashes.iter().any(|(_, stated)| stated == hash) {
            return None;
        }
        let sha256 = target.sha256()?;
        if let Some(stored) = self.open_stored(&sha256, target.length) {
            let key = if is_encrypted { Some(self.storage.artifact_keys.get(&sha256)?) } else { None };
            return Some(TargetFile { key, ..stored });
        }
        let path = Some(self.targets.join(sha256.to_string())).filter(|path| path.is_file())?;
        let file = open(&path)?;
        let length = target.length;
        Some(TargetFile { file, length, sha256, modified: None, last_modified: None, key: None })
    }

    fn release(&self, path: &str) -> Option<TargetFile> {
        let view = self.view()?;
        let release = view.releases.iter().find(|release| release.path == path)?;
        self.open_stored(&release.artifact, release.length)
    }

    fn artifact_url(&self, product: &Product, name: &str) -> Option<String> {
        let view = self.view()?;
        let mut newest_first = view.releases_of(product).iter().rev();
        let found = newest_first.find(|release| release.file_name.as_str() == name && self.is_complete(release));
        found.map(|release| url(release))
    }

    fn site_file(&self, product: &str, path: &str) -> Option<TargetFile> {
        let ReleasedFile { file, length, sha256, modified, last_modified: dated } =
            self.sites.get(product)?.open(path)?;
        Some(TargetFile { file, length, sha256, modified: Some(modified), last_modified: Some(dated), key: None })
    }

    fn update(&self, query: &UpdateQuery) -> UpdateResponse {
        self.find_update(query, &DeviceRecord::default())
    }

    fn deployment<'a>(&'a self, device: &'a DeviceKey) -> BoxFuture<'a, UpdateResponse> {
        Box::pin(async move {
            let now = wall_clock();
            let record = {
                let snapshot = lock(&self.snapshot);
                match snapshot.devices.get(device) {
                    // The outcome of the device's install could not be recorded.
                    None if !has_capacity(&snapshot.devices, now) => {
                        tracing::warn!(device = device.name, "gets no update: this node has too many devices");
                        return UpdateResponse::NoUpdate;
                    }
                    record => record.cloned().unwrap_or_default(),
                }
            };
            if !record.ended.is_empty() && needs_refresh(&record, now) {
                self.record_device(DeviceInput::Polled(device.clone())).await;
            }
            let product = device.product.clone();
            let version = record.runs.clone();
            let channel = device.channel.clone();
            let platforms = vec![self.platform.clone()];
            self.find_update(&UpdateQuery::Newer { product, version, channel, platforms, caller: None }, &record)
        })
    }

    fn report(&self, feedback: DeviceFeedback) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let DeviceFeedback { device, action, outcome, text } = feedback;
            let Some(view) = self.view() else { return false };
            // Otherwise one token could fill the table of devices.
            let has_channel = view.channels.contains_key(&(device.product.clone(), device.channel.clone()));
            let releases = if has_channel { view.releases_of(&device.product) } else { &[] };
            let mut releases = releases.iter();
            let record = lock(&self.snapshot).devices.get(&device).cloned().unwrap_or_default();
            let found = releases.find(|one| {
                let version = &one.id.version;
                hawkbit::action_id(&version.to_string(), &one.artifact, record.attempts(version)) == action
            });
            // The install has ended already, or its release was retired meanwhile.
            let Some(release) = found else { return true };
            let version = release.id.version.clone();
            let artifact = release.artifact;
            self.record_device(DeviceInput::Reported(DeviceReport { device, version, artifact, outcome, text })).await
        })
    }

    fn is_guest_product(&self, product: &Product) -> bool {
        self.admission().is_some_and(|policy| policy.revoked.list().guests.contains(product))
    }

    fn admits_guests(&self) -> bool {
        self.admission().is_some_and(|policy| policy.admits_guests)
    }

    fn token_claims(&self, token: &Signed) -> Option<TicketClaims> {
        self.admission()?.token_claims(token, wall_clock())
    }

    fn admit<'a>(&'a self, request: &'a str, address: IpAddr) -> BoxFuture<'a, Result<AdmissionResponse, Refusal>> {
        Box::pin(self.admit(request, address))
    }

    fn health(&self) -> HealthReport {
        let mut problems = Vec::new();
        match self.view().map(|view| view.trusted.freshness(wall_clock())) {
            Some(Freshness::Fresh { .. }) => {}
            Some(Freshness::Expired { role, since }) => problems.push(format!("{role} metadata expired at {since}")),
            Some(Freshness::Incomplete { missing }) => problems.push(format!("{missing} metadata is missing")),
            None => problems.push("no repository metadata was verified yet".to_owned()),
        }
        HealthReport { problems }
    }

    fn verify_range(&self, target: &Digest, range: Range<u64>) -> io::Result<()> {
        if let Some(artifact) = self.storage.store.get(target) {
            artifact.check(&range).map_err(|error| {
                self.mark_suspect(*target);
                io::Error::other(error)
            })?;
        }
        Ok(())
    }

    fn public_url(&self) -> Option<&str> {
        self.public_url.as_deref()
    }

    fn trusts_loopback(&self) -> bool {
        self.trusts_loopback
    }

    fn throttle(&self) -> &UploadThrottle {
        &self.throttle
    }

    fn metrics(&self) -> Arc<Registry> {
        lock(&self.snapshot).metrics.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_served_channel_has_an_address_and_the_first_also_has_that_of_the_product() {
        let served =
            |text| SubscriptionConfig { serve: true, ..SubscriptionConfig::parse_install(text).expect("valid") };
        let sites = sites(&[served("editor:beta=/srv/beta"), served("editor=/srv/stable")]);
        assert_eq!(sites.keys().collect::<Vec<_>>(), ["editor", "editor:beta", "editor:stable"]);
        assert!(Arc::ptr_eq(&sites["editor"], &sites["editor:beta"]));
    }
}
