//! Processes that end together.

use std::io;
use std::mem::zeroed;
use std::os::windows::io::{AsRawHandle as _, OwnedHandle};
use std::ptr::{null, null_mut};

use tokio::process::Child;
use windows_sys::Win32::System::JobObjects::{
    AssignProcessToJobObject, CreateJobObjectW, JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE,
    JOB_OBJECT_LIMIT_SILENT_BREAKAWAY_OK, JOBOBJECT_EXTENDED_LIMIT_INFORMATION, JobObjectExtendedLimitInformation,
    SetInformationJobObject, TerminateJobObject,
};

use crate::check;

/// A process and all that it starts.
#[derive(Debug)]
pub struct JobObject(OwnedHandle);

impl JobObject {
    /// Takes a process that was just started.
    pub fn of(child: &Child) -> io::Result<Self> {
        // SAFETY: nothing is passed.
        let job = Self(crate::owned(unsafe { CreateJobObjectW(null(), null()) })?);
        let process = child.raw_handle().unwrap_or(null_mut());
        // SAFETY: the job is open, and so is the process while its `Child` lives. Null is an error.
        check(unsafe { AssignProcessToJobObject(job.0.as_raw_handle(), process) })?;
        Ok(job)
    }

    /// From now on the process ends when this is dropped, however this process ends. What it starts from now on is its own
    /// affair.
    pub fn kill_on_close(&self) -> io::Result<()> {
        // SAFETY: it is plain data, for which zeros are valid.
        let mut limits: JOBOBJECT_EXTENDED_LIMIT_INFORMATION = unsafe { zeroed() };
        limits.BasicLimitInformation.LimitFlags =
            JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE | JOB_OBJECT_LIMIT_SILENT_BREAKAWAY_OK;
        let length = u32::try_from(size_of_val(&limits)).unwrap_or_default();
        let (job, class) = (self.0.as_raw_handle(), JobObjectExtendedLimitInformation);
        // SAFETY: the job is open, and `limits` has `length` bytes.
        check(unsafe { SetInformationJobObject(job, class, (&raw const limits).cast(), length) })
    }

    /// Ends all of them by force.
    pub fn kill(&self) {
        // SAFETY: the job is open. Whoever has ended needs no end.
        unsafe { TerminateJobObject(self.0.as_raw_handle(), 1) };
    }
}
