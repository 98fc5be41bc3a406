//! Prints expressions as Cassandra names the columns of a result, and names and operators for messages.

use std::fmt::{self, Display, Formatter};

use super::expr::{Arithmetic, Attribute, Expr, Literal, LiteralKind, Name};
use super::tree::Operator;

impl Display for Expr {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Expr::Literal(literal) => literal.fmt(f),
            Expr::Null => f.write_str("NULL"),
            Expr::Marker(_) => f.write_str("?"),
            Expr::List(items) => list(f, "[", items, "]"),
            Expr::Set(items) => list(f, "{", items, "}"),
            Expr::Map(pairs) => list(f, "{", pairs.iter().map(|(key, value)| format!("{key}: {value}")), "}"),
            Expr::Fields(fields) => list(f, "{", fields.iter().map(|(name, value)| format!("{name}: {value}")), "}"),
            Expr::Tuple(items) => list(f, "(", items, ")"),
            Expr::Hint(ty, inner) => write!(f, "({ty}){inner}"),
            Expr::Cast(inner, ty) => match &**inner {
                Expr::Input { ty: own, .. } | Expr::Hint(own, _) | Expr::Cast(_, own) if own == ty => inner.fmt(f),
                _ => write!(f, "cast({inner} as {ty})"),
            },
            Expr::Call(name, arguments) => {
                write!(f, "{}.{}", name.keyspace.as_deref().unwrap_or("system"), name.name)?;
                list(f, "(", arguments, ")")
            }
            Expr::Arithmetic(left, operator, right) => write!(f, "{left} {operator} {right}"),
            Expr::Negate(inner) => write!(f, "-{inner}"),
            Expr::Column(name) | Expr::Input { name, .. } => f.write_str(name),
            Expr::Field(inner, field) => write!(f, "{inner}.{field}"),
            Expr::Element(collection, key) => write!(f, "{collection}[{key}]"),
            Expr::Slice(collection, from, to) => {
                let bound = |bound: &Option<Box<Expr>>| bound.as_ref().map(ToString::to_string).unwrap_or_default();
                write!(f, "{collection}[{}..{}]", bound(from), bound(to))
            }
            Expr::CountRows => f.write_str("count"),
            Expr::Attribute(attribute, inner) => write!(f, "{attribute}({inner})"),
        }
    }
}

fn list(f: &mut Formatter<'_>, open: &str, items: impl IntoIterator<Item: Display>, close: &str) -> fmt::Result {
    f.write_str(open)?;
    for (at, item) in items.into_iter().enumerate() {
        write!(f, "{}{item}", if at == 0 { "" } else { ", " })?;
    }
    f.write_str(close)
}

impl Display for Literal {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if self.kind == LiteralKind::String { write!(f, "'{}'", self.text) } else { f.write_str(&self.text) }
    }
}

impl Display for Name {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match &self.keyspace {
            Some(keyspace) => write!(f, "{keyspace}.{}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

impl Display for Arithmetic {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Arithmetic::Add => "+",
            Arithmetic::Subtract => "-",
            Arithmetic::Multiply => "*",
            Arithmetic::Divide => "/",
            Arithmetic::Remainder => "%",
        })
    }
}

impl Display for Attribute {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Attribute::WriteTime => "writetime",
            Attribute::MaxWriteTime => "maxwritetime",
            Attribute::Ttl => "ttl",
        })
    }
}

impl Display for Operator {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Operator::Equal => "=",
            Operator::NotEqual => "!=",
            Operator::Less => "<",
            Operator::LessOrEqual => "<=",
            Operator::Greater => ">",
            Operator::GreaterOrEqual => ">=",
            Operator::Contains => "CONTAINS",
            Operator::ContainsKey => "CONTAINS KEY",
            Operator::Like => "LIKE",
            Operator::IsNot => "IS NOT",
        })
    }
}
