//! Named events, with which one process signals another.

use std::io;
use std::os::windows::io::{AsRawHandle as _, OwnedHandle};
use std::ptr::null;

use windows_sys::Win32::Foundation::WAIT_OBJECT_0;
use windows_sys::Win32::System::Threading::{CreateEventW, INFINITE, WaitForSingleObject};

use crate::wide;

/// A named auto-reset event. The event carries no data, and other processes can signal it repeatedly.
#[derive(Debug)]
pub struct NamedEvent(OwnedHandle);

impl NamedEvent {
    /// Opens or creates the event `name`, which exists as long as a process holds it.
    ///
    /// # Errors
    ///
    /// Fails if access is denied, or an object of another type has the name.
    pub fn open(name: &str) -> io::Result<Self> {
        let name = wide(name);
        // SAFETY: the name is NUL-terminated, and the attributes are optional.
        crate::owned(unsafe { CreateEventW(null(), 0, 0, name.as_ptr()) }).map(Self)
    }

    /// Blocks until the event is signalled.
    ///
    /// # Errors
    ///
    /// Fails if `WaitForSingleObject` does.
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
        let same = NamedEvent::open(&name).expect("the same");
        // SAFETY: the event is open.
        assert_ne!(unsafe { windows_sys::Win32::System::Threading::SetEvent(same.0.as_raw_handle()) }, 0);
        waiting.wait().expect("it was made");
    }
}
