//! `--take-over` of `seed` and `setup seed`: this machine goes on where another seed has ended.

use std::path::PathBuf;

use clap::Args;
use zeroize::Zeroizing;

use super::{CommandError, Output};
use crate::bounded;
use crate::config::bucket::{BucketAddress, BucketOrOff};
use crate::config::{ConfigLayer, NodeConfig};
use crate::runtime::StartError;
use crate::runtime::failover::{import_key, take_over};

/// Bytes of the file with the key.
const MAX_KEY_BYTES: u64 = 1_024;

#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct FailoverArgs {
    /// Take over from the seed that publishes into this bucket
    #[arg(long, value_name = "s3://NAME", conflicts_with = "bucket")]
    pub take_over: Option<BucketAddress>,
    /// The file bucket.key of that seed; needed once
    #[arg(long, value_name = "FILE")]
    pub bucket_key: Option<PathBuf>,
}

impl FailoverArgs {
    /// Adds the bucket to the flags.
    pub(super) fn settings(&self, flags: ConfigLayer) -> ConfigLayer {
        let bucket = self.take_over.clone().map(|address| BucketOrOff(Some(address)));
        ConfigLayer { bucket: bucket.or(flags.bucket), ..flags }
    }

    /// Whether the repository comes from a bucket.
    pub(super) fn is_set(&self) -> bool {
        self.take_over.is_some() || self.bucket_key.is_some()
    }

    /// Reads the key, with the rights of whoever named it.
    pub(super) fn key(&self) -> Result<Option<Zeroizing<String>>, CommandError> {
        let Some(path) = &self.bucket_key else { return Ok(None) };
        let text = bounded::read_text(path, MAX_KEY_BYTES).map(Zeroizing::new);
        text.map(Some).map_err(|error| CommandError::usage(format!("--bucket-key: {}: {error}", path.display())))
    }

    /// Makes the directory that of the seed in charge. Afterwards it has the configuration of the other one, if it had none.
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
            output.note("this seed has taken over: the other one signs nothing any more, if it runs");
        }
        Ok(())
    }
}
