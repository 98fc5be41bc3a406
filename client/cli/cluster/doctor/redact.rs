//! Removes from messages what a bundle must not contain: keys and values of rows, and credentials.
//!
//! Messages are free text that any build or an object store may have written, so the rules remove too much rather than
//! too little. Names of keyspaces, tables and roles, and addresses, stay.

use serde_json::Value as Json;
use trefoil_model::PartitionKey;

const REMOVED: &str = "<removed>";

/// The length of an AWS access key ID, and its possible prefixes.
const ACCESS_KEY_CHARS: usize = 20;
const ACCESS_KEY_PREFIXES: [&str; 2] = ["AKIA", "ASIA"];

/// Applies `clean` to every string in `json`.
pub(super) fn strings(json: &mut Json, clean: fn(&str) -> String) {
    match json {
        Json::String(text) => *text = clean(text),
        Json::Array(items) => {
            for item in items {
                strings(item, clean);
            }
        }
        Json::Object(members) => {
            for member in members.values_mut() {
                strings(member, clean);
            }
        }
        Json::Null | Json::Bool(_) | Json::Number(_) => {}
    }
}

/// A message without partition keys, quoted text, tokens, blobs and credentials.
pub(super) fn message(text: &str) -> String {
    // A key can contain any character, so its end cannot be found.
    let text = match text.split_once(PartitionKey::MESSAGE_PREFIX) {
        Some((before, _)) => without_quoted(before) + "partition " + REMOVED,
        None => without_quoted(text),
    };

    let mut words = Vec::new();
    let mut previous = "";
    for word in text.split(' ') {
        // A token is a hash from which a short key can be computed.
        let is_token = previous == "token" && word.contains(|c: char| c.is_ascii_digit());
        let is_blob = word.trim_start_matches(|c: char| !c.is_ascii_alphanumeric()).starts_with("0x");
        words.push(if is_token || is_blob { REMOVED } else { word });
        previous = word;
    }

    credentials(&words.join(" "))
}

/// A text without access key IDs, and without the user, password and query of any URL.
pub(super) fn credentials(text: &str) -> String {
    text.split(' ').map(word_without_credentials).collect::<Vec<_>>().join(" ")
}

fn word_without_credentials(word: &str) -> String {
    let is_access_key = |part: &str| {
        part.len() == ACCESS_KEY_CHARS && ACCESS_KEY_PREFIXES.iter().any(|prefix| part.starts_with(prefix))
    };
    if word.split(|c: char| !c.is_ascii_alphanumeric()).any(is_access_key) {
        return REMOVED.to_owned();
    }

    let (scheme, rest) = word.split_at(word.find("://").map_or(0, |at| at + "://".len()));
    match (rest.rfind('@'), rest.find('?').filter(|_| !scheme.is_empty())) {
        (Some(at), Some(query)) if query < at => format!("{scheme}{REMOVED}"),
        (Some(at), Some(query)) => format!("{scheme}{REMOVED}{}?{REMOVED}", &rest[at..query]),
        (Some(at), None) => format!("{scheme}{REMOVED}{}", &rest[at..]),
        (None, Some(query)) => format!("{scheme}{}?{REMOVED}", &rest[..query]),
        (None, None) => word.to_owned(),
    }
}

/// Replaces everything from the first quote to the last, or to the end if the last one may open another literal.
fn without_quoted(text: &str) -> String {
    let is_quote = |(at, c): &(usize, char)| match c {
        '"' => true,
        // Not the apostrophe in "node's" or "nodes'".
        '\'' => !text[..*at].ends_with(char::is_alphanumeric),
        _ => false,
    };

    let Some((first, quote)) = text.char_indices().find(is_quote) else { return text.to_owned() };
    let (before, rest) = text.split_at(first);
    let after = rest.rsplit(quote).next().unwrap_or_default();
    let is_closed =
        rest.matches(quote).count().is_multiple_of(2) && !rest.contains('\\') && !after.contains(['"', '\'']);
    format!("{before}{REMOVED}{}", if is_closed { after } else { "" })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn keys_values_and_credentials_are_removed_and_the_rest_stays() {
        for (text, expected) in [
            ("a row in partition (k = \"se) cret\", n = Int(7)) is large", "a row in partition <removed>"),
            (
                "2 changed; the first at token -4711; run `repair`",
                "2 changed; the first at token <removed> run `repair`",
            ),
            ("bad value \"secret\" or \"other\" in app.kv", "bad value <removed> in app.kv"),
            ("the node's key 'it''s secret' is bad", "the node's key <removed> is bad"),
            ("cut off: \"a\\\" secr", "cut off: <removed>"),
            ("\"a\" and 'secr", "<removed>"),
            ("found (0xdeadbeef)", "found <removed>"),
            (
                "GET https://ada:p@ss@s3.test/b?X-Amz-Signature=1 failed",
                "GET https://<removed>@s3.test/b?<removed> failed",
            ),
            ("proxy http://ada:a?b@proxy:3128", "proxy http://<removed>"),
            ("no node at ada:secret@db:9440", "no node at <removed>@db:9440"),
            ("Credential=AKIAIOSFODNN7EXAMPLE/2026 is unknown", "<removed> is unknown"),
        ] {
            assert_eq!(message(text), expected);
        }
        let plain = "the nodes' uploads of s3://backups/a to http://127.0.0.1:9 fail; a join token is needed (é)";
        let mut json = json!({ "nodes": [{ "alarms": [plain, "key 'secret'"], "id": 1 }] });
        strings(&mut json, message);
        assert_eq!(json, json!({ "nodes": [{ "alarms": [plain, "key <removed>"], "id": 1 }] }));
    }
}
