//! Non-blocking, lossy writers, which can neither stall nor end the program that writes to them.
//!
//! The reader of a node's log may exit or hang, and the disk of a log file may be full. So one thread writes, and only
//! this thread waits for the reader. Lines are dropped if the queue is full or the write fails; the next successful
//! write reports how many.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::{Duration, Instant};

/// Maximum number of queued lines. Bounds the memory that a hung reader can cost to a few megabytes.
const MAX_QUEUED_LINES: usize = 1024;
/// Interval between attempts to add a `WriterCommand::Barrier` to a full queue.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

enum WriterCommand {
    /// Write these bytes to the stream with this index.
    Write(usize, Vec<u8>),
    /// Signal that all earlier commands are done, by dropping this sender.
    Barrier(SyncSender<()>),
}

/// An output stream whose writes are queued and then performed by a background thread. Writing always succeeds, and
/// never blocks.
#[derive(Debug, Clone)]
pub(crate) struct BackgroundWriter {
    stream: usize,
    commands: SyncSender<WriterCommand>,
    lost: Arc<AtomicU64>,
}

impl BackgroundWriter {
    /// Wraps each of `streams` in a writer, and starts one background thread for all of them, so that writes to
    /// different streams keep their order.
    pub(crate) fn start<const N: usize>(streams: [Box<dyn Write + Send>; N]) -> [Self; N] {
        let (commands, queue) = sync_channel(MAX_QUEUED_LINES);
        let lost = Arc::<AtomicU64>::default();
        let count = lost.clone();
        std::thread::spawn(move || write_all(streams, &queue, &count));
        std::array::from_fn(|stream| Self { stream, commands: commands.clone(), lost: lost.clone() })
    }

    /// Waits until all queued output is written, but no longer than `limit`.
    pub(crate) fn wait_until_written(&self, limit: Duration) {
        let deadline = Instant::now() + limit;
        let (done, written) = sync_channel(0);
        let mut command = WriterCommand::Barrier(done);
        while let Err(TrySendError::Full(unsent)) = self.commands.try_send(command) {
            if Instant::now() >= deadline {
                return;
            }
            command = unsent;
            std::thread::sleep(RETRY_INTERVAL);
        }
        // The thread drops the sender when it reaches the barrier.
        let _ = written.recv_timeout(deadline.saturating_duration_since(Instant::now()));
    }
}

impl Write for BackgroundWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.commands.try_send(WriterCommand::Write(self.stream, bytes.to_owned())).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_all<const N: usize>(mut sinks: [Box<dyn Write + Send>; N], queue: &Receiver<WriterCommand>, lost: &AtomicU64) {
    for command in queue {
        let (stream, bytes) = match command {
            WriterCommand::Write(stream, bytes) => (stream, bytes),
            WriterCommand::Barrier(done) => {
                drop(done);
                continue;
            }
        };
        let stream = &mut sinks[stream];
        let missing = lost.swap(0, Ordering::Relaxed);
        let note = (missing > 0).then(|| {
            // The line before the gap may be truncated, so start a new one.
            format!("\n{missing} lines of this log are missing: nobody read them, or the disk was full\n")
        });
        let written = stream.write_all(note.unwrap_or_default().as_bytes()).and_then(|()| stream.write_all(&bytes));
        if written.and_then(|()| stream.flush()).is_err() {
            lost.fetch_add(missing + 1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(30);

    /// A disk that may be full.
    #[derive(Clone, Default)]
    struct FakeDisk(Arc<Mutex<(bool, Vec<u8>)>>);

    impl Write for FakeDisk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let mut disk = self.0.lock().expect("no panic");
            if disk.0 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            disk.1.extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_full_disk_costs_lines_and_the_log_says_how_many() {
        let disk = FakeDisk::default();
        let [mut log] = BackgroundWriter::start([Box::new(disk.clone())]);
        for (is_full, line) in [(false, "one"), (true, "two"), (true, "three"), (false, "four")] {
            disk.0.lock().expect("no panic").0 = is_full;
            writeln!(log, "{line}").expect("it always succeeds");
            log.wait_until_written(LIMIT);
        }
        let text = String::from_utf8(disk.0.lock().expect("no panic").1.clone()).expect("text");
        assert!(text.starts_with("one\n\n") && text.ends_with("full\nfour\n"), "{text}");
        assert!(!text.contains("two") && text.contains("lines of this log are missing"), "{text}");
    }

    #[test]
    fn a_hung_reader_blocks_no_writer() {
        let (reader, pipe) = io::pipe().expect("a pipe");
        let [mut log] = BackgroundWriter::start([Box::new(pipe)]);
        let line = [b'x'; 4096];
        // More than the pipe and the queue take together.
        for _ in 0..2 * MAX_QUEUED_LINES {
            log.write_all(&line).expect("it always succeeds");
        }
        let began = Instant::now();
        log.wait_until_written(Duration::from_millis(50));
        assert!(began.elapsed() < LIMIT);
        drop(reader);
        log.wait_until_written(LIMIT);
        log.write_all(&line).expect("nobody reads, and that is no failure");
    }

    #[test]
    fn two_streams_keep_their_order() {
        let disk = FakeDisk::default();
        let [mut out, mut err] = BackgroundWriter::start([Box::new(disk.clone()), Box::new(disk.clone())]);
        for _ in 0..10 {
            err.write_all(b"a").expect("it always succeeds");
            out.write_all(b"b").expect("it always succeeds");
        }
        out.wait_until_written(LIMIT);
        assert_eq!(disk.0.lock().expect("no panic").1, b"ab".repeat(10));
    }
}
