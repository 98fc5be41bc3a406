//! Parses column masks. Reads never mask a value, so a mask is dropped only if the user has asked for that.

use super::cursor::Cursor;
use super::parser::Parser;
use super::problem::Parsed;

/// `[MASKED WITH DEFAULT | MASKED WITH function(argument, ...)]`
pub(super) fn mask(parser: &mut Parser, column: &str) -> Parsed<()> {
    let place = parser.place();
    if !parser.clause("MASKED WITH")? {
        return Ok(());
    }

    if !parser.accept("DEFAULT") {
        parser.qualified_name("a masking function or DEFAULT", "")?;
        skip_arguments(parser)?;
    }

    let (keyspace, table) = parser.findings.subject.clone().unwrap_or_default();
    let exposure = format!("every role that may read {keyspace}.{table} sees the values of {column}");
    if parser.settings.drop_masks {
        parser.findings.notices.push(format!("a column mask is dropped: {exposure}"));
    } else {
        parser.report(place.error(format!(
            "column masks (MASKED WITH) are not supported; to accept that {exposure}, remove the mask or pass \
             `schema apply --drop-masks`"
        )));
    }
    Ok(())
}

fn skip_arguments(parser: &mut Parser) -> Parsed<()> {
    parser.expect("(")?;
    let mut depth = 1_usize;
    while depth > 0 {
        if parser.is_exhausted() {
            return Err(parser.unexpected("')'"));
        }
        match parser.advance().text {
            "(" => depth += 1,
            ")" => depth -= 1,
            _ => {}
        }
    }
    Ok(())
}
