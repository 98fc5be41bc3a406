//! The syntax tree of the statements that read and write data.

use super::admin::{Describe, RoleStatement};
use super::expr::{Expr, Name};

/// A statement with its bind markers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parsed {
    /// The statement.
    pub statement: Statement,
    /// One entry for each marker, in order: its name if it has one.
    pub markers: Vec<Option<String>>,
    /// What follows `ORDER BY ... ANN OF`. The statement has only the column.
    pub vector: Option<Expr>,
    /// The text without its values.
    pub normalized: String,
}

/// One statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Statement {
    /// SELECT
    Select(Box<Select>),
    /// INSERT, UPDATE or DELETE
    Modify(Box<Modification>),
    /// BEGIN BATCH
    Batch(Box<Batch>),
    /// USE, with the keyspace.
    Use(String),
    /// CREATE, ALTER or DROP of a schema object, or TRUNCATE. Only its first words were read: [`trefoil_meta::cql`] parses
    /// the text.
    Schema,
    /// DESCRIBE
    Describe(Describe),
    /// A statement about roles, users or permissions.
    Role(RoleStatement),
}

/// A SELECT.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Select {
    /// SELECT JSON
    pub json: bool,
    /// SELECT DISTINCT
    pub distinct: bool,
    /// Empty for `*`.
    pub selectors: Vec<Selector>,
    /// FROM
    pub table: Name,
    /// WHERE
    pub relations: Vec<Relation>,
    /// GROUP BY
    pub group_by: Vec<Expr>,
    /// ORDER BY
    pub order_by: Vec<Ordering>,
    /// PER PARTITION LIMIT: an integer or a marker.
    pub per_partition_limit: Option<Expr>,
    /// LIMIT: an integer or a marker.
    pub limit: Option<Expr>,
    /// ALLOW FILTERING
    pub allow_filtering: bool,
}

/// One column of the result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector {
    /// The expression that gives the column's value.
    pub expr: Expr,
    /// AS
    pub alias: Option<String>,
}

/// One column of ORDER BY.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ordering {
    /// The column.
    pub column: String,
    /// DESC
    pub descending: bool,
}

/// One part of a WHERE or IF clause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relation {
    /// The left side.
    pub subject: Subject,
    /// The operator and the right side.
    pub test: Test,
}

/// The left side of a relation, or the target of a deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// `column`
    Column(String),
    /// `column[key]`
    Element(String, Expr),
    /// `column.field`; not in WHERE.
    Field(String, String),
    /// `token(a, b)`; only in WHERE.
    Token(Vec<String>),
    /// `(a, b)`; only in WHERE. Each value is an [`Expr::Tuple`] or a marker.
    Tuple(Vec<String>),
}

/// The test that a relation applies to its subject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Test {
    /// `= value` and the like.
    Compare(Operator, Expr),
    /// `IN (a, b)`
    In(Vec<Expr>),
    /// `IN ?`, with the marker.
    InMarker(Expr),
}

/// The operators of relations, other than IN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operator {
    /// `=`
    Equal,
    /// `!=`
    NotEqual,
    /// `<`
    Less,
    /// `<=`
    LessOrEqual,
    /// `>`
    Greater,
    /// `>=`
    GreaterOrEqual,
    /// CONTAINS
    Contains,
    /// CONTAINS KEY
    ContainsKey,
    /// LIKE
    Like,
    /// IS NOT; the value is NULL.
    IsNot,
}

/// An INSERT, UPDATE or DELETE.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Modification {
    /// The table.
    pub table: Name,
    /// The changes that it makes.
    pub action: Action,
    /// WHERE; empty for INSERT.
    pub relations: Vec<Relation>,
    /// USING
    pub using: Using,
    /// IF
    pub condition: Option<Condition>,
}

/// The changes that a modification makes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// `INSERT ... (columns) VALUES (values)`. Their numbers may differ.
    Insert {
        /// The columns.
        columns: Vec<String>,
        /// The values.
        values: Vec<Expr>,
    },
    /// `INSERT ... JSON`
    InsertJson {
        /// A string or a marker.
        document: Expr,
        /// DEFAULT UNSET: omitted columns keep their values.
        default_unset: bool,
    },
    /// `UPDATE ... SET`
    Update(Vec<Assignment>),
    /// DELETE, with columns, elements and fields; empty for whole rows.
    Delete(Vec<Subject>),
}

/// One part of a SET clause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    /// The column.
    pub column: String,
    /// The change.
    pub operation: Operation,
}

/// A change of a column `c`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// `c = value`
    Set(Expr),
    /// `c = c + value`, `c += value`, or `c = c -1`
    Add(Expr),
    /// `c = c - value` or `c -= value`
    Subtract(Expr),
    /// `c = value + c`
    Prepend(Expr),
    /// `c[key] = value`
    SetElement(Expr, Expr),
    /// `c.field = value`
    SetField(String, Expr),
}

/// A USING clause. Each value is an integer or a marker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Using {
    /// TIMESTAMP
    pub timestamp: Option<Expr>,
    /// TTL
    pub ttl: Option<Expr>,
}

/// An IF clause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// IF EXISTS
    Exists,
    /// IF NOT EXISTS
    NotExists,
    /// `IF a = 1 AND ...`
    Relations(Vec<Relation>),
}

/// A batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The kind of batch.
    pub kind: BatchKind,
    /// USING
    pub using: Using,
    /// Its statements; may be empty.
    pub statements: Vec<Modification>,
}

/// The kinds of batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchKind {
    /// BEGIN BATCH
    Logged,
    /// BEGIN UNLOGGED BATCH
    Unlogged,
    /// BEGIN COUNTER BATCH
    Counter,
}
