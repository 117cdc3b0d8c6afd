//! `updraft root` and `updraft targets`: signing ceremonies that change keys and products.
//!
//! A change is passed as a file from one key holder to the next. Both commands behave alike; their names only show
//! which keys a change concerns.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde::Serialize;
use updraft_api::messages::ApiRequest;
use updraft_api::results::{AppliedRole, ApplyView};
use updraft_api::views::Schema;
use updraft_daemon::runtime::publishing::ceremony as runtime;
use updraft_daemon::runtime::startup::inspect;
use updraft_daemon::runtime::startup::open::wall_clock;
use updraft_platform::access;
use updraft_platform::atomic;
use updraft_platform::file::set_mode;
use updraft_protocol::key::PublicKey;
use updraft_protocol::tuf::{Ceremony, CeremonyChange, CeremonyError, Quorum, RoleName};
use updraft_publisher::ceremony::{self, ChangeError, TrustChange};
use updraft_publisher::keys::{self, KeyStore, KeysError};

use super::output::{Painter, Style, printable, shell_quote};
use super::passphrase::PassphraseFlags;
use super::signer::SignerFlags;
use super::{CommandError, ExitCode, GlobalArgs, Output, absolute, api};

mod draft;

use draft::DraftArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum CeremonyCommand {
    /// Propose a change of keys, products or security floors, or a new expiry, as a ceremony file
    Draft(DraftArgs),
    /// Show what a ceremony file changes, and which signatures are still missing
    Show {
        /// The ceremony file, or several copies of it: their signatures are merged
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
    },
    /// Sign a ceremony file with the keys on this machine; works air-gapped and without a repository
    Sign(SignArgs),
    /// Apply a signed ceremony file (at the seed, running or not)
    Apply {
        /// The ceremony file, or several copies of it: their signatures are merged
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
    },
}

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct KeysFlags {
    /// The key directory [default: `keys` in the data directory]
    #[arg(long, value_name = "DIR")]
    pub keys: Option<PathBuf>,
    /// Source of the passphrase for encrypted keys.
    #[command(flatten)]
    pub passphrase: PassphraseFlags,
}

impl KeysFlags {
    pub(crate) fn directory(&self, global: &GlobalArgs) -> Result<KeyStore, CommandError> {
        match &self.keys {
            Some(directory) => Ok(KeyStore::at(absolute(directory)?)),
            None => Ok(KeyStore::new(&global.data_dir()?)),
        }
    }

    /// Runs `change`, which modifies the key directory, with the rights of the directory's owner.
    pub(crate) fn modify<T: Send>(
        &self,
        global: &GlobalArgs,
        change: impl FnOnce() -> Result<T, KeysError> + Send,
    ) -> Result<T, CommandError> {
        let directory = self.keys.clone().map_or_else(|| global.data_dir(), Ok)?;
        Ok(access::as_owner(&directory, change)?)
    }

    /// Opens the key directory with a source of passphrases.
    pub(crate) fn open(&self, global: &GlobalArgs, output: &Output) -> Result<KeyStore, CommandError> {
        Ok(self.directory(global)?.with_passphrases(self.passphrase.provider(output)?))
    }
}

/// Flags for signing and storing a proposed change.
#[derive(Debug, Clone, Args)]
pub(crate) struct ChangeFlags {
    /// Write the ceremony file here; it must not exist [default: ROLE-VERSION.ceremony.json]
    #[arg(long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Days until the new metadata expires
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..=3650))]
    pub expires_days: Option<i64>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub keys: KeysFlags,
    #[command(flatten)]
    pub signer: SignerFlags,
}

#[derive(Debug, Args)]
pub(crate) struct SignArgs {
    /// The ceremony file, or several copies of it: their signatures are merged
    #[arg(value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    /// Write the signed file here [default: over the first file]
    #[arg(long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub keys: KeysFlags,
    #[command(flatten)]
    pub signer: SignerFlags,
}

/// Output of `updraft root show` and `updraft targets show`.
#[derive(Debug, Serialize)]
struct CeremonyView {
    schema: Schema,
    /// The repository's id; `None` if the ceremony file holds only the end of a very long root chain.
    repository: Option<String>,
    root_version: u64,
    digest: String,
    roles: Vec<AppliedRole>,
    changes: Vec<CeremonyChange>,
    signatures: Vec<Quorum>,
    complete: bool,
}

fn view(ceremony: &Ceremony) -> CeremonyView {
    CeremonyView {
        schema: Schema,
        repository: ceremony.repository().map(|repository| repository.to_string()),
        root_version: ceremony.base_root().version,
        digest: ceremony.digest().to_string(),
        roles: ceremony.roles().into_iter().map(|(role, version)| AppliedRole { role, version }).collect(),
        changes: ceremony.changes(),
        signatures: ceremony.quorums(),
        complete: ceremony.finish().is_ok(),
    }
}

fn render(view: &CeremonyView, painter: Painter) -> String {
    let mut text = String::new();
    let repository =
        view.repository.as_deref().unwrap_or("unknown: compare the digest with the person who drafted this");
    let _ = writeln!(text, "repository  {repository}");
    let _ = writeln!(text, "builds on   root {}", view.root_version);
    let _ = writeln!(text, "digest      {}", view.digest);
    let _ = writeln!(text, "\n{}", painter.paint(Style::Bold, "changes"));
    for change in &view.changes {
        let _ = writeln!(text, "  {}", printable(&change.to_string()));
    }
    let _ = writeln!(text, "\n{}", painter.paint(Style::Bold, "signatures so far"));
    for row in &view.signatures {
        let role = printable(&row.role.to_string());
        let by = printable(&row.by.to_string());
        let count = format!("{} of {} as {by} {} asks", row.signed.len(), row.threshold, row.by_version);
        let style = if row.reached { Style::Good } else { Style::Warn };
        let _ = writeln!(text, "  {role}: {}", painter.paint(style, &count));
        for keyid in &row.signed {
            let _ = writeln!(text, "    signed      {}", printable(keyid.as_str()));
        }
        for keyid in &row.missing {
            let _ = writeln!(text, "    missing     {}", printable(keyid.as_str()));
        }
    }
    text
}

impl From<KeysError> for CommandError {
    fn from(error: KeysError) -> Self {
        match error {
            KeysError::Label(_) => Self::usage(error.to_string()),
            _ => Self::error(error.to_string()),
        }
    }
}

impl From<CeremonyError> for CommandError {
    fn from(error: CeremonyError) -> Self {
        let code = match error {
            CeremonyError::Nothing => ExitCode::NothingToDo,
            CeremonyError::Base(_) | CeremonyError::BadSignature { .. } | CeremonyError::Verify(_) => {
                ExitCode::VerificationFailed
            }
            _ => ExitCode::Error,
        };
        let failed = Self::new(code, error.to_string());
        if matches!(error, CeremonyError::LockedOut { .. }) {
            return failed.with_hint("replace the key instead: updraft key rotate ROLE --new NAME.pub --remove KEYID");
        }
        failed
    }
}

impl From<ChangeError> for CommandError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Ceremony(error) => error.into(),
            ChangeError::AmbiguousKey { .. } | ChangeError::NoSuchKey { .. } | ChangeError::NoSuchRole(_) => {
                Self::usage(error.to_string()).with_hint("updraft key list shows the roles and their keys")
            }
            ChangeError::OnlineRole(_) | ChangeError::AlreadyApplied => {
                Self::new(ExitCode::NothingToDo, error.to_string())
            }
            _ => Self::error(error.to_string()),
        }
    }
}

/// Resolves an argument to a public key: a file, or the label of a local key.
pub(crate) fn public_key(text: &str, keys: &KeyStore) -> Result<PublicKey, CommandError> {
    let path = Path::new(text);
    if path.exists() && !path.is_dir() {
        return Ok(keys::read_public(path)?);
    }
    match keys.get(text) {
        Ok(entry) => entry.public.clone().ok_or_else(|| {
            CommandError::error(entry.problem.unwrap_or_else(|| format!("the public half of {text} is not known")))
        }),
        Err(KeysError::Unknown { .. } | KeysError::Label(_)) => Err(CommandError::usage(format!(
            "'{}' is neither a public key file nor a key that is here",
            printable(text)
        ))
        .with_hint("make one: updraft key generate NAME; its public half is NAME.pub")),
        Err(error) => Err(error.into()),
    }
}

/// Runs a ceremony command. `draft --renew` renews `default_role` unless `--role` is given.
pub(crate) fn run(
    command: CeremonyCommand,
    default_role: RoleName,
    global: &GlobalArgs,
    output: &mut Output,
) -> Result<ExitCode, CommandError> {
    match command {
        CeremonyCommand::Draft(args) => {
            let change = args.change(default_role, &args.flags.keys.directory(global)?)?;
            propose(change, args.apply, &args.flags, global, output)?;
        }
        CeremonyCommand::Show { files } => output.print(&view(&read_merged(&files)?), render)?,
        CeremonyCommand::Sign(args) => sign(&args, global, output)?,
        CeremonyCommand::Apply { files } => apply(&read_merged(&files)?, global, output)?,
    }
    Ok(ExitCode::Ok)
}

/// Reads one or more copies of a ceremony file and merges their signatures.
fn read_merged(files: &[PathBuf]) -> Result<Ceremony, CommandError> {
    let mut ceremony = runtime::read(&files[0])?;
    for file in &files[1..] {
        ceremony.merge(&runtime::read(file)?)?;
    }
    Ok(ceremony)
}

/// Asks for confirmation, then signs the ceremony with the signer programs and all authorised keys on this machine.
/// Returns false if there is no such key.
fn sign_locally(
    ceremony: &mut Ceremony,
    keys: &KeyStore,
    programs: &SignerFlags,
    yes: bool,
    output: &mut Output,
) -> Result<bool, CommandError> {
    if !yes && output.can_prompt() {
        let text = render(&view(ceremony), Painter::new(output.colors_stderr()));
        output.note_lines(text.trim_end());
    }
    if !output.confirm(yes, "Sign this with the keys here?")? {
        return Err(CommandError::error("nothing was signed"));
    }
    let authorised = ceremony.authorised();
    let mut signing = programs.open()?;
    let mut ids = programs.signers.iter().zip(signing.iter().map(|signer| signer.public().id()));
    if let Some((program, keyid)) = ids.find(|(_, keyid)| !authorised.lists(keyid)) {
        let text = format!("the key {} of the signer {} may not sign this", keys::short_id(&keyid), program.display());
        return Err(CommandError::error(text).with_hint("`updraft key list` at the seed shows the keys of each role"));
    }
    signing.extend(keys::share(keys.open_all(&authorised)?));
    ceremony.sign(&signing.iter().map(|signer| &**signer).collect::<Vec<_>>())?;
    Ok(!signing.is_empty())
}

fn sign(args: &SignArgs, global: &GlobalArgs, output: &mut Output) -> Result<(), CommandError> {
    let mut ceremony = read_merged(&args.files)?;
    let keys = args.keys.open(global, output)?;
    if !sign_locally(&mut ceremony, &keys, &args.signer, args.yes, output)? {
        let command = runtime::command_for(&ceremony);
        return Err(CommandError::error(format!("no key in {} may sign this", keys.directory().display())).with_hint(
            format!("name the key with --keys DIR or --signer PROGRAM; {command} show FILE lists who may sign"),
        ));
    }
    let to = args.output.as_deref().unwrap_or(&args.files[0]);
    write(&ceremony, to, output)
}

/// Writes a ceremony to a file, shows it, and prints the next step.
fn write(ceremony: &Ceremony, file: &Path, output: &mut Output) -> Result<(), CommandError> {
    atomic::write(file, &ceremony.encode(), 0o644).map_err(|error| CommandError::cannot_write(file, &error))?;
    output.print(&view(ceremony), render)?;
    let command = runtime::command_for(ceremony);
    let file = shell_quote(file);
    match ceremony.finish() {
        Ok(_) => output.note(format_args!("all signatures are there; at the seed: {command} apply {file}")),
        Err(error) => {
            output.note(error);
            output.note(format_args!(
                "nothing is applied yet; pass {file} to the holders of those keys: {command} sign {file}"
            ));
        }
    }
    Ok(())
}

/// Applies a ceremony. A running node gets a copy in its own directory, because the original may be a pipe or
/// unreadable for the node.
fn apply(ceremony: &Ceremony, global: &GlobalArgs, output: &mut Output) -> Result<(), CommandError> {
    let data_dir = &global.data_dir()?;
    inspect::repository(data_dir)?;
    let failed = |error| CommandError::cannot_write(data_dir, &error);
    let copy = tempfile::NamedTempFile::new_in(data_dir).map_err(failed)?;
    std::fs::write(copy.path(), ceremony.encode()).map_err(failed)?;
    // The file is not secret, and the node may run as another user.
    set_mode(copy.as_file(), 0o644).map_err(failed)?;
    let request = ApiRequest::Apply { path: copy.path().to_owned() };
    let response = api::call_or_start::<ApplyView>(data_dir, request, Vec::new(), output)?;
    output.print(&response.view, render_applied)?;
    response.note_if_offline(output);
    Ok(())
}

fn render_applied(view: &ApplyView, _painter: Painter) -> String {
    let roles: Vec<String> = view.roles.iter().map(|role| format!("{} {}", role.role, role.version)).collect();
    format!("applied: {} (head {})\n", roles.join(", "), view.timestamp_version)
}

/// Drafts a ceremony for `change`. With `sign_now`, signs the draft with the local keys, and applies the change if
/// these signatures meet the thresholds. If the change is not applied, writes a ceremony file for the key holders to
/// sign.
pub(crate) fn propose(
    change: TrustChange,
    sign_now: bool,
    flags: &ChangeFlags,
    global: &GlobalArgs,
    output: &mut Output,
) -> Result<(), CommandError> {
    let repository = inspect::repository(&global.data_dir()?)?;
    let change = TrustChange { expires_days: flags.expires_days, ..change };
    let mut ceremony = ceremony::draft(&repository.view.trusted, repository.roots, &change, wall_clock())?;
    if sign_now {
        sign_locally(&mut ceremony, &flags.keys.open(global, output)?, &flags.signer, flags.yes, output)?;
        if ceremony.finish().is_ok() {
            return apply(&ceremony, global, output);
        }
    }
    let default = || {
        let (role, version) = ceremony.roles().into_iter().next().unwrap_or((RoleName::root(), 0));
        PathBuf::from(format!("{}-{version}.ceremony.json", role.file_stem()))
    };
    let file = flags.output.clone().unwrap_or_else(default);
    if file.exists() {
        return Err(CommandError::usage(format!("{} exists", file.display())).with_hint("choose another --output"));
    }
    write(&ceremony, &file, output)
}
