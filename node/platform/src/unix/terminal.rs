//! Terminal input without echo, and colour support.

use std::io;

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

/// Whether the terminal supports colours. Always true on Unix, where the `TERM` variable is checked separately.
pub fn has_colors() -> bool {
    true
}

/// Standard input for reading secrets. Echo is off until this value is dropped, and reads are unbuffered, so that no
/// buffer keeps what was typed.
#[derive(Debug)]
pub struct HiddenInput(Termios);

impl HiddenInput {
    /// # Errors
    ///
    /// If the input is not a terminal.
    pub fn begin() -> io::Result<Self> {
        let before = tcgetattr(io::stdin())?;
        let mut silent = before.clone();
        silent.local_modes.remove(LocalModes::ECHO);
        silent.local_modes.insert(LocalModes::ECHONL);
        tcsetattr(io::stdin(), OptionalActions::Flush, &silent)?;
        Ok(Self(before))
    }
}

impl io::Read for HiddenInput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(rustix::io::read(io::stdin(), buffer)?)
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        // The terminal is gone if this fails, and its modes with it.
        let _ = tcsetattr(io::stdin(), OptionalActions::Flush, &self.0);
    }
}
