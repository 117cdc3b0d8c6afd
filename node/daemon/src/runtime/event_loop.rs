//! The handle through which tasks use the event loop.
//!
//! Work that waits for a disk, a person or another machine runs in its own task. When such a task needs the engine, it
//! sends a closure (a step) to the event loop, which runs the step between two inputs.

use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use tokio::sync::{Mutex, Notify, mpsc};
use tokio::time::timeout;
use updraft_api::messages::{ErrorBody, ErrorCode, RequestProgress};
use updraft_api::reply::ReplySender;
use updraft_engine::io::{Actor, Input};
use updraft_platform::tasks::boxed_oneshot;
use updraft_publisher::keys::PassphraseProvider;

use super::failover::LeaderLease;
use super::startup::open::NodeStorage;
use super::{Runtime, TICK};

/// A closure that a task sends to run on the event loop.
pub(super) type LoopStep = Box<dyn for<'a> FnOnce(&'a mut Runtime) -> BoxFuture<'a, ()> + Send>;

/// The result of polling the node: the outcome, or the progress so far.
pub(super) type PollResult<T> = ControlFlow<Result<T, ErrorBody>, RequestProgress>;

/// The error returned when the event loop has ended or is about to end.
#[derive(Debug, Clone, Copy)]
pub(super) struct NodeStopping;

impl From<NodeStopping> for ErrorBody {
    fn from(NodeStopping: NodeStopping) -> Self {
        Self::new(ErrorCode::Error, "the node is stopping")
            .with_hint("run the same command again: it goes on where this one stopped")
    }
}

#[derive(Debug, Clone)]
pub(super) struct EventLoop {
    steps: mpsc::Sender<LoopStep>,
    /// The actor that every event names which a step of this handle causes.
    pub(super) actor: Arc<Actor>,
    pub(super) storage: NodeStorage,
    /// The leader lease; `None` unless this node is a seed that shares a bucket.
    pub(super) lease: Option<Arc<LeaderLease>>,
    /// The lock that lets only one change of the signed metadata run at a time.
    pub(super) signing: Arc<Mutex<()>>,
    /// Locked while a release is being pushed to the seed, because the engine pushes one release at a time.
    pub(super) pushing: Arc<Mutex<()>>,
    /// Wakes waiting clients when a download completes.
    pub(super) fetched: Arc<Notify>,
    /// The source of passphrases for publishers' keys.
    pub(super) passphrases: Arc<OnceLock<Arc<dyn PassphraseProvider>>>,
}

impl EventLoop {
    pub(super) fn new(steps: mpsc::Sender<LoopStep>, storage: NodeStorage, lease: Option<Arc<LeaderLease>>) -> Self {
        let (actor, signing, pushing, fetched, unlock) = Default::default();
        Self { steps, actor, storage, lease, signing, pushing, fetched, passphrases: unlock }
    }

    /// Returns a handle whose steps run on behalf of `actor`.
    pub(super) fn acting_for(&self, actor: Actor) -> Self {
        Self { actor: Arc::new(actor), ..self.clone() }
    }

    pub(super) fn is_seed(&self) -> bool {
        self.storage.ticket.is_none()
    }

    /// Runs `step` on the event loop and waits for its result.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        step: impl for<'a> FnOnce(&'a mut Runtime) -> BoxFuture<'a, T> + Send + 'static,
    ) -> Result<T, NodeStopping> {
        let (send, result) = boxed_oneshot::<T>();
        let actor = self.actor.clone();
        let step: LoopStep = Box::new(move |runtime| {
            Box::pin(async move {
                let idle = std::mem::replace(&mut runtime.actor, actor);
                send(step(runtime).await);
                runtime.actor = idle;
            })
        });
        self.steps.send(step).await.map_err(|_| NodeStopping)?;
        result.await.ok_or(NodeStopping)
    }

    /// Runs the synchronous closure `query` on the event loop and waits for its result.
    pub(super) async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut Runtime) -> T + Send + 'static,
    ) -> Result<T, NodeStopping> {
        self.run(move |runtime| Box::pin(std::future::ready(query(runtime)))).await
    }

    /// Passes an input to the engine, through the event loop.
    pub(super) async fn input(&self, input: Input) -> Result<(), NodeStopping> {
        self.run(move |runtime| Box::pin(runtime.input(input))).await
    }

    /// Runs blocking work that may take minutes on its own thread. Returns `NodeStopping` without waiting further if
    /// the event loop ends first.
    pub(super) async fn long_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NodeStopping> {
        tokio::select! {
            done = long_blocking(work) => Ok(done),
            () = self.steps.closed() => Err(NodeStopping),
        }
    }

    /// Calls `poll` on the event loop repeatedly, until it yields an outcome or the client disconnects. Reports the
    /// progress to the client meanwhile.
    pub(super) async fn poll_until_done<T: Send + 'static>(
        &self,
        client: &ReplySender,
        poll: impl Fn(&mut Runtime) -> PollResult<T> + Clone + Send + 'static,
    ) -> Result<T, ErrorBody> {
        while !client.is_closed() {
            match self.query(poll.clone()).await? {
                ControlFlow::Break(end) => return end,
                ControlFlow::Continue(progress) => client.progress(progress),
            }
            // The next poll follows, with or without a notification.
            let _ = timeout(TICK, self.fetched.notified()).await;
        }
        Err(ErrorBody::new(ErrorCode::Error, "the client has disconnected"))
    }
}

/// Runs blocking work that may take minutes on its own thread. Unlike with
/// [`blocking`](updraft_platform::tasks::blocking), a stopping node does not wait for the work to end.
async fn long_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (send, done) = boxed_oneshot::<T>();
    let thread = std::thread::spawn(move || send(work()));
    match done.await {
        Some(done) => done,
        None => std::panic::resume_unwind(thread.join().expect_err("it panicked before it could send")),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::oneshot;
    use updraft_config::{NodeConfig, NodeRole};

    use super::*;
    use crate::runtime::start_offline;

    #[test]
    fn a_node_that_stops_does_not_wait_for_long_blocking_work() {
        let (begins, begun) = oneshot::channel();
        let (goes_on, may_go_on) = mpsc::sync_channel(0);
        let tasks = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        tasks.block_on(async {
            tokio::spawn(long_blocking(move || {
                begins.send(()).expect("the test waits");
                may_go_on.recv()
            }));
            begun.await.expect("it has begun");
        });
        drop(tasks);
        goes_on.send(()).expect("it is still at work");
    }

    #[tokio::test]
    async fn a_request_ends_with_the_node_though_its_work_goes_on() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        drop(NodeStorage::create(scratch.path(), &[]).expect("a new repository"));
        let node =
            start_offline(NodeConfig::new(scratch.path(), NodeRole::Seed).expect("valid")).await.expect("started");
        let event_loop = node.event_loop.clone();
        let (begins, begun) = oneshot::channel();
        let (goes_on, may_go_on) = mpsc::sync_channel(0);
        let working = tokio::spawn(async move {
            let work = event_loop.long_blocking(move || {
                begins.send(()).expect("the test waits");
                may_go_on.recv()
            });
            work.await
        });
        begun.await.expect("it has begun");
        node.stop();
        node.stopped().await;
        assert!(working.await.expect("no panic").is_err());
        goes_on.send(()).expect("it is still at work");
    }
}
