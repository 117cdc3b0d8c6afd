//! The pipe through which the launcher of the service asks its node to stop or to reload, as signals do on Unix.
//!
//! The launcher creates the pipe before the node starts, with a random name and for administrators only. So no other
//! user can take the name, and a node that is still starting gets requests too.

use std::fs::File;
use std::io::{self, BufReader, Read as _};
use std::sync::{Arc, Mutex};

use tokio::net::windows::named_pipe::NamedPipeServer;
use tokio::process::Command;
use tokio_util::task::AbortOnDropHandle;

use super::entry_point::{RELOAD, STOP};
use super::local::create_pipe;
use crate::lock::lock;

/// Environment variable that passes the name of the pipe to the node.
const PIPE_VARIABLE: &str = "UPDRAFT_LAUNCHER_PIPE";

/// A request of the launcher, which is one byte in the pipe.
#[derive(Debug, Clone, Copy)]
#[repr(u8)]
pub(super) enum LauncherRequest {
    Stop = b's',
    Reload = b'r',
}

/// The pipe to the newest node, and the task that waits for that node to connect.
struct NodePipe {
    server: Arc<NamedPipeServer>,
    _connecting: AbortOnDropHandle<io::Result<()>>,
}

static PIPE: Mutex<Option<NodePipe>> = Mutex::new(None);

/// Creates the pipe for the node that `command` starts. Must be called inside a runtime.
pub(super) fn offer(command: &mut Command) -> io::Result<()> {
    let (name, server) = create_pipe()?;
    let server = Arc::new(server);
    let waiting = server.clone();
    let connecting = AbortOnDropHandle::new(tokio::spawn(async move { waiting.connect().await }));
    *lock(&PIPE) = Some(NodePipe { server, _connecting: connecting });
    command.env(PIPE_VARIABLE, name);
    Ok(())
}

/// Sends a request to the node. Returns false if no node has connected.
pub(super) fn send(request: LauncherRequest) -> bool {
    lock(&PIPE).as_ref().is_some_and(|pipe| pipe.server.try_write(&[request as u8]).is_ok())
}

/// Passes the launcher's requests on to the listeners of this process. Returns false if there is no pipe.
pub(super) fn listen() -> bool {
    let Some(pipe) = std::env::var_os(PIPE_VARIABLE).and_then(|name| File::open(name).ok()) else { return false };
    let relay = move || {
        for byte in BufReader::new(pipe).bytes().map_while(Result::ok) {
            match byte {
                byte if byte == LauncherRequest::Stop as u8 => STOP.notify_one(),
                byte if byte == LauncherRequest::Reload as u8 => RELOAD.notify_one(),
                // A newer launcher may know more requests.
                _ => {}
            }
        }
    };
    std::thread::Builder::new().spawn(relay).is_ok()
}
