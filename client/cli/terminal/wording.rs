//! Parts of messages that errors need too: counts, and text with its control characters escaped.

use std::borrow::Cow;
use std::fmt::Display;

/// Whether a terminal would act on the character: C0, DEL, C1, or a bidirectional embedding, override or isolate.
pub fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes a name or value for use within one line. Line breaks and tabs are escaped too.
pub fn escaped(text: &str) -> Cow<'_, str> {
    escaped_except(text, |_| false)
}

/// Escapes a text, but keeps its tabs and line ends.
pub fn escaped_lines(text: &str) -> Cow<'_, str> {
    escaped_except(text, |rest| rest.starts_with(['\n', '\t']) || rest.starts_with("\r\n"))
}

/// Escapes control characters except those that `is_kept` accepts. It uses the escapes of JSON, so that a JSON document
/// keeps its meaning.
fn escaped_except(text: &str, is_kept: fn(&str) -> bool) -> Cow<'_, str> {
    let mut out = String::new();
    let mut copied = 0;
    for (at, control) in text.char_indices().filter(|(at, found)| is_control(*found) && !is_kept(&text[*at..])) {
        out += &text[copied..at];
        out += &format!("\\u{:04x}", u32::from(control));
        copied = at + control.len_utf8();
    }
    if copied == 0 { Cow::Borrowed(text) } else { Cow::Owned(out + &text[copied..]) }
}

/// A number with its noun: "1 row", "2 rows".
pub fn count(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    let ending = if number == "1" { "" } else { "s" };
    format!("{number} {noun}{ending}")
}
