//! Passphrases: from a file, from the environment, or from a prompt without echo.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use clap::Args;
use updraft_platform::lock::lock;
use updraft_platform::terminal::HiddenInput;
use updraft_protocol::key_file::{MAX_PASSPHRASE_BYTES, Passphrase};
use updraft_publisher::keys::PassphraseProvider;
use zeroize::Zeroizing;

use super::{CommandError, Output};

/// The environment variable that holds a passphrase.
const PASSPHRASE_VARIABLE: &str = "UPDRAFT_PASSPHRASE";

/// Text for error hints that names the ways to supply a passphrase without a terminal.
pub(crate) const NON_INTERACTIVE_HINT: &str = "--passphrase-file FILE or UPDRAFT_PASSPHRASE";

#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct PassphraseFlags {
    /// A file with the passphrase of encrypted keys in its first line [default: `UPDRAFT_PASSPHRASE`, or a prompt]
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

/// The first line of `reader`, without its line feed.
fn first_line(mut reader: impl io::Read) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut line = Zeroizing::new(Vec::with_capacity(MAX_PASSPHRASE_BYTES + 2));
    let mut byte = Zeroizing::new([0]);
    while line.len() <= MAX_PASSPHRASE_BYTES && reader.read(byte.as_mut())? == 1 && byte[0] != b'\n' {
        line.push(byte[0]);
    }
    if line.last() == Some(&b'\r') {
        line.pop();
    }
    Ok(line)
}

fn parse(line: &[u8]) -> Result<Passphrase, String> {
    let text = std::str::from_utf8(line).map_err(|_| "a passphrase is text in UTF-8".to_owned())?;
    Passphrase::new(Zeroizing::new(text.to_owned())).map_err(|error| error.to_string())
}

/// Reads a passphrase from the first line of a file.
pub(crate) fn from_file(path: &Path) -> Result<Passphrase, CommandError> {
    let failed = |reason: String| CommandError::usage(format!("no passphrase in {}: {reason}", path.display()));
    let line = File::open(path).and_then(first_line).map_err(|error| failed(error.to_string()))?;
    parse(&line).map_err(failed)
}

fn prompt(text: &str) -> Result<Passphrase, String> {
    let failed = |error: io::Error| format!("the passphrase cannot be read: {error}");
    let mut stderr = io::stderr();
    write!(stderr, "{text}: ").and_then(|()| stderr.flush()).map_err(failed)?;
    let line = HiddenInput::begin().and_then(first_line).map_err(failed)?;
    parse(&line)
}

/// Supplies a preset passphrase, or prompts for one.
#[derive(Debug)]
struct PassphraseSource {
    preset: Option<Passphrase>,
    prompts: bool,
    /// The passphrase typed for each key, cached because publishing from another machine signs several times.
    typed: Mutex<BTreeMap<String, Passphrase>>,
}

impl PassphraseProvider for PassphraseSource {
    fn passphrase(&self, label: &str) -> Result<Passphrase, String> {
        match &self.preset {
            Some(known) => Ok(known.clone()),
            None if self.prompts => {
                let mut typed = lock(&self.typed);
                if let Some(typed) = typed.get(label) {
                    return Ok(typed.clone());
                }
                let passphrase = prompt(&format!("passphrase of the key {label}"))?;
                typed.insert(label.to_owned(), passphrase.clone());
                Ok(passphrase)
            }
            None => Err(format!("there is no terminal to ask on; use {NON_INTERACTIVE_HINT}")),
        }
    }
}

impl PassphraseFlags {
    /// The passphrase from `--passphrase-file` or the environment, if any.
    pub(crate) fn preset(&self) -> Result<Option<Passphrase>, CommandError> {
        if let Some(path) = &self.passphrase_file {
            return from_file(path).map(Some);
        }
        let Some(value) = std::env::var_os(PASSPHRASE_VARIABLE) else { return Ok(None) };
        let value = Zeroizing::new(value.into_encoded_bytes());
        parse(&value).map(Some).map_err(|reason| CommandError::usage(format!("{PASSPHRASE_VARIABLE}: {reason}")))
    }

    /// Creates the source of passphrases for encrypted keys.
    pub(crate) fn provider(&self, output: &Output) -> Result<Arc<dyn PassphraseProvider>, CommandError> {
        Ok(Arc::new(PassphraseSource { preset: self.preset()?, prompts: output.can_prompt(), typed: Mutex::default() }))
    }
}

/// Prompts twice for a new passphrase. `option` is the flag to suggest if there is no terminal.
pub(crate) fn prompt_new(label: &str, option: &str, output: &Output) -> Result<Passphrase, CommandError> {
    if !output.can_prompt() {
        return Err(CommandError::usage(format!("the key {label} needs a passphrase"))
            .with_hint(format!("there is no terminal to ask on; use {option}")));
    }
    let first = prompt(&format!("passphrase for the key {label}")).map_err(CommandError::usage)?;
    let again = prompt("repeat the passphrase").map_err(CommandError::usage)?;
    if first == again { Ok(first) } else { Err(CommandError::usage("the two passphrases differ; nothing was done")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_passphrase_is_the_first_line_of_its_file_and_nothing_else() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("secret");
        for (content, expected) in [("two words\nnote\n", "two words"), ("x\r\n", "x"), (" padded ", " padded ")] {
            std::fs::write(&path, content).expect("written");
            let wanted = Passphrase::new(Zeroizing::new(expected.to_owned())).expect("a passphrase");
            assert!(from_file(&path).expect("read") == wanted, "{content:?}");
        }
        for content in ["", "\n", &"x".repeat(MAX_PASSPHRASE_BYTES + 1)] {
            std::fs::write(&path, content).expect("written");
            assert!(from_file(&path).is_err());
        }
        assert!(from_file(&directory.path().join("nothing")).is_err());
    }
}
