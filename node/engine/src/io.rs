//! The inputs and effects that pass between the engine and the shells, as plain data, and small shared utilities.
//!
//! This module depends on no feature. Types that two features share live here or in the protocol crate.

mod activation;
pub mod addresses;
mod command;
mod device;
mod effect;
mod event;
pub mod eviction;
mod input;
mod install;
mod journal;
mod network;
mod node_record;
mod patch_step;
mod progress;
mod push;
mod refusal;
mod register;
#[cfg(test)]
pub(crate) mod samples;
pub mod scope;
mod settings;
pub mod token_bucket;
mod turn;
mod wall_timer;
pub(crate) mod window;
mod zone;

pub use self::activation::{
    Activation, ActivationSettings, DEFAULT_MAX_ATTEMPTS, HealthPolicy, HealthProbe, PreInstallHook, ReleaseStep,
    StartMethod, StepSettings,
};
pub use self::command::{OperatorCommand, RollbackOptions};
pub use self::device::{DeviceInput, DeviceKey, DeviceRecord, DeviceReport};
pub use self::effect::{
    Effect, LearnedFacts, MembershipRecord, PeerBan, RevokedMachineRecord, SaveItem, SecurityFloor, StoreEffect,
};
pub use self::event::{Actor, EventKind, HistoryRow, NodeEvent};
pub use self::input::{Input, LeaseStatus, Now, SavedState};
pub use self::install::{
    CheckRequest, CheckResult, DiskState, FailureCause, HoldChange, HookContext, HookDeferral, InstallEffect,
    InstallResponse, ProgramFault, StepFailure, TreeDamage, TreeInspection,
};
pub use self::journal::{AttemptOutcome, InstallDirection, InstallState, InstalledRelease, JournalEntry};
pub(crate) use self::network::MetaResult;
pub use self::network::{BlockOutcome, DiscoverySource, SwarmEffect, SwarmInput};
pub use self::node_record::NodeRecord;
pub use self::patch_step::PatchStep;
pub use self::progress::RolloutProgress;
pub use self::push::{PushEffect, PushInput, PushedRole, SignOutcome};
pub use self::refusal::CommandRefusal;
pub use self::register::{MachineChange, TicketChange, TicketRecord, TicketState, WaitingMachine};
pub use self::settings::{BandwidthLimits, LiveSettings, MaintenanceSchedule, RateCaps};
pub use self::turn::TurnRecord;
pub(crate) use self::wall_timer::WallTimer;
pub use self::window::{InvalidDays, InvalidTimeOfDay, InvalidWindow, TimeOfDay, TimeWindow, Weekdays};
pub use self::zone::{InvalidOffset, ZoneOffsets};
