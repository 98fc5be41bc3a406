//! Parses one CQL statement into a syntax tree, by the grammar of Cassandra 5.
//!
//! The parser knows no schema: it checks form only. Schema statements are recognized by their first words and left to
//! [`trefoil::cql`]. Features that no part of Trefoil has, such as `ORDER BY ... ANN OF`, are refused here by name.

mod admin;
mod expr;
mod tree;

pub use admin::{Describe, DescribeTarget, Grant, Permission, Resource, RoleOptions, RoleStatement, Secret};
pub use expr::{Arithmetic, Attribute, Expr, Literal, LiteralKind, Name};
pub use tree::{
    Action, Assignment, Batch, BatchKind, Condition, Modification, Operation, Operator, Ordering, Parsed, Relation,
    Select, Selector, Statement, Subject, Test, Using,
};
