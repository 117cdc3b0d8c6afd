//! After a failover, downloads from the bucket the artifacts that the metadata lists and this seed's store lacks.

use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use updraft_engine::io::Input;
use updraft_engine::metadata::catalog::DownloadTarget;
use updraft_engine::transfer::web_seeds::{encrypted_path, manifest_path_of, path_of};
use updraft_http::cipher;
use updraft_platform::tasks::blocking;
use updraft_protocol::digest::Hasher;
use updraft_protocol::manifest::Manifest;

use super::{FailoverError, LeaderLease, RETRY_INTERVAL};
use crate::runtime::event_loop::EventLoop;

const MAX_BACKOFF: Duration = Duration::from_secs(10 * 60);
/// Size of each download request to the bucket, in bytes.
const PART_BYTES: u64 = 4 * 1024 * 1024;

impl LeaderLease {
    /// Refills the store after a failover: downloads from the bucket each artifact that the metadata lists and the
    /// store lacks. Failures are retried with exponential backoff.
    pub(super) async fn refill(&self, event_loop: &EventLoop) {
        let Ok(Some(view)) = event_loop.query(|runtime| runtime.engine.catalog().cloned()).await else { return };
        let is_encrypted = !view.trusted.admits_guests();
        let store = &self.writer.storage.store;
        let mut backoff = RETRY_INTERVAL;
        loop {
            let mut is_complete = true;
            for download in view.downloads() {
                if store.get(&download.sha256).is_some_and(|artifact| artifact.is_complete()) {
                    continue;
                }
                match self.fetch(&download, is_encrypted).await {
                    Ok(Some(manifest)) => {
                        if event_loop.input(Input::ArtifactAdded(Arc::new(manifest))).await.is_err() {
                            return;
                        }
                    }
                    Ok(None) => {}
                    Err(error) => {
                        tracing::warn!(%error, path = download.path, "a release could not be fetched yet");
                        is_complete = false;
                    }
                }
            }
            if is_complete {
                return;
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    /// Fetches an artifact into the store; `None` if the bucket does not have it.
    async fn fetch(&self, download: &DownloadTarget, is_encrypted: bool) -> Result<Option<Manifest>, FailoverError> {
        let failed = |error: &dyn std::fmt::Display| FailoverError::Failed(error.to_string());
        let bucket_path = |path: String| if is_encrypted { encrypted_path(&path) } else { path };
        let object = self.bucket.read(&bucket_path(manifest_path_of(download)), download.manifest.length).await?;
        let Some(object) = object else { return Ok(None) };
        let manifest = Manifest::decode(&object.bytes, &download.manifest.sha256).map_err(|error| failed(&error))?;
        let storage = &self.writer.storage;
        let key = if is_encrypted { storage.artifact_keys.get(&download.sha256) } else { None };
        let path = bucket_path(path_of(download));
        let store = storage.store.clone();
        let mut file = store.temp_file().map_err(|error| failed(&error))?;
        let mut hasher = Hasher::new();
        let mut offset = 0;
        while offset < download.length {
            let end = download.length.min(offset + PART_BYTES);
            let Some(mut part) = self.bucket.read_range(&path, offset..end).await? else { return Ok(None) };
            let writing = blocking(move || {
                if let Some(key) = &key {
                    cipher::apply_keystream(key, offset, &mut part);
                }
                hasher.update(&part);
                file.write_all(&part).map(|()| (file, hasher))
            });
            (file, hasher) = writing.await.map_err(|error| failed(&error))?;
            offset = end;
        }
        if hasher.finish() != download.sha256 {
            return Err(FailoverError::Failed("the bucket has something else under this name".to_owned()));
        }
        let kept = manifest.clone();
        let importing = blocking(move || store.import(file, &manifest).map(drop));
        importing.await.map_err(|error| failed(&error))?;
        Ok(Some(kept))
    }
}
