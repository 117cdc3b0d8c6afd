//! Console modes: echo of typed input, and ANSI escape sequences in output.

use std::io;
use std::os::windows::io::{AsRawHandle as _, RawHandle};

use windows_sys::Win32::System::Console::{
    CONSOLE_MODE, ENABLE_ECHO_INPUT, ENABLE_VIRTUAL_TERMINAL_PROCESSING, GetConsoleMode, SetConsoleMode,
};

use crate::check;

/// Disables the echo of standard input until dropped.
#[derive(Debug)]
pub struct ConsoleEchoGuard {
    saved_mode: CONSOLE_MODE,
}

impl ConsoleEchoGuard {
    /// Disables the echo.
    ///
    /// # Errors
    ///
    /// Fails if standard input is not a console.
    pub fn disable() -> io::Result<Self> {
        let input = io::stdin().as_raw_handle();
        let saved_mode = mode(input)?;
        set_mode(input, saved_mode & !ENABLE_ECHO_INPUT)?;
        Ok(Self { saved_mode })
    }
}

impl Drop for ConsoleEchoGuard {
    fn drop(&mut self) {
        // A failure means that the console is gone, and its mode with it.
        let _ = set_mode(io::stdin().as_raw_handle(), self.saved_mode);
    }
}

/// Makes the consoles of standard output and standard error interpret ANSI escape sequences instead of printing them.
/// Output to a file or a pipe is unaffected.
///
/// # Errors
///
/// Fails if a console is too old to support them.
pub fn enable_ansi() -> io::Result<()> {
    for output in [io::stdout().as_raw_handle(), io::stderr().as_raw_handle()] {
        if let Ok(before) = mode(output) {
            set_mode(output, before | ENABLE_VIRTUAL_TERMINAL_PROCESSING)?;
        }
    }
    Ok(())
}

fn mode(console: RawHandle) -> io::Result<CONSOLE_MODE> {
    let mut mode = 0;
    // SAFETY: `mode` is a valid out-pointer; a handle that is not a console only makes the call fail.
    check(unsafe { GetConsoleMode(console, &raw mut mode) })?;
    Ok(mode)
}

fn set_mode(console: RawHandle, mode: CONSOLE_MODE) -> io::Result<()> {
    // SAFETY: a handle that is not a console only makes the call fail.
    check(unsafe { SetConsoleMode(console, mode) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enabling_ansi_is_harmless_for_any_output() {
        enable_ansi().expect("Windows 10 reads them, and a file takes them");
    }
}
