//! Collections, tuples and user-defined types as CQL literals: `['a']`, `{1: true}`, `(1, 'a')`, `{zip: 1}`.
//!
//! The type directs the parser, because cqlsh does not quote dates, times or field names. The type's depth therefore
//! limits the recursion.

use trefoil_model::{Field, Type, Value};

use crate::values::json::Scalars;
use crate::values::text::shown;

/// Reads a literal. `null` is an additional spelling of null.
pub fn parse(text: &str, ty: &Type, null: &str, scalars: Scalars<'_>) -> Result<Value, String> {
    let mut parser = Parser { rest: text, null, scalars };
    let value = parser.required(ty, Role::Value)?;
    if parser.rest.trim().is_empty() { Ok(value) } else { Err(parser.expected("the end")) }
}

struct Parser<'a> {
    rest: &'a str,
    null: &'a str,
    scalars: Scalars<'a>,
}

/// Whether a colon ends an unquoted value.
#[derive(Clone, Copy, PartialEq)]
enum Role {
    Key,
    Value,
}

impl<'a> Parser<'a> {
    fn required(&mut self, ty: &Type, role: Role) -> Result<Value, String> {
        let before = self.rest.trim_start();
        self.value(ty, role)?.ok_or_else(|| format!("expected a value of type {ty} at {}", shown(before)))
    }

    fn value(&mut self, ty: &Type, role: Role) -> Result<Option<Value>, String> {
        self.rest = self.rest.trim_start();
        if ty.is_scalar() && self.rest.starts_with('\'') {
            let text = self.quoted('\'')?;
            return self.scalars.text(&text, ty).map(Some);
        }
        if !ty.is_scalar() && self.rest.starts_with(['[', '{', '(']) {
            return self.composite(ty).map(Some);
        }

        let has_colons = matches!(ty, Type::Time | Type::Timestamp | Type::Inet);
        let word = self.word(match role {
            Role::Key if has_colons => Some(": "),
            Role::Key => Some(":"),
            Role::Value => None,
        });

        let parsed = match ty {
            Type::Ascii | Type::Text => Err(format!("expected single quotes around {}", shown(word))),
            _ if ty.is_scalar() && !word.is_empty() => self.scalars.text(word, ty),
            _ => Err(format!("{} is not a valid {ty}", shown(word))),
        };
        // Python prints a tuple's null as None.
        let is_null = ["", "None", self.null].contains(&word) || word.eq_ignore_ascii_case("null");
        parsed.map(Some).or_else(|reason| if is_null { Ok(None) } else { Err(reason) })
    }

    fn composite(&mut self, ty: &Type) -> Result<Value, String> {
        let open = &self.rest[..1];
        let close = match (open, ty) {
            ("[", Type::List { .. } | Type::Set { .. } | Type::Vector { .. } | Type::Tuple(_)) => ']',
            ("{", Type::Set { .. } | Type::Map { .. } | Type::User { .. }) => '}',
            ("(", Type::Tuple(_)) => ')',
            _ => return Err(self.expected(&format!("a value of type {ty}"))),
        };
        self.rest = &self.rest[1..];

        Ok(match ty {
            Type::List { element, .. } | Type::Vector { element, .. } => {
                Value::List(self.items(close, |parser| parser.required(element, Role::Value))?)
            }
            Type::Set { element, .. } => Value::Set(self.items(close, |parser| parser.required(element, Role::Value))?),
            Type::Map { key, value, .. } => Value::Map(self.items(close, |parser| {
                let key = parser.required(key, Role::Key)?;
                parser.expect(':')?;
                Ok((key, parser.required(value, Role::Value)?))
            })?),
            Type::User { definition, .. } => self.fields(&definition.fields)?,
            _ => self.tuple(&ty.parts(), close)?,
        })
    }

    fn items<T>(
        &mut self,
        close: char,
        mut item: impl FnMut(&mut Self) -> Result<T, String>,
    ) -> Result<Vec<T>, String> {
        let mut items = Vec::new();
        while !self.take(close) {
            if !items.is_empty() && !self.take(',') {
                return Err(self.expected(&format!("`,` or `{close}`")));
            }
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn tuple(&mut self, types: &[&Type], close: char) -> Result<Value, String> {
        let mut parts = Vec::with_capacity(types.len());
        for ty in types {
            if !parts.is_empty() {
                self.expect(',')?;
            }
            parts.push(self.value(ty, Role::Value)?);
        }
        self.expect(close).map(|()| Value::Tuple(parts))
    }

    fn fields(&mut self, fields: &[Field]) -> Result<Value, String> {
        let mut values = vec![None; fields.len()];
        self.items('}', |parser| {
            parser.rest = parser.rest.trim_start();
            let name = match parser.rest.chars().next() {
                Some(quote @ ('\'' | '"')) => parser.quoted(quote)?,
                _ => parser.word(Some(":")).to_owned(),
            };
            let at = fields.iter().position(|field| field.name == name);
            let at = at.ok_or_else(|| format!("{}: no such field", shown(&name)))?;

            parser.expect(':')?;
            match values[at].replace(parser.value(&fields[at].ty, Role::Value)?) {
                Some(_) => Err(format!("{} appears twice", shown(&name))),
                None => Ok(()),
            }
        })?;
        Ok(Value::Tuple(values.into_iter().map(Option::flatten).collect()))
    }

    /// Text in quotes, within which a quote is doubled.
    fn quoted(&mut self, quote: char) -> Result<String, String> {
        let mut text = String::new();
        loop {
            let (part, rest) = self.rest[1..].split_once(quote).ok_or("a quote is not closed")?;
            text.push_str(part);
            self.rest = rest;
            if !rest.starts_with(quote) {
                return Ok(text);
            }
            text.push(quote);
        }
    }

    /// Unquoted text up to a comma, a closing bracket or `colon`.
    fn word(&mut self, colon: Option<&str>) -> &'a str {
        let end = self.rest.find([',', ']', '}', ')']).unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(colon.and_then(|colon| self.rest[..end].find(colon)).unwrap_or(end));
        self.rest = rest;
        word.trim_end()
    }

    fn take(&mut self, mark: char) -> bool {
        self.rest.trim_start().strip_prefix(mark).map(|rest| self.rest = rest).is_some()
    }

    fn expect(&mut self, mark: char) -> Result<(), String> {
        if self.take(mark) { Ok(()) } else { Err(self.expected(&format!("`{mark}`"))) }
    }

    fn expected(&self, what: &str) -> String {
        format!("expected {what} at {}", if self.rest.is_empty() { "the end".to_owned() } else { shown(self.rest) })
    }
}

/// Writes a literal, with `scalar` for its scalar parts. Null fields are omitted, because COPY FROM cannot read them in
/// any other form.
pub fn print(value: &Value, ty: &Type, scalar: fn(&Value, &Type, &mut String), out: &mut String) {
    let part = |at: usize, value: Option<&Value>| {
        let mut text = String::new();
        match value.zip(ty.part(at)) {
            Some((value, ty)) => print(value, ty, scalar, &mut text),
            None => text.push_str("null"),
        }
        text
    };

    let (open, close, items): (char, char, Vec<String>) = match (value, ty) {
        (Value::List(values), _) => ('[', ']', values.iter().map(|value| part(0, Some(value))).collect()),
        (Value::Set(values), _) => ('{', '}', values.iter().map(|value| part(0, Some(value))).collect()),
        (Value::Map(pairs), _) => {
            let pair = |(key, value): &(Value, Value)| format!("{}: {}", part(0, Some(key)), part(1, Some(value)));
            ('{', '}', pairs.iter().map(pair).collect())
        }
        (Value::Tuple(values), Type::User { definition, .. }) => {
            let present = definition.fields.iter().zip(values).enumerate().filter(|(_, (_, value))| value.is_some());
            let fields = present.map(|(at, (field, value))| format!("{}: {}", name(field), part(at, value.as_ref())));
            ('{', '}', fields.collect())
        }
        (Value::Tuple(values), Type::List { .. }) => {
            ('[', ']', values.iter().map(|value| part(0, value.as_ref())).collect())
        }
        (Value::Tuple(values), _) => {
            let parts = (0..ty.parts().len()).map(|at| part(at, values.get(at).and_then(Option::as_ref)));
            ('(', ')', parts.collect())
        }
        (_, Type::Ascii | Type::Text | Type::Inet | Type::Date | Type::Time | Type::Timestamp) => {
            let mut text = String::new();
            scalar(value, ty, &mut text);
            return out.push_str(&in_quotes(&text));
        }
        _ => return scalar(value, ty, out),
    };

    out.push(open);
    out.push_str(&items.join(", "));
    out.push(close);
}

fn name(field: &Field) -> String {
    let is_word = field.name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_word { field.name.clone() } else { in_quotes(&field.name) }
}

fn in_quotes(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
