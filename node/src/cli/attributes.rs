//! Attributes that `publish` attaches to an artifact for other update clients.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use updraft_platform::access;
use updraft_platform::bounded;
use updraft_protocol::limits::MAX_ATTRIBUTES_BYTES;

use super::CommandError;

/// Key of the attribute that holds the signature for Tauri's updater.
const TAURI_SIGNATURE: &str = "tauri.signature";

/// Prefix of every file that `tauri signer` writes: "untrusted comment:" in Base64. Other programs write other
/// signatures to `NAME.sig`.
const TAURI_SIGNATURE_PREFIX: &str = "dW50cnVzdGVkIGNvbW1lbnQ6";

/// Parses `--attribute` values: `KEY=VALUE`, or `KEY=@FILE` to read the value from a file.
pub(super) fn read(attributes: &[String]) -> Result<BTreeMap<String, String>, CommandError> {
    let mut parsed = BTreeMap::new();
    for attribute in attributes {
        let Some((key, value)) = attribute.split_once('=').filter(|(key, _)| !key.is_empty()) else {
            return Err(CommandError::usage(format!("--attribute is '{attribute}', which is not KEY=VALUE"))
                .with_hint("for example --attribute sparkle.version=1234"));
        };
        let value = match value.strip_prefix('@') {
            Some(path) => read_value(Path::new(path))?,
            None => value.to_owned(),
        };
        if parsed.insert(key.to_owned(), value).is_some() {
            return Err(CommandError::usage(format!("--attribute {key} is given twice")));
        }
    }
    Ok(parsed)
}

fn read_value(path: &Path) -> Result<String, CommandError> {
    let text = bounded::read_text(path, MAX_ATTRIBUTES_BYTES as u64).map_err(|error| {
        let reason = access::explain(path, &error);
        CommandError::usage(format!("cannot read the attribute in {}: {reason}", path.display()))
    })?;
    Ok(text.trim().to_owned())
}

/// Adds the signature that `tauri build` wrote to `PATH.sig` to `attributes`, unless they already have a Tauri
/// signature.
pub(super) fn add_signature(path: &Path, attributes: &mut BTreeMap<String, String>) {
    let mut signature_path = OsString::from(path);
    signature_path.push(".sig");
    let signature =
        read_value(&PathBuf::from(signature_path)).ok().filter(|text| text.starts_with(TAURI_SIGNATURE_PREFIX));
    if let Some(signature) = signature {
        attributes.entry(TAURI_SIGNATURE.to_owned()).or_insert(signature);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_a_literal_or_read_from_a_file() {
        let scratch = tempfile::tempdir().expect("a directory");
        let file = scratch.path().join("signature");
        std::fs::write(&file, "abc=\n").expect("written");
        let parsed = read(&["a=1=2".to_owned(), format!("b=@{}", file.display())]).expect("valid");
        assert_eq!(parsed, BTreeMap::from([("a".to_owned(), "1=2".to_owned()), ("b".to_owned(), "abc=".to_owned())]));
        for bad in [&["a".to_owned()][..], &["=b".to_owned()], &["a=@/nonexistent".to_owned()]] {
            assert!(read(bad).is_err(), "{bad:?}");
        }
        assert!(read(&["a=1".to_owned(), "a=2".to_owned()]).is_err());
    }

    #[test]
    fn only_a_tauri_signature_is_added_automatically() {
        let scratch = tempfile::tempdir().expect("a directory");
        let app = scratch.path().join("app.AppImage");
        let signature_path = scratch.path().join("app.AppImage.sig");
        let taken = |named: &[(&str, &str)]| {
            let mut parsed = named.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            add_signature(&app, &mut parsed);
            parsed.remove(TAURI_SIGNATURE)
        };
        assert_eq!(taken(&[]), None);
        std::fs::write(&signature_path, [0x89, 0x02, 0xff]).expect("written");
        assert_eq!(taken(&[]), None, "made by gpg");
        std::fs::write(&signature_path, "dW50cnVzdGVkIGNvbW1lbnQ6IHNpZw==\n").expect("written");
        assert_eq!(taken(&[]).as_deref(), Some("dW50cnVzdGVkIGNvbW1lbnQ6IHNpZw=="));
        assert_eq!(taken(&[(TAURI_SIGNATURE, "named")]).as_deref(), Some("named"));
    }
}
