//! Finds the paths within its own crate that a source file imports or names.

use super::sources::Source;

/// A path from the crate root, such as `["store", "files", "open"]`.
pub type Segments = Vec<String>;

/// Every path of `source` that starts with `crate`, `super` or `self`, made absolute. Use trees are expanded.
pub fn paths(source: &Source) -> Vec<Segments> {
    let code: Vec<&str> = source.statements().map(|(_, line)| line).collect();
    paths_in(&code.join("\n"), &source.module_path())
}

/// As [`paths`], for the text of the module `own`.
pub fn paths_in(code: &str, own: &[&str]) -> Vec<Segments> {
    let tokens = tokens(code);
    let (mut found, mut at) = (Vec::new(), 0);
    while at < tokens.len() {
        match tokens[at..] {
            // A visibility is no import.
            ["pub", "(", "in", ..] => at += tokens[at..].iter().position(|token| *token == ")").unwrap_or(1),
            ["crate" | "super" | "self", "::", ..] => {
                expand(&tokens, &mut at, own.iter().map(|name| (*name).to_owned()).collect(), &mut found);
            }
            _ => at += 1,
        }
    }
    found
}

/// Reads one path or use tree at `at`, and appends each of its leaves to `found`.
fn expand(tokens: &[&str], at: &mut usize, mut path: Segments, found: &mut Vec<Segments>) {
    while let Some(&token) = tokens.get(*at) {
        *at += 1;
        match token {
            "crate" => path.clear(),
            "super" => drop(path.pop()),
            "self" => {}
            "{" => {
                while tokens.get(*at).is_some_and(|token| *token != "}") {
                    expand(tokens, at, path.clone(), found);
                    // Skips `as name` and the comma.
                    *at += if tokens.get(*at) == Some(&"as") { 2 } else { 0 };
                    *at += usize::from(tokens.get(*at) == Some(&","));
                }
                *at += 1;
                return;
            }
            name => path.push(name.to_owned()),
        }
        if tokens.get(*at) != Some(&"::") {
            break;
        }
        *at += 1;
    }
    found.push(path);
}

/// Splits code into words, `::` and single punctuation characters.
fn tokens(code: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut rest = code.trim_start();
    while let Some(first) = rest.chars().next() {
        let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        let length = if rest.starts_with("::") { 2 } else { word.max(first.len_utf8()) };
        tokens.push(&rest[..length]);
        rest = rest[length..].trim_start();
    }
    tokens
}

/// What the `pub use` items of a `lib.rs` re-export, as paths from the crate root.
pub fn root_exports(lib: &Source) -> Vec<Segments> {
    let code: Vec<&str> = lib.statements().map(|(_, line)| line).collect();
    paths_in(&code.join("\n").replace("pub use ", "pub use self::"), &[])
}

#[test]
fn relative_paths_and_use_trees_are_resolved() {
    let code = "use crate::{a, b::{self, C as D,\n e::F}};\nuse super::super::g::H;\npub(crate) fn f(self) { self::i(); }\n\
                pub(in crate::x) fn j() -> super::K { crate::l::m(self.n) }";
    let found: Vec<String> = paths_in(code, &["x", "y"]).iter().map(|path| path.join("::")).collect();
    assert_eq!(found, ["a", "b", "b::C", "b::e::F", "g::H", "x::y::i", "x::K", "l::m"]);
}
