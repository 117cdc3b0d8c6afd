//! `--join` for the commands of operators: sends their requests to a seed on another machine.
//!
//! A node runs for the duration of the command, in a temporary directory. So several commands can run at once, also on a
//! machine that has a node of its own.

use std::sync::Arc;

use clap::Args;
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use updraft_api::messages::{ApiRequest, ErrorBody};
use updraft_config::{NodeConfig, NodeRole};
use updraft_daemon::runtime::api::remote::no_operator;
use updraft_daemon::runtime::{RunningNode, start};
use updraft_protocol::members::TicketSecret;
use updraft_protocol::ticket::Ticket;

use super::{CommandError, GlobalArgs, peer};

#[derive(Debug, Args)]
pub(crate) struct JoinFlag {
    /// Run this at the seed from another machine: an operator's ticket (`updraft ticket --may`), or a file with it
    #[arg(long, global = true, value_name = "TICKET|FILE")]
    join: Option<String>,
}

impl JoinFlag {
    /// Returns `global` with the seed of this flag, if it is given.
    pub(super) fn connect(&self, global: GlobalArgs) -> Result<GlobalArgs, CommandError> {
        let Some(text) = &self.join else { return Ok(global) };
        Ok(GlobalArgs { seed: Some(RemoteSeed::join(&peer::read_ticket(text)?)?), ..global })
    }
}

/// A seed on another machine.
#[derive(Debug)]
pub(crate) struct RemoteSeed {
    node: Option<RunningNode>,
    runtime: Runtime,
    _data_dir: TempDir,
}

impl RemoteSeed {
    pub(super) fn join(ticket: &Ticket) -> Result<Arc<Self>, CommandError> {
        if !ticket.pass.as_ref().and_then(TicketSecret::claims).is_some_and(|claims| claims.role.is_operator()) {
            return Err(no_operator().into());
        }
        let failed = |error| CommandError::error(format!("no node can be started for --join: {error}"));
        let data_dir = tempfile::tempdir().map_err(failed)?;
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().map_err(failed)?;
        let defaults = NodeConfig::new(&data_dir.path().join("node"), NodeRole::Peer)?;
        let ticket = Some(ticket.to_string());
        let config = NodeConfig {
            ticket,
            listen: Vec::new(),
            http: None,
            launched_from: None,
            adopt_wait_seconds: 0,
            ..defaults
        };
        let node = Some(runtime.block_on(start(config))?);
        Ok(Arc::new(Self { node, runtime, _data_dir: data_dir }))
    }

    /// Sends a request to the seed, and blocks until it responds.
    pub(super) fn call(&self, request: &ApiRequest) -> Result<Value, ErrorBody> {
        self.runtime.block_on(self.node.as_ref().expect("it runs until the drop").call_seed(request))
    }
}

impl Drop for RemoteSeed {
    fn drop(&mut self) {
        if let Some(node) = self.node.take() {
            node.stop();
            self.runtime.block_on(node.stopped());
        }
    }
}
