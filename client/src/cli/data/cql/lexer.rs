//! Finds the words, strings and comments of CQL text: enough to split a script and to complete a name.
//!
//! Only the server parses statements. This lexer must agree with it on where strings and comments end.

/// A token and its place.
#[derive(Debug, Clone, Copy)]
pub struct Token<'a> {
    /// Its class.
    pub kind: Kind,
    /// As written, with its quotes.
    pub text: &'a str,
    /// The offset of its first byte.
    pub at: usize,
}

/// The classes of tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A keyword, a name without quotes, or digits.
    Word,
    /// A name in double quotes.
    Quoted,
    /// A string in single quotes or `$$`.
    String,
    /// Any other character.
    Symbol,
    /// A comment, without the end of its line.
    Comment,
    /// CR or LF.
    LineEnd,
    /// A string, name or comment that lacks this closing mark. It extends to the end of the text.
    Unclosed(&'static str),
}

impl Token<'_> {
    /// Whether it is this symbol, or this keyword in any case.
    pub fn is(&self, expected: &str) -> bool {
        self.text.eq_ignore_ascii_case(expected)
    }

    /// Whether it is one of these keywords, which are separated by spaces.
    pub fn is_any(&self, keywords: &str) -> bool {
        keywords.split(' ').any(|keyword| self.is(keyword))
    }

    /// Whether it has no meaning for the server.
    pub fn is_layout(&self) -> bool {
        matches!(self.kind, Kind::Comment | Kind::LineEnd)
    }

    /// The offset after its last byte.
    pub fn end(&self) -> usize {
        self.at + self.text.len()
    }

    /// The name that it stands for, if it can be one.
    pub fn name(&self) -> Option<String> {
        match self.kind {
            Kind::Word => Some(self.text.to_ascii_lowercase()),
            Kind::Quoted => Some(self.text[1..self.text.len() - 1].replace("\"\"", "\"")),
            _ => None,
        }
    }
}

/// All tokens of a text.
pub fn tokens(text: &str) -> impl Iterator<Item = Token<'_>> {
    let mut rest = text;
    std::iter::from_fn(move || {
        // Concatenated files have byte order marks between their statements.
        rest = rest.trim_start_matches(|c: char| c == '\u{feff}' || (c.is_whitespace() && !matches!(c, '\n' | '\r')));
        let (kind, length) = scan(rest)?;
        let token = Token { kind, text: &rest[..length], at: text.len() - rest.len() };
        rest = &rest[length..];
        Some(token)
    })
}

/// The tokens of a text without comments and line ends.
pub fn words(text: &str) -> impl Iterator<Item = Token<'_>> {
    tokens(text).filter(|token| !token.is_layout())
}

/// The kind and length of the token with which `text` begins.
fn scan(text: &str) -> Option<(Kind, usize)> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let enclosed = |kind, mark, length: Option<usize>| length.map_or((Kind::Unclosed(mark), text.len()), |n| (kind, n));
    let until = |mark| text[2..].find(mark).map(|end| end + 4);
    Some(match text.chars().next()? {
        '\n' | '\r' => (Kind::LineEnd, 1),
        '\'' => enclosed(Kind::String, "'", quoted_length(text, '\'')),
        '"' => enclosed(Kind::Quoted, "\"", quoted_length(text, '"')),
        _ if text.starts_with("$$") => enclosed(Kind::String, "$$", until("$$")),
        _ if text.starts_with("/*") => enclosed(Kind::Comment, "*/", until("*/")),
        _ if text.starts_with("--") || text.starts_with("//") => {
            (Kind::Comment, text.find(['\n', '\r']).unwrap_or(text.len()))
        }
        first if is_word(first) => (Kind::Word, text.find(|c| !is_word(c)).unwrap_or(text.len())),
        first => (Kind::Symbol, first.len_utf8()),
    })
}

/// Up to and including the closing quote. A doubled quote does not close.
fn quoted_length(text: &str, quote: char) -> Option<usize> {
    let mut end = 0;
    while text[end..].starts_with(quote) {
        end += text[end + 1..].find(quote)? + 2;
    }
    Some(end)
}
