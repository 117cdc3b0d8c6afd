//! `updraft key rotate` and `revoke`: drafts the metadata change, and signs it with the local keys.

use clap::Args;
use updraft_daemon::runtime::startup::inspect;
use updraft_protocol::tuf::{RoleName, TopRole, TrustedMetadata};
use updraft_publisher::ceremony::{ChangeError, revocation, rotation};
use updraft_publisher::keys::{KeyStore, KeysError};

use super::super::ceremony::{self, ChangeFlags, public_key};
use super::super::{CommandError, GlobalArgs, Output};

#[derive(Debug, Args)]
pub(crate) struct RotateArgs {
    /// The role: root, targets, snapshot, timestamp, channels, members, or releases-PRODUCT
    pub role: RoleName,
    /// The new key: a public key file, or the name of a key on this machine [default: a newly generated key]
    #[arg(long, value_name = "PUBFILE|LABEL")]
    pub new: Option<String>,
    /// The id of the old key, or a prefix of it; repeatable [default: the role's only key]
    #[arg(long = "remove", value_name = "KEYID")]
    pub remove: Vec<String>,
    #[command(flatten)]
    pub change: ChangeFlags,
}

#[derive(Debug, Args)]
pub(crate) struct RevokeKeyArgs {
    /// The id of the key, or a prefix of it
    #[arg(value_name = "KEYID")]
    pub key: String,
    #[command(flatten)]
    pub change: ChangeFlags,
}

pub(super) fn rotate(args: &RotateArgs, global: &GlobalArgs, output: &mut Output) -> Result<(), CommandError> {
    let repository = inspect::repository(&global.data_dir()?)?;
    let trusted = &repository.view.trusted;
    let keys = args.change.keys.directory(global)?;
    // Check the role before generating a key for it.
    if trusted.signers(&args.role).is_none() {
        return Err(ChangeError::NoSuchRole(args.role.clone()).into());
    }
    let new = match &args.new {
        Some(new) => public_key(new, &keys)?,
        None => public_key(&generate_key(args, trusted, &keys, global, output)?, &keys)?,
    };
    let change = rotation(trusted, &args.role, new, &args.remove)?;
    ceremony::propose(change, true, &args.change, global, output)?;
    if args.role == RoleName::members() {
        output.note("the machines in `updraft fleet` stay; others, such as those that joined after the backup of a restored seed, wait for `updraft fleet admit`");
    }
    Ok(())
}

/// Generates the next key of a role and returns its label. The label includes the version of the metadata that will
/// list the key, so that an interrupted rotation resumes with the same key.
fn generate_key(
    args: &RotateArgs,
    trusted: &TrustedMetadata,
    keys: &KeyStore,
    global: &GlobalArgs,
    output: &mut Output,
) -> Result<String, CommandError> {
    let role = &args.role;
    let version = match TopRole::of(role) {
        Some(_) => trusted.root().version,
        None => trusted.role(&RoleName::targets()).map_or(0, |targets| targets.version),
    };
    let label = format!("{role}-{}", version + 1);
    if let Err(KeysError::Unknown { .. }) = keys.get(&label) {
        args.change.keys.modify(global, || keys.generate(&label, None).map(drop))?;
        output.note(format_args!("the new key is {}", keys.path(&label).display()));
    }
    Ok(label)
}

pub(super) fn revoke(args: &RevokeKeyArgs, global: &GlobalArgs, output: &mut Output) -> Result<(), CommandError> {
    let repository = inspect::repository(&global.data_dir()?)?;
    let change = revocation(&repository.view.trusted, &args.key)?;
    ceremony::propose(change, true, &args.change, global, output)
}
