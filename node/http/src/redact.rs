//! Removes secrets from text that may leave the machine: debug logs and bug reports.

/// The placeholder that replaces a secret.
pub const REDACTED: &str = "[redacted]";

/// Maximum length of a word that is not redacted. A SHA-256 digest has 64 characters; tickets, tokens and keys are
/// longer.
const MAX_WORD_CHARS: usize = 64;

/// The rest of a text after one of these markers may hold a password: the commands of an operator, their output, and
/// the claim of a ticket as `Debug` prints them, and the output of a command in a message.
const SECRET_MARKERS: [&str; 7] =
    [" command: ", " commands: ", " Command(", " Reboot(", " output: ", " claim: ", " said: "];

/// Returns `text` with its secrets redacted: tickets, tokens, commands and their output. An HTTP URL keeps only its
/// scheme, host and port, because its path may contain a webhook's secret or a web seed's token.
pub fn redact(text: &str) -> String {
    let end = SECRET_MARKERS.iter().filter_map(|marker| Some(text.find(marker)? + marker.len())).min();
    let text = end.map_or_else(|| text.to_owned(), |end| format!("{}{REDACTED}", &text[..end]));
    let ends_url = |c: char| c.is_whitespace() || c == '"';
    let without_paths = replace_words(&text, ends_url, |word| {
        let start = word.find("http://").or_else(|| word.find("https://"))?;
        let url = url::Url::parse(word[start..].trim_end_matches([':', ',', ';', '\''])).ok();
        let origin = url.map(|url| url.origin().ascii_serialization() + "/").unwrap_or_default();
        Some(format!("{}{origin}{REDACTED}", &word[..start]))
    });
    let ends_base64 = |c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c);
    replace_words(&without_paths, ends_base64, |word| (word.len() > MAX_WORD_CHARS).then(|| REDACTED.to_owned()))
}

/// Replaces each word of `text` for which `replace` has another.
pub fn replace_words(text: &str, ends_word: impl Fn(char) -> bool, replace: impl Fn(&str) -> Option<String>) -> String {
    let replaced = text.split_inclusive(&ends_word).map(|part| {
        let word = part.strip_suffix(&ends_word).unwrap_or(part);
        replace(word).map_or_else(|| part.to_owned(), |new| new + &part[word.len()..])
    });
    replaced.collect()
}

#[cfg(test)]
mod tests {
    use updraft_protocol::digest::Digest;
    use updraft_protocol::peer::PeerId;
    use updraft_protocol::time::UtcTime;
    use updraft_simulation::repository::TestRepository;
    use updraft_simulation::repository::members::claims;

    use super::*;

    #[test]
    fn a_url_keeps_only_its_origin() {
        for (text, expected) in [
            ("GET https://a.example/hooks/s3cret failed", "GET https://a.example/[redacted] failed"),
            ("Http(\"http://me:s3cret@[::1]:8/?key=s3cret\")", "Http(\"http://[::1]:8/[redacted]\")"),
            ("to http://a:1: http://b/?q='x'&key=s3cret", "to http://a:1/[redacted] http://b/[redacted]"),
            ("é=http://[s3cret é", "é=[redacted] é"),
        ] {
            assert_eq!(redact(text), expected);
        }
    }

    #[test]
    fn tickets_and_signed_statements_go_and_identifiers_stay() {
        let now = UtcTime::from_unix(1_800_000_000);
        let repository = TestRepository::new(now);
        let peer = PeerId::from_bytes(&[7; 38]).expect("a valid length");
        assert_eq!(redact(&format!("join '{}'", repository.ticket(Vec::new()))), "join 'updraft1:[redacted]'");
        assert!(redact(repository.grant(&peer, claims("site"), now).as_str()).ends_with(".[redacted]"));
        let harmless = format!("{peer} at /ip4/192.0.2.1/tcp/4880 has {}", Digest::of(b"artifact"));
        assert_eq!(redact(&harmless), harmless);
    }
}
