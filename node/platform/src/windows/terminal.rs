//! Terminal input without echo, and colour support.

use std::io;

use updraft_platform_windows as windows;

/// Enables colours on the console, and returns whether it supports them.
pub fn has_colors() -> bool {
    windows::enable_ansi().is_ok()
}

/// Standard input, with the echo disabled until this value is dropped.
#[derive(Debug)]
pub struct HiddenInput {
    _silent: windows::ConsoleEchoGuard,
}

impl HiddenInput {
    /// # Errors
    ///
    /// If the input is not a terminal.
    pub fn begin() -> io::Result<Self> {
        Ok(Self { _silent: windows::ConsoleEchoGuard::disable()? })
    }
}

impl io::Read for HiddenInput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        io::stdin().read(buffer)
    }
}
