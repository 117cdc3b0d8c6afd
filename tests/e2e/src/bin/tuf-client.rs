//! A plain TUF client on top of the nodes' verifier. The TUF conformance suite runs it and defines its arguments.
//!
//! The client only moves bytes: from a server to [`TrustedMetadata`], and from there to files. It must never decide
//! what is valid, or the suite would test code that no node runs.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use updraft_protocol::limits::{MAX_ROOT_BYTES, MAX_TIMESTAMP_BYTES};
use updraft_protocol::tuf::{ExpiryCheck, MetadataChange, RoleName, RoleRequest, TargetResolution, TrustedMetadata};
use updraft_tests::{http, now};

type ClientResult<T> = Result<T, Box<dyn Error>>;

/// Downloads a file, if the server has it.
fn fetch(url: &str, limit: u64) -> ClientResult<Option<Vec<u8>>> {
    let (address, path) = url.trim_start_matches("http://").split_once('/').ok_or("no URL")?;
    let mut quoted = String::new();
    for byte in path.bytes() {
        match byte {
            b'!'..=b'~' if !b"?#\"<>\\^`{|}".contains(&byte) => quoted.push(char::from(byte)),
            _ => write!(quoted, "%{byte:02X}")?,
        }
    }
    let answer = http::send(address, "GET", &format!("/{quoted}"), &[], "")?;
    match answer.status {
        200 if answer.body.len() as u64 <= limit => Ok(Some(answer.body)),
        403 | 404 => Ok(None),
        status => Err(format!("{path}: {status}, {} bytes", answer.body.len()).into()),
    }
}

struct TufClient {
    metadata: PathBuf,
    url: String,
    trusted: TrustedMetadata,
    expiry: ExpiryCheck,
}

impl TufClient {
    /// Starts from the metadata on disk, which protects against rollback attacks however old it is.
    fn open(metadata: PathBuf, url: String) -> ClientResult<Self> {
        let trusted = TrustedMetadata::from_trusted_root(&fs::read(metadata.join("root.json"))?)?;
        let mut client = Self { metadata, url, trusted, expiry: ExpiryCheck::Enforce(now()) };
        if let Ok(bytes) = fs::read(client.path_of(&RoleName::timestamp())) {
            let _ = client.trusted.update_timestamp(&bytes, ExpiryCheck::Deferred);
        }
        client.load_snapshot();
        Ok(client)
    }

    fn load_snapshot(&mut self) {
        if let Ok(bytes) = fs::read(self.path_of(&RoleName::snapshot())) {
            let _ = self.trusted.update_snapshot(&bytes, ExpiryCheck::Deferred);
        }
    }

    fn path_of(&self, role: &RoleName) -> PathBuf {
        self.metadata.join(format!("{}.json", role.file_stem()))
    }

    fn fetch(&self, request: &RoleRequest) -> ClientResult<Vec<u8>> {
        let version =
            if self.trusted.root().consistent_snapshot { format!("{}.", request.version) } else { String::new() };
        let url = format!("{}{version}{}.json", self.url, request.role.file_stem());
        fetch(&url, request.max_length)?.ok_or_else(|| format!("{url} is missing").into())
    }

    /// Brings the top-level metadata up to date (TUF 5.3 to 5.6).
    fn refresh(&mut self) -> ClientResult<()> {
        while let Some(bytes) =
            fetch(&format!("{}{}.root.json", self.url, self.trusted.root().version + 1), MAX_ROOT_BYTES)?
        {
            self.trusted.update_root(&bytes)?;
            for (role, is_gone) in [
                (RoleName::timestamp(), self.trusted.timestamp().is_none()),
                (RoleName::snapshot(), self.trusted.snapshot().is_none()),
            ] {
                if is_gone && self.path_of(&role).exists() {
                    fs::remove_file(self.path_of(&role))?;
                }
            }
            fs::write(self.path_of(&RoleName::root()), bytes)?;
        }
        self.trusted.check_root(self.expiry)?;
        let bytes = fetch(&format!("{}timestamp.json", self.url), MAX_TIMESTAMP_BYTES)?.ok_or("no timestamp")?;
        if self.trusted.update_timestamp(&bytes, self.expiry)? == MetadataChange::New {
            fs::write(self.path_of(&RoleName::timestamp()), bytes)?;
        }
        if self.trusted.snapshot().is_none() {
            // There was no timestamp to check it by at the start.
            self.load_snapshot();
        }
        if let Some(request) = self.trusted.missing_snapshot() {
            let bytes = self.fetch(&request)?;
            let _ = self.trusted.update_snapshot(&bytes, self.expiry)?;
            fs::write(self.path_of(&request.role), bytes)?;
        }
        let targets = self.trusted.missing_roles().into_iter().find(|request| request.role == RoleName::targets());
        if let Some(request) = targets {
            self.load_role(&request)?;
        }
        self.trusted.role(&RoleName::targets()).map(drop).ok_or_else(|| "the snapshot lists no targets".into())
    }

    /// Takes the file on disk if it is the one that is needed, else that of the server.
    fn load_role(&mut self, request: &RoleRequest) -> ClientResult<()> {
        let place = self.path_of(&request.role);
        if fs::read(&place).is_ok_and(|bytes| self.trusted.update_targets(&request.role, &bytes, self.expiry).is_ok()) {
            return Ok(());
        }
        let bytes = self.fetch(request)?;
        let _ = self.trusted.update_targets(&request.role, &bytes, self.expiry)?;
        Ok(fs::write(place, bytes)?)
    }

    /// Gets a target, unless it is in the directory already (TUF 5.7).
    fn download(&mut self, path: &str, url: &str, directory: &str) -> ClientResult<()> {
        let target = loop {
            match self.trusted.resolve(path) {
                TargetResolution::Found { target, .. } => break target,
                TargetResolution::NotFound => return Err(format!("there is no target {path}").into()),
                TargetResolution::Needs(request) => self.load_role(&request)?,
            }
        };
        let place = PathBuf::from(directory).join(path.replace('/', "%2F"));
        if fs::read(&place).is_ok_and(|bytes| target.matches(&bytes)) {
            return Ok(());
        }
        let hash = ["sha256", "sha512"].into_iter().find_map(|wanted| {
            target.hashes.iter().find(|(algorithm, _)| *algorithm == wanted).map(|(_, hash)| hash.to_owned())
        });
        let (parent, name) = path.rsplit_once('/').map_or(("", path), |(parent, name)| (parent, name));
        let remote = match hash {
            Some(hash) if self.trusted.root().consistent_snapshot => {
                format!("{parent}{}{hash}.{name}", if parent.is_empty() { "" } else { "/" })
            }
            _ => path.to_owned(),
        };
        let bytes = fetch(&format!("{url}{remote}"), target.length)?.ok_or_else(|| format!("{remote} is missing"))?;
        if !target.matches(&bytes) {
            return Err(format!("{remote} is not what is signed").into());
        }
        Ok(fs::write(place, bytes)?)
    }
}

fn run() -> ClientResult<()> {
    let mut arguments = std::env::args().skip(1);
    let mut options: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let command = loop {
        match arguments.next().ok_or("no command")? {
            option if option.starts_with("--") => {
                options.entry(option).or_default().push(arguments.next().ok_or("an option without a value")?);
            }
            command => break command,
        }
    };
    let value = |name: &str| options.get(name).and_then(|values| values.first()).ok_or(format!("{name} is missing"));
    let url = |name: &str| value(name).map(|url| format!("{}/", url.trim_end_matches('/')));
    let metadata = PathBuf::from(value("--metadata-dir")?);
    if command == "init" {
        let root = fs::read(arguments.next().ok_or("no root")?)?;
        TrustedMetadata::from_trusted_root(&root)?;
        return Ok(fs::write(metadata.join("root.json"), root)?);
    }
    let mut client = TufClient::open(metadata, url("--metadata-url")?)?;
    client.refresh()?;
    for path in options.get("--target-name").into_iter().flatten() {
        client.download(path, &url("--target-base-url")?, value("--target-dir")?)?;
    }
    Ok(())
}

/// Exits with 0 or 1, as the suite expects. A panic is a bug, and must not pass for a refusal.
#[expect(clippy::print_stderr, reason = "the suite shows it when a test fails")]
fn main() -> ExitCode {
    run().inspect_err(|error| eprintln!("{error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}
