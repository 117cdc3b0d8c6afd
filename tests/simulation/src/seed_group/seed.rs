//! One seed of a group: runs the election and the lease as the node's runtime does.

use updraft_engine::failover::{
    BackupStamp, BucketLease, DirectoryState, DirectoryUpdate, ElectionStep, LeaderElection, LeaseStep, StoredBackup,
    TakeoverPolicy, heartbeat_interval_ms,
};
use updraft_engine::io::{LeaseStatus, Now};
use updraft_protocol::time::UtcTime;

use super::bucket::{AwaitedResponse, BucketLink, BucketRequest, BucketResponse, SimulatedBucket};
use super::{SeedData, SeedOutput, versions};

/// The wall clock at the virtual time 0.
const EPOCH_S: i64 = 1_800_000_000;
/// Delay after which a supervisor restarts a seed whose start failed.
const RESTART_DELAY_MS: u64 = 5_000;

type SimulatedLease<R> = BucketLease<Vec<u64>, SeedOutput<R>>;

#[derive(Debug)]
enum SeedRole<R> {
    Off,
    Candidate {
        election: Box<LeaderElection<SeedData<R>>>,
        policy: TakeoverPolicy,
        /// The claim that is being written, and the time at which it was sent.
        claim: Option<(BackupStamp, Now)>,
    },
    Leader(Box<SimulatedLease<R>>),
}

#[derive(Debug)]
pub struct SimulatedSeed<R> {
    pub link: BucketLink,
    /// The repository on the seed's disk; `None` before its first takeover.
    pub data: Option<SeedData<R>>,
    directory: DirectoryState,
    takeover_timeout_ms: u64,
    role: SeedRole<R>,
    /// The last run id that was used. Each seed has a range of its own.
    run: u64,
    pub(super) awaited: Option<AwaitedResponse<R>>,
    due_ms: u64,
    suspended_until_ms: u64,
    /// The time for which the monotonic clock has stood still.
    slept_ms: u64,
    is_signing: bool,
    has_read_backup: bool,
}

impl<R: Clone> SimulatedSeed<R> {
    pub(super) fn new(number: u64, data: Option<SeedData<R>>, takeover_timeout_ms: u64) -> Self {
        Self {
            link: BucketLink::Up { latency_ms: 20 },
            data,
            directory: DirectoryState::default(),
            takeover_timeout_ms,
            role: SeedRole::Off,
            run: number << 32,
            awaited: None,
            due_ms: 0,
            suspended_until_ms: 0,
            slept_ms: 0,
            is_signing: false,
            has_read_backup: false,
        }
    }

    /// The status of the seed's lease; `None` unless it takes itself for the leader.
    pub fn status(&self) -> Option<LeaseStatus> {
        if let SeedRole::Leader(lease) = &self.role { Some(lease.status()) } else { None }
    }

    pub fn is_running(&self) -> bool {
        !matches!(self.role, SeedRole::Off)
    }

    /// Whether the seed has the repository, on its disk or as a backup that it has read.
    pub fn knows_repository(&self) -> bool {
        self.data.is_some() || self.has_read_backup
    }

    /// Whether the seed has signed a set, and the bucket's response is on its way to it.
    pub fn is_about_to_announce(&self) -> bool {
        let is_delivered = |awaited: &AwaitedResponse<R>| {
            matches!(awaited.response, BucketResponse::Read(Ok(_)) | BucketResponse::Written(Ok(_)))
        };
        self.is_signing && self.awaited.as_ref().is_some_and(is_delivered)
    }

    /// The id of the seed's current run.
    pub fn run(&self) -> u64 {
        self.run
    }

    /// Kills the seed. Its requests still arrive.
    pub fn crash(&mut self) {
        self.role = SeedRole::Off;
        self.awaited = None;
        self.is_signing = false;
        self.has_read_backup = false;
    }

    /// Starts the seed, or restarts it.
    pub(super) fn start(&mut self, policy: TakeoverPolicy) {
        self.crash();
        self.run += 1;
        let directory = self
            .data
            .as_ref()
            .map(|data| DirectoryState { versions: versions(&data.signed), ..self.directory.clone() });
        let election = Box::new(LeaderElection::new(self.run, policy, directory));
        self.role = SeedRole::Candidate { election, policy, claim: None };
        self.due_ms = 0;
    }

    pub(super) fn suspend(&mut self, duration_ms: u64, stops_clock: bool, now_ms: u64) {
        if self.suspended_until_ms <= now_ms {
            self.suspended_until_ms = now_ms + duration_ms;
            self.slept_ms += if stops_clock { duration_ms } else { 0 };
        }
    }

    fn now(&self, now_ms: u64) -> Now {
        let wall = UtcTime::from_unix(EPOCH_S + i64::try_from(now_ms / 1_000).expect("a test is short"));
        Now { wall, mono_ms: now_ms - self.slept_ms }
    }

    /// The lease and the data of a leader that is awake.
    fn lead(&mut self, now_ms: u64) -> Option<(&mut SimulatedLease<R>, &mut SeedData<R>)> {
        let SeedRole::Leader(lease) = &mut self.role else { return None };
        self.due_ms = 0;
        if now_ms >= self.suspended_until_ms { self.data.as_mut().map(|data| (&mut **lease, data)) } else { None }
    }

    pub(super) fn sign(&mut self, id: u64, now_ms: u64) -> bool {
        let is_signing = self.is_signing;
        // The engine hears of a change of the status later, so the lease must refuse by itself.
        let Some((lease, data)) = self.lead(now_ms) else { return false };
        if is_signing {
            return false;
        }
        let signed = [&data.signed[..], &[id]].concat();
        lease.commit(versions(&signed), signed.clone(), SeedOutput::Announced(signed));
        self.is_signing = true;
        true
    }

    pub(super) fn change_rows(&mut self, change: impl FnOnce(&mut R), now_ms: u64) -> bool {
        let Some((lease, data)) = self.lead(now_ms) else { return false };
        change(&mut data.rows);
        lease.renew(SeedOutput::Acknowledged(data.rows.clone()));
        true
    }

    pub(super) fn confirm(&mut self, newest: &[u64], now_ms: u64) {
        if now_ms < self.suspended_until_ms || self.status() != Some(LeaseStatus::Unconfirmed) {
            return;
        }
        let now = self.now(now_ms);
        let Some((lease, data)) = self.lead(now_ms) else { return };
        if newest.len() > data.signed.len() {
            data.signed = newest.to_vec();
        }
        lease.confirm(versions(&data.signed), data.signed.clone(), now);
    }

    /// The virtual time at which the seed acts next; `None` if it is off.
    pub(super) fn next_step_ms(&self) -> Option<u64> {
        let at_ms = self.awaited.as_ref().map_or(self.due_ms + self.slept_ms, |awaited| awaited.at_ms);
        self.is_running().then_some(at_ms.max(self.suspended_until_ms))
    }

    /// Handles the response that is due, or sends the next request. Returns what the seed shows to the outside.
    pub(super) fn step(&mut self, bucket: &mut SimulatedBucket<R>, now_ms: u64) -> Vec<SeedOutput<R>> {
        let now = self.now(now_ms);
        let response = self.awaited.take().map(|awaited| awaited.response);
        let mut outputs = Vec::new();
        let request = match self.role {
            SeedRole::Off => None,
            SeedRole::Candidate { .. } => self.elect(response, now),
            SeedRole::Leader(_) => self.keep_lease(response, now, &mut outputs),
        };
        self.awaited = request.map(|request| bucket.send(request, self.link, now_ms));
        outputs
    }

    fn elect(&mut self, response: Option<BucketResponse<R>>, now: Now) -> Option<BucketRequest<R>> {
        let SeedRole::Candidate { election, policy, claim } = &mut self.role else { return None };
        let found = match response {
            None | Some(BucketResponse::Written(Ok(None))) => return Some(BucketRequest::Read),
            Some(BucketResponse::Read(Ok(found))) => found,
            Some(BucketResponse::Written(Ok(Some(etag)))) => {
                let (stamp, sent) = claim.take()?;
                let signed = self.data.as_ref()?.signed.clone();
                self.directory.position = stamp.position;
                if *policy == TakeoverPolicy::Never {
                    let heartbeat_ms = heartbeat_interval_ms(Some(self.takeover_timeout_ms));
                    self.role = SeedRole::Leader(Box::new(BucketLease::new(stamp, signed, etag, heartbeat_ms, sent)));
                } else {
                    self.start(TakeoverPolicy::Never);
                }
                return None;
            }
            Some(BucketResponse::Read(Err(_)) | BucketResponse::Written(Err(_))) => {
                let retry_ms = election.on_failure(now);
                if retry_ms.is_none() {
                    self.start(TakeoverPolicy::Never);
                }
                self.due_ms = retry_ms.unwrap_or(now.mono_ms + RESTART_DELAY_MS);
                return None;
            }
        };
        self.has_read_backup |= found.is_some();
        match election.on_read(found, now) {
            ElectionStep::ReadAt(at_ms) => self.due_ms = at_ms,
            ElectionStep::Yield(_) => self.start(TakeoverPolicy::Standby { timeout_ms: self.takeover_timeout_ms }),
            ElectionStep::NoRepository => self.crash(),
            ElectionStep::Claim(next) => {
                match next.update {
                    DirectoryUpdate::Keep => {}
                    DirectoryUpdate::SaveSet(backup) => self.data.as_mut()?.signed = backup.signed,
                    DirectoryUpdate::Restore(backup) => self.data = Some(backup),
                }
                self.directory = next.directory.clone();
                election.on_directory_saved(next.directory);
                *claim = Some((next.stamp, now));
                return Some(BucketRequest::Write {
                    stamp: next.stamp,
                    data: self.data.clone()?,
                    expected: next.expected,
                });
            }
        }
        None
    }

    fn keep_lease(
        &mut self,
        response: Option<BucketResponse<R>>,
        now: Now,
        outputs: &mut Vec<SeedOutput<R>>,
    ) -> Option<BucketRequest<R>> {
        let (SeedRole::Leader(lease), Some(data)) = (&mut self.role, &mut self.data) else { return None };
        let strip =
            |found: StoredBackup<SeedData<R>>| StoredBackup { etag: found.etag, stamp: found.stamp, contents: () };
        match response {
            Some(BucketResponse::Read(found)) => lease.on_read(found.map(|found| found.map(strip)), now),
            Some(BucketResponse::Written(written)) => lease.on_written(written, now),
            None => {}
        }
        self.directory.position = lease.position();
        for (output, result) in lease.take_results() {
            if let SeedOutput::Announced(signed) = &output {
                self.is_signing = false;
                if result.is_ok() {
                    data.signed.clone_from(signed);
                }
            }
            outputs.extend(result.ok().map(|()| output));
        }
        match lease.poll(now) {
            LeaseStep::Write { stamp, set, expected, .. } => {
                return Some(BucketRequest::Write {
                    stamp,
                    data: SeedData { signed: set, rows: data.rows.clone() },
                    expected,
                });
            }
            LeaseStep::Read => return Some(BucketRequest::Read),
            LeaseStep::WaitUntil(at_ms) => self.due_ms = at_ms,
            LeaseStep::StepDown => self.start(TakeoverPolicy::Never),
        }
        None
    }
}
