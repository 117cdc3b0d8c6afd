//! The Update Framework (specification 1.0.34): signed metadata, and the client workflow over it.
//!
//! Bytes become typed metadata only by passing the signature check ([`Verified`]). [`TrustedMetadata`] implements the
//! client workflow (TUF 5) without I/O. Building and signing new metadata starts from the plain structs and ends in
//! [`sign_role`].

mod ceremony;
mod custom;
mod delegation;
mod envelope;
mod error;
mod head_form;
mod lookup;
mod next;
mod part;
mod role;
mod sign;
mod signed_part;
mod signers;
mod threshold;
mod trusted;
mod verified;

#[cfg(test)]
pub(crate) mod fixture;

pub use ceremony::{Ceremony, CeremonyChange, CeremonyEdits, CeremonyError, FinishedCeremony, Quorum};
pub use custom::CustomJson;
pub use delegation::{DelegatedRole, Delegations};
pub use error::TufError;
pub(crate) use head_form::HeadFormError;
pub use lookup::{Freshness, RoleRequest, TargetResolution};
pub use part::{FileMeta, Hashes, InvalidRoleName, KeyTable, RoleKeys, RoleName, TargetInfo};
pub use role::{Root, RootRoles, Snapshot, Targets, Timestamp, TopRole};
pub use sign::{cosign, sign_role, try_sign_role};
pub use signed_part::Role;
pub use signers::RoleSigners;
pub use trusted::{ExpiryCheck, MetadataChange, TrustedMetadata, repository_id};
pub use verified::Verified;
