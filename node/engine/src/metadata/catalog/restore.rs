//! Loads the catalog from disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::ticket::Ticket;
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::TrustedMetadata;

use super::sets::{channel_digests, load_set};
use super::{Catalog, CatalogUpdate, CatalogView, TicketPin, apply_root};
use crate::metadata::evidence::EvidenceStore;
use crate::metadata::memory::MetadataMemory;

impl Catalog {
    /// Creates a catalog without any metadata, pinned to the root that `ticket` names.
    fn empty(repository: Digest, ticket: Option<&Ticket>, memory: MetadataMemory) -> Self {
        let pin = ticket.map_or_else(TicketPin::default, |ticket| TicketPin {
            root_version: ticket.root_version,
            root_sha256: Some(ticket.root_sha256),
            min_timestamp_version: ticket.min_timestamp_version,
        });
        Self {
            repository,
            pin,
            joining: None,
            current: None,
            current_missing: Vec::new(),
            candidate: None,
            previous: None,
            files: BTreeMap::new(),
            head: None,
            evidence: EvidenceStore::default(),
            unverified: Vec::new(),
            memory,
            rotated_at: 0,
            accepts_expired: false,
        }
    }

    /// Loads the catalog of `repository` from disk. `read` returns metadata by file name, and `target` channel files by
    /// digest. Expired metadata is loaded too: it blocks installs, but the node still starts.
    ///
    /// # Errors
    ///
    /// If the stored root chain does not verify, or contradicts the root that the ticket pins.
    pub(crate) fn restore(
        repository: Digest,
        ticket: Option<&Ticket>,
        read: &dyn Fn(&str) -> Option<Vec<u8>>,
        target: &dyn Fn(&Digest) -> Option<Vec<u8>>,
        memory: MetadataMemory,
        now: UtcTime,
    ) -> Result<(Self, CatalogUpdate), CatalogError> {
        let mut change = CatalogUpdate::default();
        let mut catalog = Self::empty(repository, ticket, memory);
        let Some(first) = read("1.root.json") else { return Ok((catalog, change)) };
        let bad = |reason: String| CatalogError { repository, reason };
        let mut trusted =
            TrustedMetadata::from_first_root(&first, &repository).map_err(|error| bad(error.to_string()))?;
        let mut before = None;
        while let Some(bytes) = read(&format!("{}.root.json", trusted.root().version.saturating_add(1))) {
            before = Some(trusted.clone());
            if apply_root(&mut trusted, &bytes).map_err(|error| bad(error.to_string()))? {
                catalog.rotated_at = trusted.root().version;
            }
        }
        if !catalog.meets_pin(&trusted).map_err(bad)? {
            catalog.joining = Some(trusted);
            return Ok((catalog, change));
        }
        // From here on, missing or damaged files are no error: they are fetched again.
        load_set(&mut trusted, read);
        if trusted.timestamp().is_none()
            && let Some(mut before) = before
        {
            load_set(&mut before, read);
            catalog.previous = before.snapshot().is_some().then_some(before);
        }
        let previous = catalog.previous.as_ref().map(channel_digests).unwrap_or_default();
        for sha256 in channel_digests(&trusted).into_iter().chain(previous) {
            if let Some(bytes) = target(&sha256) {
                catalog.files.insert(sha256, Arc::new(bytes));
            }
        }
        catalog.evidence.restore(&trusted, read);
        catalog.set_current(&trusted, now, &mut change);
        Ok((catalog, change))
    }
}

/// Loads the signed metadata set from disk, for commands that work on a stopped node's directory.
///
/// # Errors
///
/// If the stored root chain does not verify, or contradicts the root that the ticket pins.
pub fn load_view(
    repository: Digest,
    ticket: Option<&Ticket>,
    read: &dyn Fn(&str) -> Option<Vec<u8>>,
    target: &dyn Fn(&Digest) -> Option<Vec<u8>>,
    memory: MetadataMemory,
    now: UtcTime,
) -> Result<Option<Arc<CatalogView>>, CatalogError> {
    Ok(Catalog::restore(repository, ticket, read, target, memory, now)?.0.current)
}

/// The stored root chain does not verify, so the node cannot start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the stored root metadata does not belong to repository {repository}: {reason}; remove the metadata directory to fetch it again"
)]
pub struct CatalogError {
    repository: Digest,
    reason: String,
}
