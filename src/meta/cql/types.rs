//! Parses column types.
//!
//! ```text
//! int, text, ...            list<int>   set<int>   map<text, int>   tuple<int, text>   vector<float, 3>
//! frozen<list<int>>         types nested in a frozen type, a tuple or a vector are frozen too
//! '...marshal.UTF8Type'     Cassandra's class of a scalar type
//! address, "Address"        a user-defined type of the keyspace
//! ```

use std::sync::Arc;

use trefoil_model::{CreateType, Field, TYPE_DEPTH_MAX, Type, UserType, VECTOR_DIMENSION_MAX};

use super::cursor::Cursor;
use super::lexer::Kind;
use super::options::class_name;
use super::parser::Parser;
use super::problem::{Parsed, ProblemKind};

const COMPOSITES: [&str; 6] = ["frozen", "list", "map", "set", "tuple", "vector"];

/// Whether `word`, in lower case, is a type of CQL rather than the name of a user-defined one.
pub(super) fn is_type_word(word: &str) -> bool {
    COMPOSITES.contains(&word) || Type::from_word(word).is_some()
}

/// Parses a type. A user-defined type of `keyspace` gets only its name, without fields.
pub(super) fn column_type(parser: &mut Parser, keyspace: &str) -> Parsed<Type> {
    let place = parser.place();
    let ty = TypeParser { parser, keyspace }.ty(1)?;
    // Only the whole type can be validated, because an enclosing type may freeze a nested one.
    match ty.refused() {
        None => Ok(ty),
        Some(reason) => Err(place.error(format!("invalid type {ty}: {reason}"))),
    }
}

/// Parses the rest of a statement after `CREATE TYPE`.
pub(super) fn create_type(parser: &mut Parser) -> Parsed<CreateType> {
    let if_not_exists = parser.clause("IF NOT EXISTS")?;
    let (keyspace, name) = parser.name_in_keyspace("a type name")?;
    parser.expect("(")?;
    let fields = parser.elements(")", |parser| field(parser, &keyspace))?;
    Ok(CreateType { definition: UserType { keyspace, name, fields }, if_not_exists })
}

/// `name type`
pub(super) fn field(parser: &mut Parser, keyspace: &str) -> Parsed<Field> {
    let name = parser.name("a field name")?;
    Ok(Field { name, ty: column_type(parser, keyspace)? })
}

struct TypeParser<'a, 'text> {
    parser: &'a mut Parser<'text>,
    keyspace: &'a str,
}

impl TypeParser<'_, '_> {
    fn ty(&mut self, depth: usize) -> Parsed<Type> {
        if depth > 2 * TYPE_DEPTH_MAX {
            let place = self.parser.place();
            return Err(place.error(format!("types are nested more than {TYPE_DEPTH_MAX} deep")));
        }

        let word = if self.parser.token.kind == Kind::Word { self.parser.token.content() } else { String::new() };
        if !COMPOSITES.contains(&word.as_str()) {
            return self.named(&word);
        }

        self.parser.accept(&word);
        self.parser.expect("<")?;
        let ty = match word.as_str() {
            "frozen" => self.frozen(depth)?,
            "list" => Type::List { element: Arc::new(self.ty(depth + 1)?), frozen: false },
            "set" => Type::Set { element: Arc::new(self.ty(depth + 1)?), frozen: false },
            "map" => {
                let key = Arc::new(self.ty(depth + 1)?);
                self.parser.expect(",")?;
                Type::Map { key, value: Arc::new(self.ty(depth + 1)?), frozen: false }
            }
            "tuple" => self.tuple(depth)?,
            _ => self.vector(depth)?,
        };
        self.parser.expect(">")?;
        Ok(ty)
    }

    fn frozen(&mut self, depth: usize) -> Parsed<Type> {
        let ty = self.ty(depth + 1)?;
        if ty.is_scalar() {
            self.parser.findings.notices.push(format!("frozen<{ty}> is the same as {ty}; Cassandra refuses it"));
        }
        Ok(ty.freeze())
    }

    fn tuple(&mut self, depth: usize) -> Parsed<Type> {
        let mut elements = vec![self.ty(depth + 1)?.freeze()];
        while self.parser.accept(",") {
            elements.push(self.ty(depth + 1)?.freeze());
        }
        Ok(Type::Tuple(elements.into()))
    }

    fn vector(&mut self, depth: usize) -> Parsed<Type> {
        let element = Arc::new(self.ty(depth + 1)?.freeze());
        self.parser.expect(",")?;
        let place = self.parser.place();
        let dimension = self.parser.number("the number of dimensions").map_err(|problem| match problem.kind {
            ProblemKind::Option => place.error(format!("the number of dimensions must be 1 to {VECTOR_DIMENSION_MAX}")),
            ProblemKind::Syntax | ProblemKind::Invalid => problem,
        })?;
        let too_many = || place.error(format!("a vector of {dimension} dimensions is too large"));
        Ok(Type::Vector { element, dimension: u16::try_from(dimension).map_err(|_| too_many())? })
    }

    /// A scalar type, or one that is defined elsewhere.
    fn named(&mut self, word: &str) -> Parsed<Type> {
        if let Some(ty) = Type::from_word(word) {
            self.parser.accept(word);
            return Ok(ty);
        }

        if let Some(class) = self.parser.peek_text() {
            let unsupported = || self.parser.place().error(format!("the custom type '{class}' is not supported"));
            let ty = marshal_class(&class).ok_or_else(unsupported)?;
            self.parser.advance();
            return Ok(ty);
        }

        if !self.parser.token.is_name() {
            let scalars = Type::SCALARS.iter().map(Type::word).collect::<Vec<_>>().join(", ");
            let expected =
                format!("a type: {scalars}, counter, {}, or the name of a user-defined type", COMPOSITES.join(", "));
            return Err(self.parser.unexpected(&expected));
        }

        let place = self.parser.place();
        let (keyspace, name) = self.parser.qualified_name("a type name", self.keyspace)?;
        if keyspace != self.keyspace {
            let reason = format!("found the type {keyspace}.{name}, expected a type of keyspace {}", self.keyspace);
            return Err(place.error(reason));
        }
        Ok(Type::User { definition: Arc::new(UserType::named(keyspace, name)), frozen: false })
    }
}

/// The scalar type that one of Cassandra's classes implements.
fn marshal_class(class: &str) -> Option<Type> {
    let name = class_name(class);
    Type::from_word(match name.strip_suffix("type")? {
        "byte" => "tinyint",
        "bytes" => "blob",
        "countercolumn" => "counter",
        "date" => "timestamp",
        "inetaddress" => "inet",
        "int32" => "int",
        "integer" => "varint",
        "long" => "bigint",
        "short" => "smallint",
        "simpledate" => "date",
        "utf8" => "text",
        same => same,
    })
}
