//! Requests from one process to another, which know each other's by a name.

use std::io;
use std::os::windows::io::{AsRawHandle as _, OwnedHandle};
use std::ptr::null;

use windows_sys::Win32::Foundation::WAIT_OBJECT_0;
use windows_sys::Win32::System::Threading::{CreateEventW, INFINITE, SetEvent, WaitForSingleObject};

use crate::{check, wide};

/// A request that can be made again and again. It says nothing but its name.
#[derive(Debug)]
pub struct NamedEvent(OwnedHandle);

impl NamedEvent {
    /// The request of this name, which exists as long as a process has it.
    pub fn open(name: &str) -> io::Result<Self> {
        let name = wide(name);
        // SAFETY: the name ends with a zero, and nothing else is passed.
        crate::owned(unsafe { CreateEventW(null(), 0, 0, name.as_ptr()) }).map(Self)
    }

    /// Makes it.
    pub fn signal(&self) -> io::Result<()> {
        // SAFETY: the event is open.
        check(unsafe { SetEvent(self.0.as_raw_handle()) })
    }

    /// Returns once it was made.
    pub fn wait(&self) -> io::Result<()> {
        // SAFETY: the event is open.
        match unsafe { WaitForSingleObject(self.0.as_raw_handle(), INFINITE) } {
            WAIT_OBJECT_0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_reaches_the_waiter_of_the_same_name() {
        let name = format!("updraft-test-{}", std::process::id());
        let waiting = NamedEvent::open(&name).expect("a new one");
        NamedEvent::open(&name).expect("the same").signal().expect("it is open");
        waiting.wait().expect("it was made");
    }
}
