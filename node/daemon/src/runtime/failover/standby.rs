//! Makes standbys visible. A standby answers `status` on the control socket, and writes a heartbeat into the bucket.
//! The leader reads the heartbeats, and raises an alarm when one stops.

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use axum::Router;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use updraft_api::ApiCall;
use updraft_api::failover::{FailoverRole, FailoverView};
use updraft_api::messages::{ApiRequest, ApiResponse};
use updraft_api::server::ApiServer;
use updraft_api::views::StatusView;
use updraft_config::NodeConfig;
use updraft_engine::failover::{HeartbeatMonitor, SeedHeartbeat, SilenceAction, heartbeat_interval_ms};
use updraft_engine::io::{EventKind, LeaseStatus, NodeEvent};
use updraft_platform::lock::lock;
use updraft_platform::tasks::blocking;
use updraft_protocol::digest::Digest;
use updraft_publisher::mirror::MirrorTarget as _;
use updraft_publisher::mirror::bucket::Bucket;

use super::backup::{BackupKey, SeedBackup};
use super::election::{seed_name, takeover_timeout_ms};
use super::{BACKUP_PATH, LeaderLease, LeaseClock, MAX_BACKUP_BYTES, OtherLeader};
use crate::runtime::api::calls::failure;
use crate::runtime::event_loop::EventLoop;
use crate::runtime::startup::open::wall_clock;

/// The bucket directory with one encrypted heartbeat for each standby.
const HEARTBEATS_DIR: &str = "seed/standbys";
/// Maximum size of a heartbeat, in bytes, and maximum number of heartbeats that are read. They bound the cost of other
/// files in that directory.
const MAX_HEARTBEAT_BYTES: u64 = 4_096;
const MAX_STANDBYS: usize = 16;

fn heartbeat_path(name: &str) -> String {
    format!("{HEARTBEATS_DIR}/{}", Digest::of(name.as_bytes()))
}

/// Serves the local API of a standby, and writes its heartbeats, until `stop`. The control socket is gone afterwards.
pub async fn serve_standby(config: &NodeConfig, other: &OtherLeader, stop: &CancellationToken) {
    let clock = LeaseClock::start();
    let (calls, mut called) = mpsc::channel::<ApiCall>(1);
    let mut monitor = HeartbeatMonitor::default();
    monitor.on_poll(vec![SeedHeartbeat { name: other.leader.name.clone(), at: other.leader.at }], clock.now());
    let view = Mutex::new(FailoverView {
        role: FailoverRole::Standby,
        bucket: other.address.to_string(),
        bucket_error: None,
        backup_at: other.leader.at,
        others: monitor.seeds().to_vec(),
    });
    let polling = async {
        let bucket = Bucket::open(&other.address, &config.data_dir).expect("the election has opened it");
        loop {
            let leader = exchange_heartbeats(config, &bucket).await;
            lock(&view).bucket_error = leader.as_ref().err().map(ToString::to_string);
            if let Ok(leader) = leader {
                lock(&view).backup_at = leader.at;
                // The leader sends the alarms, and `take_over_after` reacts to its silence.
                monitor.on_poll(vec![leader], clock.now());
                lock(&view).others = monitor.seeds().to_vec();
            } else {
                monitor.on_failure();
            }
            sleep(Duration::from_millis(heartbeat_interval_ms(takeover_timeout_ms(config)))).await;
        }
    };
    let responding = async {
        while let Some(ApiCall { request, reply, .. }) = called.recv().await {
            let status = StatusView::of_standby(config, other.repository, clock.now(), lock(&view).clone());
            reply.finish(match request {
                ApiRequest::Status { .. } => Ok(ApiResponse::Status(Box::new(status))),
                _ => Err(failure("this seed is a standby, and another seed is the leader")
                    .with_hint("run this at the leader, which `updraft status` names")),
            });
        }
    };
    let serving = async {
        match ApiServer::bind(&config.data_dir) {
            Ok(server) => server.run(calls, Router::new(), stop.clone()).await,
            Err(error) => tracing::warn!(%error, "this standby does not answer `updraft status`"),
        }
    };
    tokio::join!(serving, stop.run_until_cancelled(async { tokio::join!(polling, responding) }));
}

/// Reads the leader's backup, and returns it as a heartbeat. Only then writes this standby's heartbeat, which so proves
/// that it can read and write the bucket, and has the right key.
async fn exchange_heartbeats(config: &NodeConfig, bucket: &Bucket) -> io::Result<SeedHeartbeat> {
    let found = bucket.read(BACKUP_PATH, MAX_BACKUP_BYTES).await?;
    let found = found.ok_or_else(|| io::Error::other("the bucket has no backup of a leader"))?;
    let data_dir = config.data_dir.clone();
    let own = SeedHeartbeat { name: seed_name(config), at: wall_clock() };
    let path = heartbeat_path(&own.name);
    let opening = blocking(move || {
        let key = BackupKey::open(&data_dir, false)?;
        Ok::<_, super::FailoverError>((key.decrypt::<SeedBackup>(&found.bytes)?.holder.clone(), key.encrypt(&own)?))
    });
    let (leader, bytes) = opening.await.map_err(io::Error::other)?;
    bucket.put(&path, bytes.len() as u64, stream::iter([Ok(Bytes::from(bytes))]).boxed()).await?;
    Ok(SeedHeartbeat { name: leader.name, at: leader.at })
}

impl LeaderLease {
    /// The state of the bucket and of the standbys, for `status`.
    pub(in crate::runtime) fn view(&self) -> FailoverView {
        let bucket_error = match self.status() {
            LeaseStatus::Unreachable(reason) | LeaseStatus::Refused(reason) => Some(reason),
            _ => self.last_error(),
        };
        let backup_at = lock(&self.state).written_at();
        let others = lock(&self.standbys).seeds().to_vec();
        FailoverView { role: FailoverRole::Leader, bucket: self.address.to_string(), bucket_error, backup_at, others }
    }

    /// Keeps polling the heartbeats of the standbys.
    pub(super) async fn watch_standbys(&self, event_loop: &EventLoop) {
        let interval = Duration::from_millis(lock(&self.state).heartbeat_ms());
        // This seed may have been a standby itself.
        let mut obsolete = vec![self.writer.name.clone()];
        loop {
            while let Some(name) = obsolete.last()
                && self.bucket.remove(&heartbeat_path(name)).await.is_ok()
            {
                obsolete.pop();
            }
            let actions = if let Ok(found) = self.read_heartbeats().await {
                lock(&self.standbys).on_poll(found, self.clock.now())
            } else {
                lock(&self.standbys).on_failure();
                Vec::new()
            };
            for action in actions {
                match action {
                    SilenceAction::Delete(SeedHeartbeat { name, .. }) if obsolete.contains(&name) => {}
                    SilenceAction::Delete(SeedHeartbeat { name, .. }) => obsolete.push(name),
                    SilenceAction::Alarm(SeedHeartbeat { name, at }) => {
                        let text = FailoverRole::Standby.silence_text(&name, at);
                        let event =
                            NodeEvent { kind: EventKind::Alarm, product: None, version: None, peer: None, text };
                        // Fails only while the node stops.
                        let _ = event_loop.run(move |runtime| Box::pin(runtime.emit(event))).await;
                    }
                }
            }
            sleep(interval).await;
        }
    }

    async fn read_heartbeats(&self) -> io::Result<Vec<SeedHeartbeat>> {
        let files = self.bucket.list(HEARTBEATS_DIR).await?;
        let mut found = Vec::new();
        for (path, _) in files.iter().filter(|(_, bytes)| *bytes <= MAX_HEARTBEAT_BYTES).take(MAX_STANDBYS) {
            let file = self.bucket.read(path, MAX_HEARTBEAT_BYTES).await?;
            found.extend(file.and_then(|file| self.writer.key.decrypt::<SeedHeartbeat>(&file.bytes).ok()));
        }
        Ok(found)
    }
}
