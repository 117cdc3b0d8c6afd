//! Disk reads on behalf of requests. They run on other threads, so the event loop never blocks on a disk.

use futures::future::BoxFuture;
use updraft_engine::io::SwarmEffect;
use updraft_platform::tasks::{blocking, spawn};
use updraft_protocol::digest::Digest;
use updraft_protocol::meta::{MetaFile, MetaResponse};

use crate::runtime::Runtime;
use crate::runtime::startup::open::NodeStorage;

impl Runtime {
    /// Runs `read` on a blocking thread, then runs `then` with its result on the event loop.
    pub(crate) fn read_then<T: Send + 'static>(
        &self,
        read: impl FnOnce(&NodeStorage) -> T + Send + 'static,
        then: impl for<'a> FnOnce(&'a mut Self, T) -> BoxFuture<'a, ()> + Send + 'static,
    ) {
        let event_loop = self.event_loop.clone();
        spawn(async move {
            let storage = event_loop.storage.clone();
            let found = blocking(move || read(&storage)).await;
            // A stopping node drops the result.
            let _ = event_loop.run(move |runtime| then(runtime, found)).await;
        });
    }

    /// Responds to a peer's request for a metadata file, from memory or from the store.
    pub(crate) async fn respond_from_store(&mut self, channel: u64, file: MetaFile) {
        let response = |found: Option<Vec<u8>>| found.map_or(MetaResponse::NotFound, MetaResponse::File);
        if let Some(bytes) = self.in_memory(&file) {
            return self.swarm_effect(SwarmEffect::RespondMeta { channel, response: response(Some(bytes)) }).await;
        }
        let respond = move |found| SwarmEffect::RespondMeta { channel, response: response(found) };
        self.read_then(
            move |storage| storage.read_file(&file),
            move |runtime, found| Box::pin(runtime.swarm_effect(respond(found))),
        );
    }

    fn in_memory(&self, file: &MetaFile) -> Option<Vec<u8>> {
        let view = self.engine.catalog();
        match file {
            MetaFile::Head => self.engine.head().cloned(),
            MetaFile::Role { name, version } => {
                let role = view?.trusted.role(&name.parse().ok()?).filter(|role| role.version == *version)?;
                Some(role.bytes().to_vec())
            }
            MetaFile::Target { path, sha256 } => {
                let bytes = view?.channel_files.get(path).filter(|bytes| Digest::of(bytes) == *sha256)?;
                Some(bytes.to_vec())
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use serde::de::IgnoredAny;
    use tokio::time::timeout;
    use updraft_api::messages::ApiRequest;
    use updraft_config::{NodeConfig, NodeRole};

    use super::*;
    use crate::runtime::start_offline;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_node_answers_while_the_database_waits_for_the_disk() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        drop(NodeStorage::create(scratch.path(), &["app".parse().expect("a name")]).expect("a new repository"));
        let config = NodeConfig::new(scratch.path(), NodeRole::Seed).expect("defaults are valid");
        let node = start_offline(config).await.expect("it starts");
        let writes = node.event_loop.storage.state.lock_connection();
        let asked = async {
            let mut history =
                pin!(node.request::<IgnoredAny>(ApiRequest::History { product: None, limit: 10, audit: false }));
            tokio::select! {
                biased;
                _ = &mut history => panic!("it was read while somebody wrote"),
                () = tokio::task::yield_now() => {}
            }
            node.request::<IgnoredAny>(ApiRequest::Status { explain: false }).await.expect("it answers");
            drop(writes);
            history.await.expect("it is read in the end");
        };
        timeout(Duration::from_secs(60), asked).await.expect("the event loop waits for the disk");
        node.stop();
        node.stopped().await;
    }
}
