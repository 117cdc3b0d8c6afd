//! Input that a user types, and escape sequences in the output of a console.

use std::io;
use std::os::windows::io::{AsRawHandle as _, RawHandle};

use windows_sys::Win32::System::Console::{
    CONSOLE_MODE, ENABLE_ECHO_INPUT, ENABLE_VIRTUAL_TERMINAL_PROCESSING, GetConsoleMode, SetConsoleMode,
};

use crate::check;

/// Standard input shows nothing of what is typed until this is dropped.
#[derive(Debug)]
pub struct ConsoleEchoGuard {
    saved_mode: CONSOLE_MODE,
}

impl ConsoleEchoGuard {
    /// Fails where standard input is no console.
    pub fn disable() -> io::Result<Self> {
        let input = io::stdin().as_raw_handle();
        let saved_mode = mode(input)?;
        set_mode(input, saved_mode & !ENABLE_ECHO_INPUT)?;
        Ok(Self { saved_mode })
    }
}

impl Drop for ConsoleEchoGuard {
    fn drop(&mut self) {
        // The console is gone if this fails, and its mode with it.
        let _ = set_mode(io::stdin().as_raw_handle(), self.saved_mode);
    }
}

/// Has the consoles of this process's output read escape sequences, which they show as text otherwise. Fails for one that is
/// too old. Output to a file or a pipe stays as it is.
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
    // SAFETY: `mode` is a place for the result; a handle that is no console is an error.
    check(unsafe { GetConsoleMode(console, &raw mut mode) })?;
    Ok(mode)
}

fn set_mode(console: RawHandle, mode: CONSOLE_MODE) -> io::Result<()> {
    // SAFETY: a handle that is no console is an error.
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
