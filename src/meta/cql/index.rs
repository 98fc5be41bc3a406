//! Parses CREATE INDEX.

use std::collections::BTreeMap;

use trefoil_model::{CLASS_OPTION, CreateIndex, Index, IndexKind, IndexTarget, SASI_CLASS};

use super::cursor::Cursor;
use super::options::{TableChanges, class_name, each_option, map};
use super::parser::Parser;
use super::problem::Parsed;
use super::statement::Statement;

/// The options of a storage-attached index on text, each true or false.
const TEXT_OPTIONS: [&str; 3] = ["ascii", "case_sensitive", "normalize"];
/// The options of an index on a vector, in Cassandra or ScyllaDB, and Trefoil's `search`.
const VECTOR_OPTIONS: [&str; 10] = [
    "construction_beam_width",
    "maximum_node_connections",
    "optimize_for",
    "oversampling",
    "quantization",
    "rescoring",
    "search",
    "search_beam_width",
    "similarity_function",
    "source_model",
];

/// Parses the rest of a statement after `CREATE [CUSTOM] INDEX`.
pub(super) fn create_index(parser: &mut Parser, is_custom: bool) -> Parsed<Statement> {
    let if_not_exists = parser.clause("IF NOT EXISTS")?;
    let name_place = parser.place();
    let name = if parser.token.is("ON") { None } else { Some(parser.qualified_name("an index name or ON", "")?) };
    parser.expect("ON")?;
    let (keyspace, table) = parser.table_name()?;
    if let Some((other, _)) = name.as_ref().filter(|(of, _)| !of.is_empty() && *of != keyspace) {
        return Err(name_place.error(format!("the index is in keyspace {other}, but its table is in {keyspace}")));
    }

    parser.expect("(")?;
    let is_local = parser.accept("(");
    let mut partition_key = Vec::new();
    if is_local {
        partition_key = parser.elements(")", |parser| parser.name("a column name"))?;
        parser.expect(",")?;
    }

    let targets_place = parser.place();
    let mut targets = if parser.accept(")") { Vec::new() } else { parser.elements(")", target)? };
    let Class { kind, is_sasi, spelling } = class(parser, is_custom, is_local)?;
    let (Some((column, target)), true) = (targets.pop(), targets.is_empty()) else {
        return Err(targets_place.error("an index must have exactly one column"));
    };

    let mut options = options(parser, kind, is_sasi)?;
    options.extend(is_sasi.then(|| (CLASS_OPTION.to_owned(), SASI_CLASS.to_owned())));
    options.extend(spelling.map(|spelling| (Index::SPELLING.to_owned(), spelling)));

    let name = name.map(|(_, name)| name);
    let index = CreateIndex { keyspace, table, name, column, target, kind, options, if_not_exists };
    Ok(Statement::CreateIndex { index, partition_key })
}

/// `column`, or `KEYS(column)` and the like.
fn target(parser: &mut Parser) -> Parsed<(String, IndexTarget)> {
    let target = match parser.accept_one_of(&["keys", "values", "entries", "full"]) {
        None => return Ok((parser.name("a column name")?, IndexTarget::Column)),
        Some(name @ ("keys" | "values")) if !parser.token.is("(") => return Ok((name.into(), IndexTarget::Column)),
        Some("keys") => IndexTarget::Keys,
        Some("values") => IndexTarget::Values,
        Some("entries") => IndexTarget::Entries,
        Some(_) => IndexTarget::Full,
    };

    parser.expect("(")?;
    let column = parser.name("a column name")?;
    parser.expect(")")?;
    Ok((column, target))
}

/// The meaning of a `USING` clause.
struct Class {
    kind: IndexKind,
    is_sasi: bool,
    /// The class as it was written, if the schema must show it again.
    spelling: Option<String>,
}

/// `[USING 'class']`
fn class(parser: &mut Parser, is_custom: bool, is_local: bool) -> Parsed<Class> {
    let of = |kind: IndexKind| Class { kind, is_sasi: false, spelling: None };
    if !parser.accept("USING") {
        return match (is_custom, is_local) {
            (true, _) => Err(parser.unexpected("USING")),
            (false, true) => Ok(of(IndexKind::Local)),
            (false, false) => Ok(of(IndexKind::Plain)),
        };
    }

    let place = parser.place();
    let class = parser.text("an index class in single quotes")?;
    let custom = of(IndexKind::StorageAttached);
    match class_name(&class).as_str() {
        _ if is_local => Err(place.error("a local index cannot have a class")),
        "sai" | "storageattachedindex" => Ok(Class { spelling: Some(class), ..custom }),
        "sasiindex" => Ok(Class { is_sasi: true, spelling: (class != SASI_CLASS).then_some(class), ..custom }),
        "vector_index" => {
            parser.findings.may_lack_semicolon = true;
            Ok(custom)
        }
        "legacy_local_table" => Ok(of(IndexKind::Plain)),
        _ => Err(place.error(format!("the custom index class {class} is not supported; use 'sai' or none"))),
    }
}

/// `[WITH OPTIONS = {...} AND ...]`
fn options(parser: &mut Parser, kind: IndexKind, is_sasi: bool) -> Parsed<BTreeMap<String, String>> {
    let mut options = BTreeMap::new();
    if !parser.accept("WITH") {
        return Ok(options);
    }

    each_option(parser, |parser, name, place| {
        if name != "options" {
            // In ScyllaDB an index is a view, and takes its options.
            if name == "synchronous_updates" {
                parser.expect("=")?;
                parser.scalar()?;
            } else {
                TableChanges::default().option(parser, name, place)?;
            }
            parser.findings.inert.clear();
            parser.findings.notices = vec!["table options of an index are ignored".to_owned()];
            return Ok(());
        }

        parser.expect("=")?;
        options = map(parser)?;
        if is_sasi {
            // The metadata checks these options, because their rules depend on the column.
            return match [CLASS_OPTION, Index::SPELLING, "target"].into_iter().find(|key| options.contains_key(*key)) {
                Some(key) => Err(place.error(format!("{key} cannot be given as an index option"))),
                None => Ok(()),
            };
        }

        for (key, value) in &mut options {
            value.make_ascii_lowercase();
            let reason = match key.as_str() {
                _ if kind != IndexKind::StorageAttached => "only an index USING 'sai' takes options".to_owned(),
                "similarity_function" if !["cosine", "dot_product", "euclidean"].contains(&value.as_str()) => {
                    format!("found the similarity function '{value}', expected cosine, dot_product or euclidean")
                }
                "search" if !["exact", "scan"].contains(&value.as_str()) => {
                    format!("found '{value}' for the index option 'search', expected exact or scan")
                }
                key if VECTOR_OPTIONS.contains(&key) => continue,
                key if !TEXT_OPTIONS.contains(&key) => {
                    let known = [&TEXT_OPTIONS[..], &VECTOR_OPTIONS[..]].concat().join(", ");
                    format!("found the unknown index option '{key}', expected {known}")
                }
                _ if value != "true" && value != "false" => format!("the index option '{key}' must be true or false"),
                _ => continue,
            };
            return Err(place.error(reason));
        }
        Ok(())
    })?;
    Ok(options)
}
