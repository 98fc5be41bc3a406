//! Writes a statement without its values while it is parsed, for the ranking of statements and the slow log.
//!
//! ```text
//!   SELECT v FROM t /* x */ WHERE k IN (1,2,3) AND c = 'a';   ─►   SELECT v FROM t WHERE k IN (?, ...) AND c = ?
//! ```
//!
//! **Invariant:** only keywords, names and symbols are copied.

use std::ops::Range;

use trefoil_meta::cql::lexer::{Kind, Token};

/// The longest normalized text, in bytes.
pub const NORMALIZED_BYTES_MAX: usize = 1_024;

/// Stands for the omitted end of a text.
const CUT: &str = " ...";

/// The keywords that begin a statement within a batch, or end the batch.
const BATCH_KEYWORDS: [&str; 4] = ["INSERT", "UPDATE", "DELETE", "APPLY"];

/// The normalized text of the tokens so far.
#[derive(Default)]
pub(super) struct Normalizer {
    text: String,
    /// The end of the last token in the source.
    end: usize,
    /// The open brackets.
    lists: Vec<List>,
    is_batch: bool,
    /// Whether the first statement of the batch has begun. It stands for the others.
    has_statement: bool,
    is_cut: bool,
}

/// The items within a pair of brackets, as offsets into the normalized text.
struct List {
    current: usize,
    previous: Range<usize>,
}

impl Normalizer {
    pub(super) fn new(source: &str) -> Normalizer {
        Normalizer { text: String::with_capacity(source.len().min(NORMALIZED_BYTES_MAX)), ..Normalizer::default() }
    }

    /// Adds a token, unless the parser has backtracked and takes it a second time.
    pub(super) fn push(&mut self, token: Token<'_>) {
        if self.is_cut || token.at < self.end {
            return;
        }

        let is_apart = token.at > self.end;
        self.end = token.end();
        match (token.kind, token.text) {
            (Kind::Symbol, ";") | (Kind::End, _) => {}
            (Kind::Symbol, ",") => {
                self.end_item();
                self.text.push_str(", ");
                if let Some(list) = self.lists.last_mut() {
                    list.current = self.text.len();
                }
            }
            (Kind::Symbol, "(" | "[" | "{") => {
                self.append(token.text, is_apart);
                self.lists.push(List { current: self.text.len(), previous: 0..0 });
            }
            (Kind::Symbol, ")" | "]" | "}") => {
                self.end_item();
                self.lists.pop();
                self.text.push_str(token.text);
            }
            (Kind::Word, word) if !word.eq_ignore_ascii_case("NULL") => self.push_word(token, is_apart),
            (Kind::Quoted | Kind::Symbol, text) => self.append(text, is_apart),
            _ => {
                let follows_word = self.text.ends_with(|c: char| c.is_ascii_alphanumeric());
                self.append("?", is_apart || follows_word);
            }
        }

        if self.text.len() > NORMALIZED_BYTES_MAX {
            self.cut();
        }
    }

    pub(super) fn finish(self) -> String {
        self.text
    }

    fn push_word(&mut self, token: Token<'_>, is_apart: bool) {
        self.is_batch |= token.text.eq_ignore_ascii_case("BEGIN");
        if self.is_batch && BATCH_KEYWORDS.iter().any(|keyword| token.is(keyword)) {
            if self.has_statement {
                return self.cut();
            }
            self.has_statement = true;
        }
        self.append(token.text, is_apart);
    }

    fn append(&mut self, text: &str, is_apart: bool) {
        if is_apart && !matches!(self.text.as_bytes().last(), None | Some(b' ' | b'(' | b'[' | b'{')) {
            self.text.push(' ');
        }
        self.text.push_str(&text[..text.floor_char_boundary(NORMALIZED_BYTES_MAX)]);
    }

    /// Replaces an item that repeats the previous one by `...`, so that the length of a list does not matter.
    fn end_item(&mut self) {
        let Some(list) = self.lists.last_mut() else { return };
        let item = list.current..self.text.len();
        if !item.is_empty() && self.text[item.clone()] == self.text[list.previous.clone()] {
            self.text.truncate(list.previous.end);
            self.text.push_str(", ...");
        } else {
            list.previous = item;
        }
    }

    fn cut(&mut self) {
        self.text.truncate(self.text.floor_char_boundary(NORMALIZED_BYTES_MAX - CUT.len()));
        self.text.push_str(CUT);
        self.is_cut = true;
    }
}
