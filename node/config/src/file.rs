//! Reads and parses `updraft.toml`, with a size limit and line numbers in errors.

use std::ops::Range;
use std::path::Path;

use updraft_platform::bounded;
use updraft_platform::owner;

use super::{ConfigError, ConfigLayer};

/// Maximum size of the configuration file. Bounds the cost of a wrong path, such as a disk image or a device.
const MAX_FILE_BYTES: u64 = 256 * 1024;

/// Minimum similarity (Jaro-Winkler, 0 to 1) for suggesting a known key in place of an unknown one.
const MIN_SIMILARITY: f64 = 0.75;

/// An error in the configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigProblem {
    /// The line number, starting at 1.
    pub line: usize,
    /// The error message, with advice.
    pub text: String,
}

/// Reads the file. Returns `None` if it does not exist.
pub(super) fn read(path: &Path) -> Result<Option<ConfigLayer>, ConfigError> {
    let text = match read_text(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(ConfigError::Unreadable { file: path.to_owned(), source }),
    };
    parse(&text).map(Some).map_err(|problem| ConfigError::Invalid { file: path.to_owned(), problem })
}

/// Reads the file's text.
///
/// # Errors
///
/// If the file cannot be read, is too large, or is not text.
pub fn read_text(path: &Path) -> std::io::Result<String> {
    bounded::decode(bounded::read_open(owner::open_settings(path)?, MAX_FILE_BYTES)?)
}

/// Parses the file's text.
///
/// # Errors
///
/// If the text is not TOML, or has an unknown key or an invalid value.
pub fn parse(text: &str) -> Result<ConfigLayer, ConfigProblem> {
    toml::from_str(text).map_err(|error: toml::de::Error| ConfigProblem {
        line: line_of(text, error.span()),
        text: explain(error.message().trim()),
    })
}

/// Rewrites serde's message about an unknown key to include a suggestion.
fn explain(message: &str) -> String {
    let Some((before, keys)) = message.split_once("unknown field `") else { return message.to_owned() };
    // serde puts each key in backquotes.
    let mut keys = keys.split('`').step_by(2);
    let name = keys.next().unwrap_or_default();
    let shown: String = name.chars().take(80).collect();
    let known: Vec<&str> = keys.collect();
    let advice = match nearest(name, &known) {
        _ if is_setting(name) => "it is a setting of the node: put it above all [...] and [[...]]".to_owned(),
        Some(near) => format!("did you mean '{near}'?"),
        None => format!("the keys are: {}", known.join(", ")),
    };
    format!("{before}unknown key '{shown}'; {advice}")
}

/// Whether `name` is a top-level key of the configuration file. Gets the valid keys from serde's error message for an
/// empty key.
fn is_setting(name: &str) -> bool {
    let refused = toml::from_str::<ConfigLayer>("\"\" = 0").expect_err("every setting has a name");
    refused.message().split('`').skip(3).step_by(2).any(|known| known == name)
}

/// The known word that is most similar to `word`, if any is similar enough.
fn nearest<'k>(word: &str, known: &[&'k str]) -> Option<&'k str> {
    let word: String = word.chars().take(80).collect();
    let word = word.to_lowercase().replace('-', "_");
    let scored = known.iter().map(|candidate| (strsim::jaro_winkler(&word, candidate), *candidate));
    let similar = scored.filter(|(similarity, _)| *similarity >= MIN_SIMILARITY);
    similar.max_by(|(a, _), (b, _)| a.total_cmp(b)).map(|(_, candidate)| candidate)
}

fn line_of(text: &str, span: Option<Range<usize>>) -> usize {
    let start = span.map_or(0, |span| span.start.min(text.len()));
    text.get(..start).unwrap_or_default().matches('\n').count() + 1
}

#[cfg(test)]
mod tests {
    use updraft_protocol::node_status::Label;

    use super::*;
    use crate::text::{DurationMs, EgressBudget, RateLimit, SizeLimit, SocketOrOff};

    fn problem(text: &str) -> (usize, String) {
        let ConfigProblem { line, text } = parse(text).expect_err("invalid");
        (line, text)
    }

    #[test]
    fn a_file_with_every_key_is_read() {
        let file = parse(
            r#"
            role = "peer"
            name = "kiosk-4"
            labels = { site = "berlin", ring = "lab" }
            gone_after = "3d"
            listen = ["/ip4/0.0.0.0/tcp/1"]
            external = ["/dns4/example.org/tcp/1"]
            http = "127.0.0.1:1"
            metrics = "off"
            mdns = true
            platform = "linux-x86_64"
            max_peers = 5
            keep_releases = 3
            cache_limit = "20GiB"
            adopt_wait_seconds = 20
            upload_limit = "5MiB/s"
            download_limit = "off"
            lan_exempt = true
            time_zone = "+01:00"
            egress_budget = 1.2
            web_seeds = ["https://cdn.example.com/editor"]

            [[limit_windows]]
            days = "mon-fri"
            from = "08:00"
            to = "18:00"
            upload = "1MiB/s"
            download = "0"

            [[maintenance_windows]]
            days = "sun"
            from = "02:00"
            to = "04:00"

            [[notify]]
            url = "https://hooks.example.org/secret"

            [[notify]]
            command = ["logger"]

            [[subscriptions]]
            product = "editor"
            channel = "beta"
            directory = "/opt/editor"

            [[subscriptions]]
            product = "kiosk"
            "#,
        )
        .expect("valid");
        let rows: Vec<_> = file.subscriptions.expect("rows").iter().map(ToString::to_string).collect();
        assert_eq!(rows, ["editor:beta=/opt/editor", "kiosk:stable"]);
        let notify: Vec<_> = file.notify.expect("targets").iter().map(ToString::to_string).collect();
        assert_eq!(notify, ["https://hooks.example.org", "'logger'"], "the path is a secret");
        assert_eq!(file.metrics, Some(SocketOrOff(None)));
        assert_eq!(file.labels.expect("labels").get("ring").map(Label::as_str), Some("lab"));
        assert_eq!(file.gone_after, Some(DurationMs(3 * 86_400_000)));
        assert_eq!(file.keep_releases, Some(3));
        assert_eq!(file.cache_limit, Some(SizeLimit(Some(20 << 30))));
        assert_eq!(file.adopt_wait_seconds, Some(20));
        assert_eq!((file.upload_limit, file.download_limit), (Some(RateLimit(Some(5 << 20))), Some(RateLimit(None))));
        assert_eq!(file.web_seeds, Some(vec!["https://cdn.example.com/editor/".parse().expect("valid")]));
        assert_eq!((file.lan_exempt, file.egress_budget), (Some(true), Some(EgressBudget(Some(120)))));
        let windows: Vec<_> = file.limit_windows.expect("windows").into_iter().map(|w| w.0.to_string()).collect();
        assert_eq!(windows, ["window 08:00-18:00 mon-fri"]);
        let windows: Vec<_> = file.maintenance_windows.expect("windows").into_iter().map(|w| w.0.to_string()).collect();
        assert_eq!(windows, ["window 02:00-04:00 sun"]);
    }

    #[test]
    fn an_unknown_key_names_the_nearest_and_the_line() {
        let text = "mdns = false\nlisen = []\n";
        assert_eq!(problem(text), (2, "unknown key 'lisen'; did you mean 'listen'?".to_owned()));
        let text = "mdns = false\n\n[[subscriptions]]\nproduct = \"a\"\ndirectry = \"/a\"\n";
        assert_eq!(problem(text), (5, "unknown key 'directry'; did you mean 'directory'?".to_owned()));
    }

    #[test]
    fn a_setting_below_a_table_gets_a_hint_where_it_belongs() {
        let (line, told) = problem(
            "[[subscriptions]]\nproduct = \"a\"\n[subscriptions.health]\nhttp = \"http://a/\"\n\ntime_zone = \"UTC\"\n",
        );
        assert!(line == 6 && told.contains("put it above all [...] and [[...]]"), "{line}: {told}");
    }

    #[test]
    fn spellings_of_other_tools_lead_to_ours() {
        for (word, key) in [
            ("max-peers", "max_peers"),
            ("maxPeers", "max_peers"),
            ("Role", "role"),
            ("subscription", "subscriptions"),
            ("platfrom", "platform"),
            ("upload-limit", "upload_limit"),
            ("limit_window", "limit_windows"),
        ] {
            let (_, told) = problem(&format!("{word} = 1"));
            assert!(told.contains(&format!("did you mean '{key}'?")), "{told}");
        }
    }

    #[test]
    fn a_key_like_no_other_gets_the_list() {
        let (_, told) = problem("zzz = 1");
        assert!(told.contains("the keys are: role, ticket"), "{told}");
    }

    #[test]
    fn a_wrong_value_is_reported_with_its_line_and_reason() {
        for (text, line, part) in [
            ("mdns = 1", 1, "boolean"),
            ("\nhttp = \"8888\"", 2, "neither ADDRESS:PORT"),
            ("\n\nlisten = [\"/ip4/1.2.3/tcp/1\"]", 3, "not an IPv4 address"),
            ("ticket = \"hello\"", 1, "not a join ticket"),
            ("role = \"king\"", 1, "seed"),
            ("[[subscriptions]]\nproduct = \"Big\"", 2, "only a-z"),
            ("max_peers = -1", 1, "-1"),
            ("\nlabels = { site = \"a\\nb\" }", 2, "nothing invisible"),
            ("labels = [\"lab\"]", 1, "map"),
            ("\nupload_limit = \"500\"", 2, "write it as 500KiB/s"),
            ("upload_limit = 500", 1, "string"),
            ("time_zone = \"Nowhere\"", 1, "not a time zone"),
            ("egress_budget = 0.5", 1, "'0.5' is not a valid egress budget"),
            ("egress_budget = 0", 1, "'0' is not a valid egress budget"),
            ("egress_budget = true", 1, "number of copies"),
            ("web_seeds = [\"cdn.example.com\"]", 1, "is not a URL"),
            ("\n[[limit_windows]]\nfrom = \"08:00\"\nto = \"18:00\"", 2, "08:00-18:00 daily limits nothing"),
            ("[[limit_windows]]\nfrom = \"8\"\nto = \"18:00\"\nupload = \"0\"", 1, "'8' is not a valid time"),
            ("[[limit_windows]]\nfrom = \"08:00\"\nto = \"18:00\"\nuplaod = \"0\"", 4, "did you mean 'upload'"),
            ("[[notify]]\nurl = \"mailto:ops@example.org\"", 1, "http://"),
            ("[[notify]]\nurl = \"http://a/\"\ncommand = [\"b\"]", 1, "either a command or a url"),
            ("[[notify]]\nurls = \"http://a/\"", 2, "did you mean 'url'"),
            ("a = ", 1, ""),
            ("mdns = true\nmdns = false", 2, "duplicate"),
        ] {
            let found = problem(text);
            assert!(found.0 == line && found.1.contains(part), "{text}: {found:?}");
        }
    }

    #[test]
    fn a_file_that_is_too_large_is_not_read_whole() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("updraft.toml");
        std::fs::write(&path, "#".repeat(300 * 1024)).expect("writes");
        assert!(matches!(read(&path), Err(ConfigError::Unreadable { .. })));
    }
}
