//! `updraft mirror`: copies the repository, for web servers and air-gapped machines.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use serde::Serialize;
use updraft_api::client::{ApiClient, ClientError};
use updraft_api::members::TicketRequest;
use updraft_api::messages::{ApiRequest, ProgressPhase, RequestProgress};
use updraft_api::results::TicketView;
use updraft_api::views::Schema;
use updraft_config::bucket::BucketAddress;
use updraft_platform::tasks::blocking;
use updraft_protocol::limits::MAX_TICKET_CHARS;
use updraft_protocol::names::Product;
use updraft_protocol::time::UtcTime;
use updraft_protocol::units::bytes;
use updraft_publisher::mirror::bucket::Bucket;
use updraft_publisher::mirror::directory::MirrorDirectory;
use updraft_publisher::mirror::{self, ByteStream, MirrorFilter, MirrorReport, MirrorSource, MirrorTarget};

use super::progress::ProgressDisplay;
use super::run_node::block_on;
use super::{CommandError, ExitCode, GlobalArgs, Output, api};

/// Name of the ticket file in a copy for air-gapped machines.
pub(super) const TICKET_FILE: &str = "ticket";

/// Maximum size of the ticket file.
const MAX_TICKET_BYTES: u64 = MAX_TICKET_CHARS as u64 + 2;

/// Interval between polls for new metadata with `--watch`.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Time for which an HTTP cache may still serve replaced timestamp metadata. The next update of the copy waits this
/// long, because it removes the files that the old timestamp refers to.
const CACHE_TTL: Duration = Duration::from_secs(60);
/// Interval between progress updates.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// Size of one read from the node.
const CHUNK_BYTES: usize = 256 * 1024;

#[derive(Debug, Args)]
pub(crate) struct MirrorArgs {
    /// The destination: an existing directory, such as a web root or a USB stick, or an S3 bucket
    #[arg(value_name = "DIR|s3://NAME")]
    pub to: PathBuf,
    /// Copy only the releases of this product; repeatable [default: all products]
    #[arg(long = "product", value_name = "PRODUCT")]
    pub products: Vec<Product>,
    /// For air-gapped machines: leave releases unencrypted, and add a ticket. Anybody with the copy can read the
    /// releases and enrol a machine
    #[arg(long)]
    pub plain: bool,
    /// First verify every release in the directory, and rewrite damaged ones
    #[arg(long)]
    pub verify: bool,
    /// Keep running, and copy new releases and metadata
    #[arg(long)]
    pub watch: bool,
}

#[derive(Debug, Serialize)]
struct MirrorView {
    schema: Schema,
    to: PathBuf,
    timestamp_version: u64,
    /// Machines can install from the copy until this time.
    valid_until: UtcTime,
    encrypted: bool,
    files_written: u64,
    bytes_written: u64,
    files_removed: u64,
    /// Number of releases that were not copied, because this node does not have them.
    releases_missing: u64,
    warnings: Vec<String>,
}

/// The local node as the source for `updraft mirror`. Holds the path of the node's data directory.
struct NodeSource(PathBuf);

impl MirrorSource for NodeSource {
    fn open<'a>(&'a self, path: &'a str) -> BoxFuture<'a, io::Result<Option<ByteStream>>> {
        let data_dir = self.0.clone();
        let path = path.to_owned();
        Box::pin(async move {
            let opened = blocking(move || ApiClient::connect(&data_dir)?.read_file(&path)).await;
            Ok(opened.map_err(io::Error::other)?.map(content))
        })
    }
}

/// Turns a blocking reader into a stream of chunks.
fn content(reader: impl Read + Send + 'static) -> ByteStream {
    let parts = stream::try_unfold(reader, |mut reader| async move {
        let read = blocking(move || {
            let mut part = vec![0; CHUNK_BYTES];
            let count = reader
                .read(&mut part)
                .map_err(|error| io::Error::other(format!("the node stopped in the middle of a file: {error}")))?;
            part.truncate(count);
            Ok::<_, io::Error>((count > 0).then(|| (Bytes::from(part), reader)))
        });
        read.await
    });
    parts.boxed()
}

fn command_error(error: io::Error) -> CommandError {
    match error.downcast::<ClientError>() {
        Ok(error) => error.into(),
        Err(error) => CommandError::error(error.to_string()),
    }
}

async fn open_target(
    args: &MirrorArgs,
    node: &NodeSource,
    output: &mut Output,
) -> Result<Box<dyn MirrorTarget>, CommandError> {
    let to = &args.to;
    let Some(address) = to.to_str().filter(|text| text.starts_with("s3://")) else {
        // A data directory has files of the same names, which a copy would remove.
        if to.join("node.key").exists() {
            let text = format!("{} is the data directory of a node", to.display());
            return Err(CommandError::usage(text).with_hint("name the directory to which the copy is written"));
        }
        let directory = MirrorDirectory::open(to).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => command_error(error).with_hint("mount the disk, or make the directory"),
            _ => command_error(error),
        })?;
        let ticket = directory.get(TICKET_FILE, MAX_TICKET_BYTES).await;
        // Air-gapped machines could not decrypt releases.
        if !args.plain && matches!(ticket, Ok(Some(text)) if text.starts_with(b"updraft1:")) {
            let text = format!("{} has a copy for air-gapped machines", to.display());
            return Err(
                CommandError::usage(text).with_hint("add --plain; for a web server, remove the file `ticket` first")
            );
        }
        if args.verify {
            let damaged = directory.remove_damaged(node).await.map_err(command_error)?;
            output.note(format_args!("damaged files: {damaged}"));
        }
        return Ok(Box::new(directory));
    };
    if args.plain || args.verify {
        let text = "--plain and --verify are for directories; a store checks its files itself";
        return Err(CommandError::usage(text).with_hint("name a directory, or leave them out"));
    }
    let address = address.parse::<BucketAddress>().map_err(CommandError::usage)?;
    let bucket = Bucket::open(&address, &node.0).map_err(|error| CommandError::usage(error.to_string()))?;
    if !bucket.list("seed").await.map_err(command_error)?.is_empty() {
        let text = format!("a seed publishes into {address} by itself");
        return Err(CommandError::usage(text).with_hint("choose another key prefix for the copy: s3://NAME/PREFIX"));
    }
    Ok(Box::new(bucket))
}

struct MirrorUpdater {
    node: NodeSource,
    target: Box<dyn MirrorTarget>,
    filter: MirrorFilter,
    /// The node's TUF timestamp metadata when the last copy began; `None` before the first copy.
    timestamp: Option<Vec<u8>>,
    is_watching: bool,
}

pub(crate) fn run(args: MirrorArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let node = NodeSource(global.data_dir()?);
    block_on(async {
        let target = open_target(&args, &node, output).await?;
        let MirrorArgs { to, products, plain, watch, .. } = args;
        let filter = MirrorFilter { products: products.into_iter().collect(), is_plain: plain };
        let mut mirror = MirrorUpdater { node, target, filter, timestamp: None, is_watching: watch };
        let copied = mirror.update(output).await?;
        print_summary(&to, copied, output)?;
        if plain && !output.is_json() {
            output.note(
                "whoever has this copy can read its releases, and get all that its ticket permits: keep it like a key",
            );
        }
        if !watch {
            return Ok(ExitCode::Ok);
        }
        let mut last_error = String::new();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            match mirror.update(output).await {
                Ok(None) => last_error.clear(),
                Ok(copied) => {
                    last_error.clear();
                    print_summary(&to, copied.filter(|copied| copied.files + copied.removed > 0), output)?;
                    tokio::time::sleep(CACHE_TTL).await;
                }
                Err(error) if error.to_string() == last_error => {}
                Err(error) => {
                    output.error(&error);
                    last_error = error.to_string();
                }
            }
        }
    })
}

impl MirrorUpdater {
    /// Updates the copy of the repository. Returns `None` if the node has no new metadata.
    async fn update(&mut self, output: &mut Output) -> Result<Option<MirrorReport>, CommandError> {
        let newest = mirror::read_timestamp(&self.node).await.map_err(command_error)?;
        if newest.is_some() && newest == self.timestamp {
            return Ok(None);
        }
        // Create the ticket before copying: a machine rejects metadata that is older than its ticket.
        let ticket = self.missing_ticket(output).await?;
        let mut copied = self.copy(output).await?;
        // A copy that is kept up to date gets each stage as it opens.
        copied.warnings.retain(|_| !self.is_watching);
        if let Some(ticket) = ticket {
            let length = ticket.len() as u64;
            let content = stream::iter([Ok(Bytes::from(ticket))]).boxed();
            self.target.put(TICKET_FILE, length, content).await.map_err(command_error)?;
        }
        self.timestamp = newest;
        Ok(Some(copied))
    }

    /// Creates and returns a ticket if the copy is for air-gapped machines (`--plain`) and has no ticket yet.
    async fn missing_ticket(&self, output: &mut Output) -> Result<Option<String>, CommandError> {
        if !self.filter.is_plain
            || self.target.get(TICKET_FILE, MAX_TICKET_BYTES).await.map_err(command_error)?.is_some()
        {
            return Ok(None);
        }
        let request = ApiRequest::Ticket(TicketRequest::default());
        let view: TicketView = api::call(&self.node.0, &request, output)?;
        Ok(Some(format!("{}\n", view.ticket)))
    }

    async fn copy(&self, output: &mut Output) -> Result<MirrorReport, CommandError> {
        let progress = Arc::<mirror::MirrorProgress>::default();
        let mut copying = Box::pin(mirror::copy(&self.node, &*self.target, &self.filter, &progress));
        let mut display = ProgressDisplay::new(output.can_redraw());
        let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
        let copied = loop {
            tokio::select! {
                copied = &mut copying => break copied,
                _ = ticks.tick() => {
                    let [done, total] = [&progress.done, &progress.total].map(|count| count.load(Ordering::Relaxed));
                    if total > 0 {
                        display.show(output.progress_stream(), &RequestProgress::local(ProgressPhase::Writing, done, Some(total)));
                    }
                }
            }
        };
        display.clear(output.progress_stream());
        copied.map_err(command_error)
    }
}

fn print_summary(to: &Path, copied: Option<MirrorReport>, output: &mut Output) -> Result<(), CommandError> {
    let Some(copied) = copied else { return Ok(()) };
    let MirrorReport { version, valid_until, is_plain, files, bytes, removed, missing, warnings } = copied;
    let view = MirrorView {
        schema: Schema,
        to: to.to_owned(),
        timestamp_version: version,
        valid_until,
        encrypted: !is_plain,
        files_written: files,
        bytes_written: bytes,
        files_removed: removed,
        releases_missing: missing,
        warnings,
    };
    output.print(&view, |view, _| render(view))?;
    output.warn_all(&view.warnings);
    if missing > 0 && !output.is_json() {
        output.note(format_args!("{missing} older releases are not in the copy, because this node does not have them"));
    }
    Ok(())
}

fn render(view: &MirrorView) -> String {
    let MirrorView { files_written, bytes_written, files_removed, valid_until, .. } = view;
    let kind = if view.encrypted { "encrypted releases" } else { "releases that everybody can read" };
    format!(
        "{}: {files_written} new files ({}), {files_removed} removed\n  {kind}, to be installed before {valid_until}\n",
        view.to.display(),
        bytes(*bytes_written)
    )
}
