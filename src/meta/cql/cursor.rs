//! The steps that the parsers of schema scripts and of statements share: keywords, phrases, lists and names.

use super::lexer::{Kind, Token};

/// A position in CQL text. Each parser has its own dialect, limits and errors.
pub trait Cursor<'a>: Sized {
    /// A syntax error.
    type Error;
    /// The advice for a reserved word in the place of a name.
    const RESERVED_HINT: &'static str;

    /// The next token.
    fn token(&self) -> &Token<'a>;

    /// Takes the next token.
    fn advance(&mut self) -> Token<'a>;

    /// The error for a next token that is not the `expected` one.
    fn unexpected(&self, expected: &str) -> Self::Error;

    /// Takes the next token if it is this keyword or symbol.
    #[inline]
    fn accept(&mut self, expected: &str) -> bool {
        // Most attempts fail, and the length shows that without a call.
        let found = self.token().text.len() == expected.len() && self.token().is(expected);
        if found {
            self.advance();
        }
        found
    }

    /// Takes one of the keywords or symbols in `choices`, and returns its meaning.
    fn choose<T: Copy>(&mut self, choices: &[(&str, T)]) -> Option<T> {
        choices.iter().find(|(text, _)| self.accept(text)).map(|(_, meaning)| *meaning)
    }

    /// Takes a phrase: keywords or symbols with spaces between them.
    fn expect(&mut self, phrase: &str) -> Result<(), Self::Error> {
        // Most phrases are a single token.
        if self.accept(phrase) {
            return Ok(());
        }
        match phrase.split(' ').find(|expected| !self.accept(expected)) {
            None => Ok(()),
            Some(symbol) if symbol.len() == 1 => Err(self.unexpected(&format!("'{symbol}'"))),
            Some(keyword) => Err(self.unexpected(keyword)),
        }
    }

    /// Takes a phrase if its first keyword is next; the others must then follow.
    fn clause(&mut self, phrase: &str) -> Result<bool, Self::Error> {
        let length = self.token().text.len();
        let begins = matches!(phrase.as_bytes().get(length), None | Some(b' '))
            && phrase.get(..length).is_some_and(|first| self.token().is(first));
        if begins {
            self.expect(phrase)?;
        }
        Ok(begins)
    }

    /// If `phrase` is next, takes it and returns the result of `parse`.
    fn after<T>(
        &mut self,
        phrase: &str,
        parse: impl FnOnce(&mut Self) -> Result<T, Self::Error>,
    ) -> Result<Option<T>, Self::Error> {
        if self.clause(phrase)? { parse(self).map(Some) } else { Ok(None) }
    }

    /// One or more items with `separator` between them.
    fn separated<T>(
        &mut self,
        separator: &str,
        mut item: impl FnMut(&mut Self) -> Result<T, Self::Error>,
    ) -> Result<Vec<T>, Self::Error> {
        let mut items = vec![item(self)?];
        while self.accept(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Any number of items with commas between them, then `close`.
    fn until<T>(
        &mut self,
        close: &str,
        item: impl FnMut(&mut Self) -> Result<T, Self::Error>,
    ) -> Result<Vec<T>, Self::Error> {
        let items = if self.token().is(close) { Vec::new() } else { self.separated(",", item)? };
        if self.accept(close) { Ok(items) } else { Err(self.unexpected(&format!("',' or '{close}'"))) }
    }

    /// `(item, ...)`, with at least one item.
    fn parenthesized<T>(
        &mut self,
        item: impl FnMut(&mut Self) -> Result<T, Self::Error>,
    ) -> Result<Vec<T>, Self::Error> {
        self.expect("(")?;
        let items = self.separated(",", item)?;
        self.expect(")")?;
        Ok(items)
    }

    /// A name: as written if quoted, else in lower case.
    fn name(&mut self, what: &str) -> Result<String, Self::Error> {
        let token = *self.token();
        match token.kind {
            _ if token.is_name() && token.text != "\"\"" => Ok(self.advance().content()),
            Kind::Word => Err(self.unexpected(&format!("{what} ({})", Self::RESERVED_HINT))),
            Kind::Numeric => Err(self.unexpected(&format!("{what} (names that begin with a digit need quotes)"))),
            _ => Err(self.unexpected(what)),
        }
    }

    /// `keyspace.name` or `name`
    fn keyspace_and_name(&mut self, what: &str) -> Result<(Option<String>, String), Self::Error> {
        let first = self.name(what)?;
        if self.accept(".") { Ok((Some(first), self.name(what)?)) } else { Ok((None, first)) }
    }
}
