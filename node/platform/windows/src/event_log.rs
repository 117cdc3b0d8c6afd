//! The Windows event log.

use std::io;
use std::ptr::{null, null_mut};

use windows_sys::Win32::System::EventLog::{
    DeregisterEventSource, EVENTLOG_ERROR_TYPE, EVENTLOG_INFORMATION_TYPE, EVENTLOG_WARNING_TYPE, RegisterEventSourceW,
    ReportEventW,
};

use crate::{check, wide};

/// Maximum length of an event's text, in UTF-16 code units.
const MAX_EVENT_CHARS: usize = 31_000;

/// Writes `text` to the event log, as event `id` of `source`.
///
/// # Errors
///
/// Fails if the source cannot be opened or the event cannot be written.
pub fn report_event(source: &str, id: u32, is_error: bool, is_warning: bool, text: &str) -> io::Result<()> {
    let kind = match (is_error, is_warning) {
        (true, _) => EVENTLOG_ERROR_TYPE,
        (_, true) => EVENTLOG_WARNING_TYPE,
        _ => EVENTLOG_INFORMATION_TYPE,
    };
    let source = wide(source);
    let mut text = wide(text.replace('\0', " "));
    if text.len() > MAX_EVENT_CHARS {
        text.truncate(MAX_EVENT_CHARS);
        text.push(0);
    }
    let texts = [text.as_ptr()];
    // SAFETY: all strings are NUL-terminated and outlive the calls. The handle is closed once.
    unsafe {
        let log = RegisterEventSourceW(null(), source.as_ptr());
        if log.is_null() {
            return Err(io::Error::last_os_error());
        }
        let reported = check(ReportEventW(log, kind, 0, id, null_mut(), 1, 0, texts.as_ptr(), null()));
        DeregisterEventSource(log);
        reported
    }
}
