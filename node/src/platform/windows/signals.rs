//! Stop and reload requests from the console and the service control manager.

use std::io;

use tokio::signal::windows::{
    CtrlBreak, CtrlC, CtrlClose, CtrlShutdown, ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown,
};

use super::entry_point::{RELOAD, STOP, reload_event, service_pid};

/// Listener for stop requests: Ctrl-C, a closed console window, system shutdown, and a stop by the service control
/// manager.
#[derive(Debug)]
pub(crate) struct StopSignals {
    interrupt: CtrlC,
    kill: CtrlBreak,
    close: CtrlClose,
    shutdown: CtrlShutdown,
}

impl StopSignals {
    /// Starts listening for stop requests. Must be called inside a runtime.
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Self { interrupt: ctrl_c()?, kill: ctrl_break()?, close: ctrl_close()?, shutdown: ctrl_shutdown()? })
    }

    /// Waits for the next stop request.
    pub(crate) async fn recv(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.kill.recv() => {}
            _ = self.close.recv() => {}
            _ = self.shutdown.recv() => {}
            () = STOP.notified() => {}
        }
    }
}

/// Listener for requests to reload the configuration, which `sc control Updraft paramchange` sends.
#[derive(Debug)]
pub(crate) struct ReloadSignal;

impl ReloadSignal {
    /// Starts listening for reload requests.
    pub(crate) fn listen() -> io::Result<Self> {
        if let Some(service) = service_pid() {
            let event = reload_event(&service)?;
            std::thread::Builder::new().spawn(move || {
                while event.wait().is_ok() {
                    RELOAD.notify_one();
                }
            })?;
        }
        Ok(Self)
    }

    /// Waits for the next reload request.
    pub(crate) async fn recv(&mut self) {
        RELOAD.notified().await;
    }
}
