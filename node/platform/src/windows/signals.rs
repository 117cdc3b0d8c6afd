//! Stop and reload requests from the console and the service control manager.

use std::io;

use tokio::signal::windows::{
    CtrlBreak, CtrlC, CtrlClose, CtrlShutdown, ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown,
};
use updraft_platform_windows::NamedEvent;

use super::entry_point::{RELOAD, STOP, service_pid};
use super::launcher_pipe;

/// Listener for stop requests: Ctrl-C, a closed console window, system shutdown, and a stop by the service control
/// manager.
#[derive(Debug)]
pub struct StopSignals {
    interrupt: CtrlC,
    kill: CtrlBreak,
    close: CtrlClose,
    shutdown: CtrlShutdown,
}

impl StopSignals {
    /// Starts listening for stop requests. Must be called inside a runtime.
    ///
    /// # Errors
    ///
    /// If a handler cannot be installed.
    pub fn listen() -> io::Result<Self> {
        Ok(Self { interrupt: ctrl_c()?, kill: ctrl_break()?, close: ctrl_close()?, shutdown: ctrl_shutdown()? })
    }

    /// Waits for the next stop request.
    pub async fn recv(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.kill.recv() => {}
            _ = self.close.recv() => {}
            _ = self.shutdown.recv() => {}
            () = STOP.notified() => {}
        }
    }
}

/// Listener for requests to reload the configuration, which `sc.exe control Updraft paramchange` sends.
#[derive(Debug)]
pub struct ReloadSignal;

impl ReloadSignal {
    /// Starts listening for reload requests, and connects to the pipe of the launcher, which also carries its stop
    /// requests.
    ///
    /// # Errors
    ///
    /// If the handler cannot be installed.
    pub fn listen() -> io::Result<Self> {
        // The launcher of 0.1.0, which no self-update replaces, has no pipe and signals this event. Any user can take
        // its name, so the node runs without it too.
        if !launcher_pipe::listen()
            && let Some(event) = service_pid().and_then(|pid| NamedEvent::open(&format!("updraft-reload-{pid}")).ok())
        {
            std::thread::Builder::new().spawn(move || {
                while event.wait().is_ok() {
                    RELOAD.notify_one();
                }
            })?;
        }
        Ok(Self)
    }

    /// Waits for the next reload request.
    pub async fn recv(&mut self) {
        RELOAD.notified().await;
    }
}
