//! Stored credentials for a bucket, from the same places in which the AWS tools look.

use std::env;
use std::path::{Path, PathBuf};

use rusty_s3::Credentials;
use updraft_platform::bounded;

/// Path of the credentials file, below the data directory or the user's home.
const FILE: &str = ".aws/credentials";
/// Maximum size of the credentials file, in bytes. Bounds the cost of reading the wrong file.
const MAX_FILE_BYTES: u64 = 64 * 1024;

pub(super) const HINT: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";

/// Finds the bucket's credentials in the environment or a file; `None` if nothing names any. Called anew for each
/// request, because temporary credentials last only an hour and other programs renew them.
pub(super) fn find(data_dir: &Path) -> Result<Option<Credentials>, String> {
    if let Some(found) = Credentials::from_env() {
        return Ok(Some(found));
    }
    let named = env::var_os("AWS_SHARED_CREDENTIALS_FILE").filter(|path| !path.is_empty()).map(PathBuf::from);
    let profile = env::var("AWS_PROFILE").ok().filter(|name| !name.is_empty());
    let in_data_dir = Some(data_dir.join(FILE)).filter(|path| path.exists());
    // A file that cannot be read is an error, because a role may have other rights than the operator has chosen.
    let in_home = || Some(env::home_dir()?.join(FILE)).filter(|path| profile.is_some() || path.exists());
    let Some(path) = named.or(in_data_dir).or_else(in_home) else { return Ok(None) };
    let text = bounded::read_text(&path, MAX_FILE_BYTES)
        .map_err(|error| format!("there are no credentials for it ({}: {error}): {HINT}", path.display()))?;
    let profile = profile.as_deref().unwrap_or("default");
    parse(&text, profile)
        .map(Some)
        .ok_or_else(|| format!("{} has no credentials below [{profile}]: correct it, or {HINT}", path.display()))
}

/// Parses the credentials of `profile` from the text of an AWS credentials file.
fn parse(text: &str, profile: &str) -> Option<Credentials> {
    let mut lines = text.lines().map(str::trim);
    lines
        .find(|line| line.strip_prefix('[').and_then(|line| line.strip_suffix(']')).map(str::trim) == Some(profile))?;
    let mut key = None;
    let mut secret = None;
    let mut token = None;
    for (name, value) in lines.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('=')) {
        let value = Some(value.trim().to_owned());
        match name.trim() {
            "aws_access_key_id" => key = value,
            "aws_secret_access_key" => secret = value,
            "aws_session_token" => token = value,
            _ => {}
        }
    }
    Some(match token {
        Some(token) => Credentials::new_with_token(key?, secret?, token),
        None => Credentials::new(key?, secret?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_credentials_by_profile() {
        let text = "# ours\n[default]\naws_access_key_id = one\naws_secret_access_key=a=b\n\n[ ci ]\naws_access_key_id=two\naws_secret_access_key = c\naws_session_token = d\n[empty]\n";
        let found = parse(text, "default").expect("there");
        assert_eq!((found.key(), found.secret(), found.token()), ("one", "a=b", None));
        let found = parse(text, "ci").expect("there");
        assert_eq!((found.key(), found.secret(), found.token()), ("two", "c", Some("d")));
        assert!(parse(text, "empty").is_none() && parse(text, "other").is_none());
    }
}
