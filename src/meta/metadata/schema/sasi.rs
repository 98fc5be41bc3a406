//! The rules of SASI declarations. As in Cassandra, unknown options are kept and have no effect.

use trefoil_model::{Column, ColumnKind, Index, Type};

/// Fails with the reason why `index` cannot be declared on `column`.
pub(in crate::metadata) fn check(index: &Index, column: &Column) -> Result<(), String> {
    let (Column { name, ty, .. }, option) = (column, |key: &str| index.options.get(key));
    let is_text = matches!(ty, Type::Text | Type::Ascii);
    let analyzer = index.analyzer_class();

    if ty.is_complex() || matches!(ty, Type::Vector { .. }) || column.kind == ColumnKind::PartitionKey {
        return Err(format!(
            "SASI cannot index column {name}: use 'sai' for collections, vectors and columns of the partition key"
        ));
    }
    if index.options.keys().any(|key| key.contains(char::is_control)) {
        return Err("the name of an index option must have no control characters".to_owned());
    }

    let is_mode = |mode: &str| index.has_option("mode", mode);
    if let Some(mode) = option("mode").filter(|_| !["prefix", "contains", "sparse"].into_iter().any(is_mode)) {
        return Err(format!("found the index mode '{mode}', expected PREFIX, CONTAINS or SPARSE"));
    }
    if is_mode("sparse") && (analyzer.is_some() || (is_text && !index.has_option("is_literal", "false"))) {
        return Err(format!("the mode SPARSE takes neither text nor an analyzer; use PREFIX for column {name}"));
    }

    let class = match analyzer.as_deref() {
        None if is_text && index.has_option("analyzed", "true") => "StandardAnalyzer",
        None | Some("noopanalyzer") => return Ok(()),
        Some("nontokenizinganalyzer" | "delimiteranalyzer") if !is_text => {
            return Err(format!("an analyzer needs text, but column {name} has type {ty}"));
        }
        Some("delimiteranalyzer") if option("delimiter").is_some_and(|text| text.chars().count() != 1) => {
            return Err("the delimiter must be one character".to_owned());
        }
        Some("nontokenizinganalyzer" | "delimiteranalyzer") => return Ok(()),
        Some(_) => option("analyzer_class").map_or("", String::as_str),
    };
    Err(format!(
        "the analyzer {class} is not supported: words are neither detected nor stemmed; use NonTokenizingAnalyzer or \
         DelimiterAnalyzer"
    ))
}
