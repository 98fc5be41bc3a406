//! Parses DESCRIBE.

use trefoil_meta::cql::Cursor;

use super::admin::{Describe, DescribeTarget};
use super::expr::Name;
use super::parser::Parser;
use crate::Result;

type Named = fn(Name) -> DescribeTarget;

const NAMED: [(&str, Named); 7] = [
    ("TABLE", DescribeTarget::Table),
    ("COLUMNFAMILY", DescribeTarget::Table),
    ("INDEX", DescribeTarget::Index),
    ("MATERIALIZED VIEW", DescribeTarget::View),
    ("TYPE", DescribeTarget::Type),
    ("FUNCTION", DescribeTarget::Function),
    ("AGGREGATE", DescribeTarget::Aggregate),
];

const UNNAMED: [(&str, DescribeTarget); 9] = [
    ("CLUSTER", DescribeTarget::Cluster),
    ("SCHEMA", DescribeTarget::Schema { full: false }),
    ("FULL SCHEMA", DescribeTarget::Schema { full: true }),
    ("KEYSPACES", DescribeTarget::Keyspaces),
    ("TABLES", DescribeTarget::Tables),
    ("COLUMNFAMILIES", DescribeTarget::Tables),
    ("TYPES", DescribeTarget::Types),
    ("FUNCTIONS", DescribeTarget::Functions),
    ("AGGREGATES", DescribeTarget::Aggregates),
];

/// Parses the rest of a statement after DESCRIBE.
pub(super) fn describe(parser: &mut Parser) -> Result<Describe> {
    Ok(Describe { target: target(parser)?, internals: parser.clause("WITH INTERNALS")? })
}

fn target(parser: &mut Parser) -> Result<DescribeTarget> {
    // Most of the keywords can also be the name of a keyspace.
    if !parser.peek(1).is(".") {
        for (phrase, target) in UNNAMED {
            if parser.clause(phrase)? {
                return Ok(target);
            }
        }
    }

    let only = parser.peek(1).is("KEYSPACE") && parser.accept("ONLY");
    if parser.accept("KEYSPACE") {
        return Ok(DescribeTarget::Keyspace { name: parser.token.is_name().then(|| parser.advance().content()), only });
    }

    if !parser.token.is_name() || parser.peek(1).is_name() {
        for (phrase, target) in NAMED {
            if parser.clause(phrase)? {
                return parser.qualified_name("a name").map(target);
            }
        }
    }

    parser.qualified_name("a name, or a keyword such as KEYSPACES or TABLE").map(DescribeTarget::Any)
}
