//! Job objects: groups of processes that are terminated together.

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

/// A job object that holds a process and its descendants.
#[derive(Debug)]
pub struct JobObject(OwnedHandle);

impl JobObject {
    /// Creates a job object and assigns a newly spawned process to it.
    ///
    /// # Errors
    ///
    /// Fails if the job object cannot be created, or the process has exited or cannot be assigned.
    pub fn of(child: &Child) -> io::Result<Self> {
        // SAFETY: both arguments are optional.
        let job = Self(crate::owned(unsafe { CreateJobObjectW(null(), null()) })?);
        let process = child.raw_handle().unwrap_or(null_mut());
        // SAFETY: the job is open, and so is the process while its `Child` lives. Null is an error.
        check(unsafe { AssignProcessToJobObject(job.0.as_raw_handle(), process) })?;
        Ok(job)
    }

    /// Makes Windows kill the process in this job when the job handle closes, even if the handle's owner crashes. Child
    /// processes that start after this call are not part of the job, and survive.
    ///
    /// # Errors
    ///
    /// Fails if the limits of the job cannot be set.
    pub fn kill_on_close(&self) -> io::Result<()> {
        // SAFETY: the struct is plain data, for which zeros are valid.
        let mut limits: JOBOBJECT_EXTENDED_LIMIT_INFORMATION = unsafe { zeroed() };
        limits.BasicLimitInformation.LimitFlags =
            JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE | JOB_OBJECT_LIMIT_SILENT_BREAKAWAY_OK;
        let length = u32::try_from(size_of_val(&limits)).unwrap_or_default();
        let job = self.0.as_raw_handle();
        let class = JobObjectExtendedLimitInformation;
        // SAFETY: the job is open, and `limits` has `length` bytes.
        check(unsafe { SetInformationJobObject(job, class, (&raw const limits).cast(), length) })
    }

    /// Terminates all processes of the job.
    pub fn kill(&self) {
        // SAFETY: the job is open. Processes that have exited already are unaffected.
        unsafe { TerminateJobObject(self.0.as_raw_handle(), 1) };
    }
}
