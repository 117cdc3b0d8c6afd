//! Manual failover: `--take-over` of `seed` and `setup seed` makes this seed the leader. `status` shows who is.

use std::path::PathBuf;

use clap::Args;
use updraft_api::failover::FailoverView;
use updraft_config::bucket::{BucketAddress, BucketOrOff};
use updraft_config::{ConfigLayer, NodeConfig};
use updraft_daemon::runtime::StartError;
use updraft_daemon::runtime::failover::{import_key, take_over};
use updraft_platform::bounded;
use zeroize::Zeroizing;

use super::output::{Painter, Style, printable};
use super::{CommandError, Output};

/// Maximum size of the bucket key file.
const MAX_KEY_BYTES: u64 = 1_024;

#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct FailoverArgs {
    /// Fail over to this seed: take over as leader from the seed that publishes into this bucket
    #[arg(long, value_name = "s3://NAME", conflicts_with = "bucket")]
    pub take_over: Option<BucketAddress>,
    /// The path of a copy of the leader's bucket.key file; needed only the first time
    #[arg(long, value_name = "FILE")]
    pub bucket_key: Option<PathBuf>,
}

impl FailoverArgs {
    /// Returns `flags` with the `bucket` setting replaced by the value of `--take-over`, if given.
    pub(super) fn settings(&self, flags: ConfigLayer) -> ConfigLayer {
        let bucket = self.take_over.clone().map(|address| BucketOrOff(Some(address)));
        ConfigLayer { bucket: bucket.or(flags.bucket), ..flags }
    }

    /// Whether `--take-over` or `--bucket-key` is given, so that the repository comes from an S3 bucket.
    pub(super) fn is_set(&self) -> bool {
        self.take_over.is_some() || self.bucket_key.is_some()
    }

    /// Reads the bucket key with the rights of the user who ran the command.
    pub(super) fn key(&self) -> Result<Option<Zeroizing<String>>, CommandError> {
        let Some(path) = &self.bucket_key else { return Ok(None) };
        let text = bounded::read_text(path, MAX_KEY_BYTES).map(Zeroizing::new);
        text.map(Some).map_err(|error| CommandError::usage(format!("--bucket-key: {}: {error}", path.display())))
    }

    /// Stores the bucket key and, with `--take-over`, makes this seed the leader. A seed without a configuration file
    /// adopts the old leader's configuration.
    pub(super) async fn run(
        &self,
        key: Option<Zeroizing<String>>,
        config: &NodeConfig,
        output: &mut Output,
    ) -> Result<(), CommandError> {
        if let Some(key) = key {
            import_key(config, &key).await.map_err(StartError::from)?;
        }
        if self.take_over.is_some() {
            take_over(config).await.map_err(StartError::from)?;
            output.note("failover: this seed has taken over, and the old leader no longer signs");
        }
        Ok(())
    }
}

/// Returns the lines of `status` about the bucket and the other seeds, each with its heading.
pub(super) fn status_lines(view: &FailoverView, painter: Painter) -> Vec<(String, String)> {
    // An error names the bucket.
    let error = view.bucket_error.as_deref().map(|error| painter.paint(Style::Bad, &printable(error)));
    let state = error.unwrap_or_else(|| format!("{} works", printable(&view.bucket)));
    let mut lines = vec![("bucket".to_owned(), format!("{state}; last backup at {}", view.backup_at))];
    for seed in &view.others {
        let heard = if seed.silent { painter.paint(Style::Bad, "silent since") } else { "last heard at".to_owned() };
        lines.push((view.role.other().to_string(), format!("{}, {heard} {}", printable(&seed.name), seed.heard_at)));
    }
    if view.others.is_empty() {
        lines.push((view.role.other().to_string(), "none".to_owned()));
    }
    lines
}
