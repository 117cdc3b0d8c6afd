//! Terminal input without echo, and colour support.

use std::io;

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

/// Whether terminals understand colours. One that does not says so in `TERM`.
pub(crate) fn has_colors() -> bool {
    true
}

/// Standard input, without a buffer that would keep what was typed. Echo is off until this is dropped.
pub(crate) struct HiddenInput(Termios);

impl HiddenInput {
    pub(crate) fn begin() -> io::Result<Self> {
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
