//! `updraft key`: creates, lists, exports and imports the private keys on this machine.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde::Serialize;
use updraft_api::views::Schema;
use updraft_daemon::runtime::startup::inspect;
use updraft_engine::publish::draft::is_online;
use updraft_platform::access;
use updraft_protocol::key::KeyId;
use updraft_protocol::tuf::{RoleName, TrustedMetadata};
use updraft_publisher::keys::{KeyEntry, KeysError, short_id};

use super::ceremony::KeysFlags;
use super::output::{Painter, Style, printable, shell_quote};
use super::table::{Cell, Table};
use super::{CommandError, ExitCode, GlobalArgs, Output, absolute, passphrase};

mod rotate;

use rotate::{RevokeKeyArgs, RotateArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Generate a signing key; needs no repository
    Generate(GenerateArgs),
    /// List the keys on this machine with their roles, and the keys that are elsewhere
    List(KeysFlags),
    /// Export a key to a file, as a backup or to take it offline
    Export(ExportArgs),
    /// Import a key from a file
    Import(ImportArgs),
    /// Rotate a key: replace it in its role
    Rotate(RotateArgs),
    /// Revoke a key: remove it from all roles
    Revoke(RevokeKeyArgs),
    /// Change or remove the passphrase of a key
    Passphrase(PassphraseArgs),
}

#[derive(Debug, Args)]
pub(crate) struct GenerateArgs {
    /// The name of the key: letters, digits and . _ -
    pub name: String,
    /// Encrypt the key with a passphrase
    #[arg(long)]
    pub passphrase: bool,
    #[command(flatten)]
    pub keys: KeysFlags,
}

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// The name of the key
    pub name: String,
    /// Write the key to this file, which must not exist
    #[arg(long, value_name = "FILE")]
    pub output: PathBuf,
    /// Move the key: delete the local key after the export
    #[arg(long = "move")]
    pub moves: bool,
    #[command(flatten)]
    pub keys: KeysFlags,
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// A private key file in PKCS#8 PEM form
    pub file: PathBuf,
    /// The local name of the key [default: the file name without its extension]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    #[command(flatten)]
    pub keys: KeysFlags,
}

#[derive(Debug, Args)]
pub(crate) struct PassphraseArgs {
    /// The name of the key
    pub name: String,
    /// Remove the passphrase. A running seed needs the keys of snapshot, timestamp, channels and members unencrypted
    #[arg(long)]
    pub remove: bool,
    /// Read the new passphrase from the first line of this file
    #[arg(long, value_name = "FILE", conflicts_with = "remove")]
    pub new_passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    pub keys: KeysFlags,
}

/// Output of `updraft key list --json`.
#[derive(Debug, Serialize)]
struct KeyListView {
    schema: Schema,
    directory: PathBuf,
    keys: Vec<KeyRow>,
    roles: Vec<RoleRow>,
}

#[derive(Debug, Serialize)]
struct KeyRow {
    label: String,
    key_id: Option<KeyId>,
    scheme: Option<String>,
    encrypted: bool,
    roles: Vec<RoleName>,
    problem: Option<String>,
}

#[derive(Debug, Serialize)]
struct RoleRow {
    role: RoleName,
    /// Whether a running seed signs this role automatically.
    online: bool,
    threshold: u64,
    keys: Vec<RoleKey>,
}

#[derive(Debug, Serialize)]
struct RoleKey {
    key_id: KeyId,
    /// The key's local label. `None` if the key is on another machine.
    label: Option<String>,
}

pub(crate) fn run(command: KeyCommand, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    match command {
        KeyCommand::Generate(args) => generate(&args, global, output)?,
        KeyCommand::List(flags) => list(&flags, global, output)?,
        KeyCommand::Export(args) => export(&args, global, output)?,
        KeyCommand::Import(args) => import(&args, global, output)?,
        KeyCommand::Rotate(args) => rotate::rotate(&args, global, output)?,
        KeyCommand::Revoke(args) => rotate::revoke(&args, global, output)?,
        KeyCommand::Passphrase(args) => change_passphrase(&args, global, output)?,
    }
    Ok(ExitCode::Ok)
}

fn key_row(entry: &KeyEntry, trusted: Option<&TrustedMetadata>) -> KeyRow {
    let keyid = entry.id();
    let holds = |trusted: &TrustedMetadata| {
        let roles = trusted.signed_roles().into_iter();
        let lists = |role: &RoleName| {
            let signers = trusted.signers(role);
            keyid.as_ref().is_some_and(|keyid| signers.is_some_and(|signers| signers.lists(keyid)))
        };
        roles.filter(lists).collect()
    };
    let scheme = entry.public.as_ref().map(|public| public.scheme().as_str().to_owned());
    let roles = trusted.map(holds).unwrap_or_default();
    let problem = entry.problem.clone();
    KeyRow { label: entry.label.clone(), key_id: keyid.clone(), scheme, encrypted: entry.encrypted, roles, problem }
}

fn generate(args: &GenerateArgs, global: &GlobalArgs, output: &mut Output) -> Result<(), CommandError> {
    let keys = args.keys.directory(global)?;
    let flags = &args.keys.passphrase;
    let passphrase = match flags.preset()? {
        Some(known) if args.passphrase || flags.passphrase_file.is_some() => Some(known),
        None if args.passphrase => Some(passphrase::prompt_new(&args.name, passphrase::NON_INTERACTIVE_HINT, output)?),
        _ => None,
    };
    args.keys.modify(global, || keys.generate(&args.name, passphrase.as_ref()).map(drop))?;
    print_new_key(&keys.get(&args.name)?, output)
}

/// Prints the paths and the id of a new key.
fn print_new_key(entry: &KeyEntry, output: &mut Output) -> Result<(), CommandError> {
    output.note(format_args!("private: {}", entry.path.display()));
    output.note(format_args!("public:  {}  (this one may be passed on)", entry.path.with_extension("pub").display()));
    print_key(entry, output)
}

/// Prints the label and the id of a key.
fn print_key(entry: &KeyEntry, output: &mut Output) -> Result<(), CommandError> {
    #[derive(Serialize)]
    struct KeyView {
        schema: Schema,
        #[serde(flatten)]
        key: KeyRow,
    }
    output.print(&KeyView { schema: Schema, key: key_row(entry, None) }, |KeyView { key, .. }, _| {
        format!("{}  {}\n", key.label, printable(key.key_id.as_ref().map_or("", KeyId::as_str)))
    })
}

fn list(flags: &KeysFlags, global: &GlobalArgs, output: &mut Output) -> Result<(), CommandError> {
    let keys = flags.directory(global)?;
    let listed = keys.list()?;
    let repository = inspect::read(&global.data_dir()?)?;
    let trusted = repository.as_ref().map(|repository| &repository.view.trusted);
    let label = |keyid: &KeyId| {
        let of = |entry: &&KeyEntry| entry.id().as_ref() == Some(keyid);
        listed.iter().find(of).map(|entry| entry.label.clone())
    };
    let role = |role: RoleName| {
        let signers = trusted?.signers(&role)?;
        let key = |keyid: &KeyId| RoleKey { key_id: keyid.clone(), label: label(keyid) };
        let keys = signers.keys.iter().map(|(keyid, _)| key(keyid)).collect();
        Some(RoleRow { online: is_online(&role), threshold: signers.threshold, keys, role })
    };
    let roles = trusted.map(TrustedMetadata::signed_roles).unwrap_or_default();
    let rows = listed.iter().map(|entry| key_row(entry, trusted)).collect();
    let roles = roles.into_iter().filter_map(role).collect();
    let view = KeyListView { schema: Schema, directory: keys.directory().to_owned(), keys: rows, roles };
    output.print(&view, render)
}

fn render(view: &KeyListView, painter: Painter) -> String {
    let mut table = Table::new(&["KEY", "KEY ID", "SCHEME", "PASSPHRASE", "ROLES", "PROBLEM"]);
    for row in &view.keys {
        let roles: Vec<&str> = row.roles.iter().map(RoleName::as_str).collect();
        table.row(vec![
            Cell::new(&row.label),
            Cell::new(row.key_id.as_ref().map(short_id).unwrap_or_default()),
            Cell::new(row.scheme.as_deref().unwrap_or_default()),
            Cell::new(if row.encrypted { "yes" } else { "no" }),
            Cell::new(roles.join(",")),
            Cell::new(row.problem.as_deref().unwrap_or_default()).styled(Style::Bad),
        ]);
    }
    let mut text = table.render(painter);
    if view.roles.is_empty() {
        return text;
    }
    let mut table = Table::new(&["ROLE", "SIGNED BY", "NEEDS", "KEYS HERE", "KEYS ELSEWHERE"]);
    for row in &view.roles {
        let (here, elsewhere): (Vec<&RoleKey>, Vec<&RoleKey>) = row.keys.iter().partition(|key| key.label.is_some());
        let labels: Vec<&str> = here.iter().filter_map(|key| key.label.as_deref()).collect();
        let ids: Vec<String> = elsewhere.iter().map(|key| short_id(&key.key_id)).collect();
        let signer = Cell::new(if row.online { "the seed" } else { "people" });
        let threshold = Cell::new(format!("{} of {}", row.threshold, row.keys.len()));
        let labels = Cell::new(labels.join(","));
        table.row(vec![Cell::new(row.role.as_str()), signer, threshold, labels, Cell::new(ids.join(","))]);
    }
    text.push('\n');
    text.push_str(&table.render(painter));
    text
}

/// Roles that a running seed signs with this key.
fn online_roles(entry: &KeyEntry, data_dir: &Path) -> Vec<String> {
    let Ok(Some(repository)) = inspect::read(data_dir) else { return Vec::new() };
    let roles = key_row(entry, Some(&repository.view.trusted)).roles;
    roles.iter().filter(|role| is_online(role)).map(ToString::to_string).collect()
}

fn export(args: &ExportArgs, global: &GlobalArgs, output: &mut Output) -> Result<(), CommandError> {
    let keys = args.keys.directory(global)?;
    let entry = keys.get(&args.name)?;
    if keys.contains(&absolute(&args.output)?) {
        return Err(CommandError::usage("the file would be in the directory of keys itself")
            .with_hint("name a path on another medium or machine"));
    }
    entry.export(&args.output)?;
    let path = args.output.display();
    if !args.moves {
        output.note(format_args!("it is copied to {path}, and still here"));
        return print_key(&entry, output);
    }
    keys.remove(&entry)?;
    output.note(format_args!("it is in {path} and no longer here"));
    let roles = online_roles(&entry, &global.data_dir()?);
    if !roles.is_empty() {
        output.warn(&format!(
            "the seed signs {} with this key: without it the repository goes stale within days; bring it back with `updraft key import {}`",
            roles.join(" and "),
            shell_quote(&args.output)
        ));
    }
    print_key(&entry, output)
}

fn import(args: &ImportArgs, global: &GlobalArgs, output: &mut Output) -> Result<(), CommandError> {
    let keys = args.keys.open(global, output)?;
    let stem = args.file.file_stem().and_then(|stem| stem.to_str());
    let name = args.name.as_deref().or(stem).ok_or_else(|| CommandError::usage("name the key with --name"))?;
    let file = access::open_named(&args.file).map_err(|source| KeysError::Io { path: args.file.clone(), source })?;
    let entry = args.keys.modify(global, || keys.import(file, &args.file, name))?;
    output.note(format_args!("{} is still there; remove it where it should not be", args.file.display()));
    print_new_key(&entry, output)
}

/// Changes the passphrase of a key.
fn change_passphrase(args: &PassphraseArgs, global: &GlobalArgs, output: &mut Output) -> Result<(), CommandError> {
    let keys = args.keys.open(global, output)?;
    let entry = keys.get(&args.name)?;
    let key = keys.open(&entry)?;
    let new = match &args.new_passphrase_file {
        _ if args.remove => None,
        Some(file) => Some(passphrase::from_file(file)?),
        None => Some(passphrase::prompt_new(&entry.label, "--new-passphrase-file FILE", output)?),
    };
    args.keys.modify(global, || keys.replace(&entry.label, &key, new.as_ref()))?;
    let note = if new.is_some() { "it opens with the new passphrase alone" } else { "it needs no passphrase any more" };
    output.note(note);
    print_key(&keys.get(&args.name)?, output)
}
