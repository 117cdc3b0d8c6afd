//! `updraft dashboard`: a web page that shows the fleet or, at a peer, this machine.
//!
//! The command serves the page on loopback, or to a sign-on proxy, and forwards the page's requests to the local API,
//! which `updraft fleet` also uses. `docs/decisions/0040` gives the reasons.

use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use clap::{Args, ValueEnum};
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;
use updraft_api::messages::ApiRequest;
use updraft_api::views::Schema;
use updraft_platform::tasks::spawn;

use super::run_node::{block_on, listen_for_stop};
use super::{CommandError, ExitCode, GlobalArgs, Output, api};

mod auth;
mod page;
mod proxy;
mod server;

#[derive(Debug, Args)]
pub(crate) struct DashboardArgs {
    /// The port on loopback; 0 chooses a free one
    #[arg(long, value_name = "PORT", default_value_t = 4890)]
    port: u16,
    /// Allow this kind of change from the dashboard [default: read-only]
    #[arg(long, value_name = "ACTION", value_enum)]
    allow: Vec<DashboardAction>,
    #[command(flatten)]
    proxy: Option<proxy::SignOnProxy>,
    #[command(flatten)]
    pub join: super::remote::JoinFlag,
}

/// A kind of change that the dashboard may be allowed to make.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum DashboardAction {
    /// Pause, resume and advance rollouts, and roll back to the last known good release
    Rollout,
}

/// The URL of the page, with a one-time login code unless a proxy signs users on.
#[derive(Serialize)]
struct DashboardUrlView {
    schema: Schema,
    url: String,
}

/// Handle of a running dashboard server. Dropping the handle stops the server.
pub(super) struct DashboardServer {
    address: SocketAddr,
    codes: watch::Receiver<String>,
    stop: CancellationToken,
}

/// Serves the dashboard until Ctrl-C.
pub(crate) fn run(args: &DashboardArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let data_dir = global.data_dir()?;
    let state = server::DashboardState { seed: global.seed.clone(), ..new_state(data_dir, &args.allow)? };
    if let Some(proxy) = &args.proxy {
        if global.seed.is_some() {
            return Err(CommandError::usage("the seed would not learn the proxy's user over --join")
                .with_hint("run this at the seed"));
        }
        // A service may start before its node.
        return block_on(async {
            let mut signals = listen_for_stop()?;
            let mut listener = proxy.listen()?;
            let dashboard = server::DashboardState { proxy: Some(proxy.clone()), ..state };
            let view = DashboardUrlView { schema: Schema, url: proxy.public_url.to_string() };
            output.print(&view, |view, _| format!("{}\n", view.url))?;
            tokio::select! {
                () = signals.recv() => {}
                () = proxy::serve(&mut listener, server::routes(Arc::new(dashboard))) => {}
            }
            listener.close();
            Ok(ExitCode::Ok)
        });
    }
    // Fail early if no node is running: the page would be empty.
    api::call_seed::<serde_json::Value>(global, &ApiRequest::Status { explain: false }, output)?;
    block_on(async {
        let mut signals = listen_for_stop()?;
        let mut dashboard = DashboardServer::serve(state, args.port).await?;
        output.note("Open this address in a browser on this machine. It works once. Ctrl-C stops the page.");
        dashboard.print_urls(signals.recv(), output).await?;
        Ok(ExitCode::Ok)
    })
}

fn new_state(data_dir: PathBuf, allow: &[DashboardAction]) -> Result<server::DashboardState, CommandError> {
    let auth = auth::DashboardAuth::new()
        .map_err(|error| CommandError::error(format!("the system has no random numbers: {error}")))?;
    let may_change = allow.contains(&DashboardAction::Rollout);
    Ok(server::DashboardState { auth, proxy: None, seed: None, data_dir, may_change, cache: Mutex::default() })
}

impl DashboardServer {
    /// Starts serving the dashboard of the node in `data_dir`.
    pub(super) async fn start(data_dir: PathBuf, port: u16, allow: &[DashboardAction]) -> Result<Self, CommandError> {
        Self::serve(new_state(data_dir, allow)?, port).await
    }

    async fn serve(dashboard: server::DashboardState, port: u16) -> Result<Self, CommandError> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let listen_error = |error| {
            CommandError::error(format!("cannot listen on {address}: {error}"))
                .with_hint("--port 0 chooses a free port; perhaps another dashboard runs")
        };
        let listener = TcpListener::bind(address).await.map_err(listen_error)?;
        let address = listener.local_addr().map_err(listen_error)?;
        let codes = dashboard.auth.codes();
        let stop = CancellationToken::new();
        spawn(updraft_gateway::accept(listener, server::routes(Arc::new(dashboard)), stop.clone()));
        Ok(Self { address, codes, stop })
    }

    /// Prints the dashboard's one-time login URL, and a new URL after each login, until `shutdown` completes.
    pub(super) async fn print_urls(
        &mut self,
        shutdown: impl Future<Output = ()>,
        output: &mut Output,
    ) -> Result<(), CommandError> {
        let mut shutdown = std::pin::pin!(shutdown);
        loop {
            let url = format!("http://{}/#code={}", self.address, *self.codes.borrow_and_update());
            output.print(&DashboardUrlView { schema: Schema, url }, |view, _| format!("{}\n", view.url))?;
            tokio::select! {
                () = &mut shutdown => return Ok(()),
                Ok(()) = self.codes.changed() => output.note("The page is open. For another browser:"),
            }
        }
    }
}

impl Drop for DashboardServer {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
