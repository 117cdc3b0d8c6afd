//! Reading what somebody types without showing it, and colours.

use std::io;

use updraft_platform_windows as windows;

/// Whether terminals understand colours: a console does from now on.
pub(crate) fn has_colors() -> bool {
    windows::enable_ansi().is_ok()
}

/// Standard input. The console shows nothing of it until this is dropped.
pub(crate) struct HiddenInput {
    _silent: windows::ConsoleEchoGuard,
}

impl HiddenInput {
    pub(crate) fn begin() -> io::Result<Self> {
        Ok(Self { _silent: windows::ConsoleEchoGuard::disable()? })
    }
}

impl io::Read for HiddenInput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        io::stdin().read(buffer)
    }
}
