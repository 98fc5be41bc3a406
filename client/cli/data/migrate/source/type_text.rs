//! Reads types as `system_schema` spells them. The quoted name of a user-defined type may contain any character.

use trefoil_meta::cql::lexer::{self, Kind};
use trefoil_model::Type;

/// A part of a type. `frozen` is not a part, because the clusters print it in different places.
#[derive(PartialEq)]
enum Part {
    /// A word of CQL, or the dimension of a vector.
    Builtin(String),
    /// The name of a user-defined type.
    User(String),
    /// A Java class.
    Custom,
    /// The end of a type's parameters.
    End,
}

/// The user-defined types that a text names.
pub fn user_types(text: &str) -> Vec<String> {
    parse(text).into_iter().filter_map(|part| if let Part::User(name) = part { Some(name) } else { None }).collect()
}

/// Whether a text is only the name of a user-defined type.
pub fn is_unfrozen_user_type(text: &str) -> bool {
    lexer::words(text).count() == 1 && !user_types(text).is_empty()
}

/// Whether a text names the type `decimal`.
pub fn names_decimal(text: &str) -> bool {
    parse(text).contains(&Part::Builtin("decimal".to_owned()))
}

/// Whether a text names a Java class.
pub fn is_custom(text: &str) -> bool {
    parse(text).contains(&Part::Custom)
}

/// Whether a text spells this type, apart from `frozen`.
pub fn is_same(text: &str, ty: &Type) -> bool {
    parse(text) == parts(ty)
}

fn parse(text: &str) -> Vec<Part> {
    let mut tokens = lexer::words(text).peekable();
    let mut parts = Vec::new();
    // For each open bracket, whether it follows `frozen`.
    let mut brackets = Vec::new();

    while let Some(token) = tokens.next() {
        let word = token.content();
        if tokens.next_if(|next| next.is("<")).is_some() {
            brackets.push(token.is("frozen"));
            parts.extend((!token.is("frozen")).then_some(Part::Builtin(word)));
            continue;
        }

        let is_builtin = Type::from_word(&word).is_some() || word.parse::<u32>().is_ok();
        parts.extend(match token.kind {
            Kind::Word if is_builtin => Some(Part::Builtin(word)),
            Kind::Word | Kind::Quoted => Some(Part::User(word)),
            Kind::Literal(_) => Some(Part::Custom),
            _ => (token.is(">") && brackets.pop() == Some(false)).then_some(Part::End),
        });
    }
    parts
}

fn parts(ty: &Type) -> Vec<Part> {
    let mut all = vec![Part::Builtin(ty.word().to_owned())];
    match ty {
        Type::User { definition, .. } => return vec![Part::User(definition.name.clone())],
        Type::List { element, .. } | Type::Set { element, .. } => all.extend(parts(element)),
        Type::Map { key, value, .. } => all.extend(parts(key).into_iter().chain(parts(value))),
        Type::Tuple(elements) => all.extend(elements.iter().flat_map(parts)),
        Type::Vector { element, dimension } => {
            all.extend(parts(element));
            all.push(Part::Builtin(dimension.to_string()));
        }
        _ => return all,
    }

    all.push(Part::End);
    all
}
