//! Expressions: the values of a statement, and the selectors of a SELECT.

use trefoil_model::Type;

/// A value or a selector, as written. Only selectors contain the variants from [`Expr::Column`] on.
///
/// It is displayed as Cassandra names a result column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expr {
    /// A constant.
    Literal(Literal),
    /// NULL
    Null,
    /// `?` or `:name`, by its position among the statement's markers.
    Marker(usize),
    /// `[a, b]`: a list or a vector.
    List(Vec<Expr>),
    /// `{a, b}`; `{}` is also the empty map.
    Set(Vec<Expr>),
    /// `{key: value}`
    Map(Vec<(Expr, Expr)>),
    /// `{field: value}`: a user-defined type. In a selector, only after a type hint that names such a type.
    Fields(Vec<(String, Expr)>),
    /// `(a, b)`; with one element, a tuple or just parentheses.
    Tuple(Vec<Expr>),
    /// `(type) value`. User-defined types are only named; their keyspace is empty unless it was written.
    Hint(Type, Box<Expr>),
    /// `CAST(value AS type)`
    Cast(Box<Expr>, Type),
    /// `function(arguments)`, including `token` and the aggregates.
    Call(Name, Vec<Expr>),
    /// `left + right` and the like.
    Arithmetic(Box<Expr>, Arithmetic, Box<Expr>),
    /// `-value`
    Negate(Box<Expr>),
    /// A column.
    Column(String),
    /// `value.field`
    Field(Box<Expr>, String),
    /// `collection[key]`
    Element(Box<Expr>, Box<Expr>),
    /// `collection[from..to]`
    Slice(Box<Expr>, Option<Box<Expr>>, Option<Box<Expr>>),
    /// `COUNT(*)`
    CountRows,
    /// `WRITETIME(column)` and the like. The argument is a column, or fields, elements and slices of one.
    Attribute(Attribute, Box<Expr>),
    /// A value that the caller supplies at evaluation. The parser never yields it: a SELECT puts it in place of columns,
    /// attributes and aggregates before it binds a selector.
    Input {
        /// Its position among the inputs.
        slot: usize,
        /// The input's type.
        ty: Type,
        /// The text that displays the input.
        name: String,
    },
}

/// A constant, whose type depends on where it stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Literal {
    /// The literal's form.
    pub kind: LiteralKind,
    /// As written; a string without its quotes and escapes.
    pub text: String,
}

/// The forms of constants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LiteralKind {
    /// `'text'` or `$$text$$`
    String,
    /// `-12`
    Integer,
    /// `1.5`, `1e3`, `NaN`, `-Infinity`
    Float,
    /// `true`
    Boolean,
    /// `123e4567-e89b-12d3-a456-426614174000`
    Uuid,
    /// `0xcafe`
    Hex,
    /// `1h30m`, `P1DT2H`
    Duration,
}

/// The name of a table, a type or a function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Name {
    /// The keyspace, if it was written.
    pub keyspace: Option<String>,
    /// The name: as written if quoted, else in lower case.
    pub name: String,
}

impl Name {
    /// The name of a function, unless its keyspace rules out that it is a native one.
    pub fn native(&self) -> Option<&str> {
        self.keyspace.as_deref().is_none_or(|keyspace| keyspace == "system").then_some(&self.name)
    }
}

/// The binary operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arithmetic {
    /// `+`
    Add,
    /// `-`
    Subtract,
    /// `*`
    Multiply,
    /// `/`
    Divide,
    /// `%`
    Remainder,
}

/// The attributes of a cell that a selector can read besides its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attribute {
    /// WRITETIME
    WriteTime,
    /// MAXWRITETIME
    MaxWriteTime,
    /// TTL
    Ttl,
}

impl Expr {
    /// The expressions directly inside this one, from left to right.
    pub fn children_mut(&mut self) -> Vec<&mut Expr> {
        match self {
            Expr::Literal(_)
            | Expr::Null
            | Expr::Marker(_)
            | Expr::Column(_)
            | Expr::CountRows
            | Expr::Input { .. } => Vec::new(),
            Expr::List(items) | Expr::Set(items) | Expr::Tuple(items) | Expr::Call(_, items) => {
                items.iter_mut().collect()
            }
            Expr::Map(pairs) => pairs.iter_mut().flat_map(|(key, value)| [key, value]).collect(),
            Expr::Fields(fields) => fields.iter_mut().map(|(_, value)| value).collect(),
            Expr::Hint(_, inner)
            | Expr::Cast(inner, _)
            | Expr::Negate(inner)
            | Expr::Field(inner, _)
            | Expr::Attribute(_, inner) => vec![inner],
            Expr::Arithmetic(left, _, right) | Expr::Element(left, right) => vec![left, right],
            Expr::Slice(inner, from, to) => {
                [Some(inner), from.as_mut(), to.as_mut()].into_iter().flatten().map(|expr| &mut **expr).collect()
            }
        }
    }
}
