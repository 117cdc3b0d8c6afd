//! The grammars of the values in a Compose model.
//!
//! Compose and the engines join values into lines, and split those again. Podman makes `type=volume,target=TARGET` of a
//! mount, so a comma in the target adds an option. Each grammar names the characters that pass.

use serde_json::Value;

/// Maximum length of the name of a service, a volume or a network, in bytes.
const MAX_NAME_BYTES: usize = 128;
/// The punctuation of a path. No engine takes any of it as a separator or a quote.
pub(super) const PATH_PUNCTUATION: &str = "/._-+@~#%&()[] ";
/// Options of a `tmpfs` that have no value. Engines know more, such as `dev` and `bind`.
const TMPFS_FLAGS: &str =
    "ro rw exec noexec suid nosuid nodev atime noatime nodiratime relatime strictatime sync async";
/// Options of a `tmpfs` that have a number.
const TMPFS_NUMBERS: &str = "size mode uid gid nr_inodes nr_blocks";
/// Prefixes of the labels that instruct Compose or an engine.
const RESERVED_LABELS: [&str; 4] = ["com.docker.compose.", "io.containers.", "io.podman.", "PODMAN_"];

/// Whether `word` is one of the words of `list`.
pub(super) fn is_in(list: &str, word: &str) -> bool {
    list.split(' ').any(|known| known == word)
}

/// Whether `text` has only letters, digits and characters of `punctuation`.
fn consists_of(text: &str, punctuation: &str) -> bool {
    text.chars().all(|c| c.is_alphanumeric() || punctuation.contains(c))
}

pub(super) fn is_name(text: &str) -> bool {
    text.len() <= MAX_NAME_BYTES
        && text.is_ascii()
        && text.starts_with(char::is_alphanumeric)
        && consists_of(text, "._-")
}

pub(super) fn is_path(text: &str) -> bool {
    consists_of(text, PATH_PUNCTUATION) && text.split('/').all(|name| name != "..")
}

pub(super) fn is_absolute_path(text: &str) -> bool {
    text.starts_with('/') && is_path(text)
}

/// `PATH[:OPTION,...]`.
pub(super) fn is_tmpfs(text: &str) -> bool {
    let is_option = |option: &str| match option.split_once('=') {
        Some((name, number)) => is_in(TMPFS_NUMBERS, name) && consists_of(number, "%"),
        None => is_in(TMPFS_FLAGS, option),
    };
    let (path, options) = text.split_once(':').unwrap_or((text, ""));
    is_absolute_path(path) && options.split_terminator(',').all(is_option)
}

/// Whether all keys and texts in `value` consist of letters, digits, variables and characters of `punctuation`.
pub(super) fn is_words(value: &Value, punctuation: &str) -> bool {
    match value {
        Value::String(text) => consists_of(&without_variables(text), punctuation),
        Value::Array(items) => items.iter().all(|item| is_words(item, punctuation)),
        Value::Object(fields) => fields.iter().all(|(key, field)| is_name(key) && is_words(field, punctuation)),
        Value::Null | Value::Bool(_) | Value::Number(_) => true,
    }
}

/// Whether `value` is an `environment`. Podman takes `NAME*` as a pattern for its own variables, so a name has
/// no variable that could become one.
pub(super) fn is_environment(value: &Value) -> bool {
    has_names(value, |name| consists_of(name, "._-:/@[] "))
}

/// Whether `value` has labels, none of which is reserved, or can become so by a variable.
pub(super) fn is_labels(value: &Value) -> bool {
    has_names(value, |name| {
        let may_begin_with = |prefix: &&str| {
            name.starts_with(prefix) || name.split_once('$').is_some_and(|(literal, _)| prefix.starts_with(literal))
        };
        // An `=` within a variable does not end the name.
        let is_whole = name.matches('{').count() == name.matches('}').count();
        is_whole && consists_of(&without_variables(name), "._-:/@[]* ") && !RESERVED_LABELS.iter().any(may_begin_with)
    })
}

/// Whether `value` is a mapping, or a list of `NAME[=VALUE]`, with valid names.
fn has_names(value: &Value, is_valid: impl Fn(&str) -> bool) -> bool {
    match value {
        Value::Object(fields) => fields.keys().all(|name| is_valid(name)),
        Value::Array(items) => {
            items.iter().all(|item| item.as_str().and_then(|text| text.split('=').next()).is_some_and(&is_valid))
        }
        other => other.is_null(),
    }
}

/// The part of `text` that the publisher chooses: all but its variables, and the `DEFAULT` of `${NAME:-DEFAULT}`.
fn without_variables(text: &str) -> String {
    let mut parts = text.split('$');
    let mut chosen = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches('{').trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
        let operation = rest.strip_prefix(':').unwrap_or(rest);
        chosen.push_str(match operation.split_at_checked(1) {
            _ if !part.starts_with('{') => rest,
            Some(("-" | "+", default)) => default,
            // After `$$`, which is a plain `$`, the message would be part of the value.
            Some(("?", message)) if !text.contains("$$") => message.split_once('}').map_or(message, |(_, after)| after),
            _ => rest,
        });
    }
    chosen.replace('}', "")
}
