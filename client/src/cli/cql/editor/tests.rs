//! Keys, editing, drawing and the history file, without a terminal.

#![allow(clippy::unwrap_used, reason = "tests")]

use proptest::prelude::{prop_assert, proptest};

use super::history::{ENTRIES_MAX, History};
use super::line::Line;
use super::screen::Screen;
use super::terminal::{Key, read_key};

/// The line after these keys, with `|` at the cursor.
fn typed(mut keys: &[u8]) -> String {
    let mut line = Line::default();
    while let Ok(key) = read_key(&mut keys) {
        match key {
            Key::Text(text) => line.insert(&text),
            Key::Edit(edit) => line.apply(edit),
            _ => {}
        }
    }
    let (before, after) = line.halves();
    format!("{before}|{after}")
}

#[test]
fn keys_edit_the_line() {
    for (keys, expected) in [
        ("aé日\x7f\x1b[Dx", "ax|é"),
        ("one two\x17\x01\x19 \x1b[F", "two one |"),
        ("a.b_c d\x1b[1;5D\x1bb\x0b", "a.|"),
        ("abc\x1bOH\x1b[3~\x06\x15", "|c"),
        ("a\x1b[15~\x1b[200~\tb\r\nc\x1b[D\x1b[201~", "a\tb\nc\x1b[D|"),
    ] {
        assert_eq!(typed(keys.as_bytes()), expected, "{keys:?}");
    }
    assert_eq!(typed(b"a\xe9b\x80c"), "abc|");
}

#[test]
fn drawing_follows_wrapped_rows() {
    let mut screen = Screen::default();
    assert_eq!(screen.draw("> abc", "", 5), "\r\x1b[J> abc\r\n\r");
    assert_eq!(screen.draw("> ab日", "\nd", 5), "\x1b[1A\r\x1b[J> ab日\nd\x1b[1A\r\x1b[2C");
    assert_eq!(screen.draw("", "\x07", 80), "\x1b[1A\r\x1b[J\\u0007\r");
}

proptest! {
    #[test]
    fn any_keys_can_be_drawn_at_any_width(
        keys in "(\x1b\\[|200~|201~|[\x00-\x7f]|[é日\u{301}\u{9b}])*",
        columns in 1..9usize,
    ) {
        let line = typed(keys.as_bytes());
        let (before, after) = line.split_once('|').unwrap();
        let drawn = Screen::default().draw(before, after, columns);
        let is_safe = !drawn.contains(['\u{9b}', '\x07']);
        prop_assert!(is_safe);
    }
}

#[test]
fn shells_share_a_history_of_bounded_length() {
    let directory = tempfile::tempdir().unwrap();
    let load = || History::load(Some(directory.path().join("history")));
    let (mut one, mut other) = (load(), load());
    (0..ENTRIES_MAX).for_each(|number| one.add(&number.to_string()));
    ["a\n\"b\"", "a\n\"b\"", ""].into_iter().for_each(|input| other.add(input));
    let entries = load().entries().to_vec();
    assert_eq!((entries.len(), &entries[0][..], &entries[ENTRIES_MAX - 1][..]), (ENTRIES_MAX, "1", "a\n\"b\""));
    assert_eq!(std::fs::read_to_string(directory.path().join("history")).unwrap().lines().count(), ENTRIES_MAX);
}
