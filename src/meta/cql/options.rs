//! Parses `WITH option = value AND ...`: the syntax that all statements share, and the options of tables.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::inert::{COMPACTION, check_table_option, is_known, is_nonsense};
use trefoil_model::{Durability, InertOptions, InertValue, OptionChanges, PurgeBy, Timestamps};

use super::classes::stored_compaction;
use super::compaction;
use super::cursor::Cursor;
use super::parser::Parser;
use super::problem::{Parsed, Place};

pub(super) const COMPACT_STORAGE: &str = "COMPACT STORAGE is not supported; remove it";

/// Calls `option` after each option's name, with that name and its position.
pub(super) fn each_option(
    parser: &mut Parser,
    mut option: impl FnMut(&mut Parser, &str, Place) -> Parsed<()>,
) -> Parsed<()> {
    let mut given = BTreeSet::new();
    loop {
        let place = parser.place();
        let name = parser.name("an option name")?;
        if !given.insert(name.clone()) {
            parser.report(place.syntax_error(format!("the option {name} is given twice")));
        }

        option(parser, &name, place)?;
        if !parser.accept("AND") {
            return Ok(());
        }
    }
}

/// Parses `{'key': value, ...}`, calling `value` after each colon.
pub(super) fn each_entry(parser: &mut Parser, mut value: impl FnMut(&mut Parser, &str) -> Parsed<()>) -> Parsed<()> {
    parser.expect("{")?;
    if parser.accept("}") {
        return Ok(());
    }

    let mut given = BTreeSet::new();
    let entries = parser.elements("}", |parser| {
        let place = parser.place();
        let key = parser.text("a key in single quotes")?;
        if !given.insert(key.clone()) {
            parser.report(place.error(format!("'{key}' is given twice")));
        }
        parser.expect(":")?;
        value(parser, &key)
    });
    entries.map(drop)
}

pub(super) fn map(parser: &mut Parser) -> Parsed<BTreeMap<String, String>> {
    let mut map = BTreeMap::new();
    each_entry(parser, |parser, key| {
        map.insert(key.to_owned(), parser.scalar()?);
        Ok(())
    })?;
    Ok(map)
}

/// A Java class's name without its package, in lower case.
pub(super) fn class_name(class: &str) -> String {
    class.rsplit('.').next().unwrap_or(class).to_ascii_lowercase()
}

/// Parses the value of an option that has no effect, and adds it to `inert` if it passes `check`.
pub(super) fn inert_option(
    parser: &mut Parser,
    inert: &mut InertOptions,
    (name, place): (&str, Place),
    check: fn(&str, &InertValue) -> Result<(), String>,
) -> Parsed<()> {
    let value = if parser.token.is("{") { InertValue::Map(map(parser)?) } else { InertValue::Scalar(parser.scalar()?) };

    match check(name, &value) {
        Ok(()) => {
            parser.findings.inert.push(name.to_owned());
            if is_nonsense(name, &value) {
                parser.findings.notices.push(format!("the value of {name} makes no sense; Cassandra refuses it"));
            }
            inert.insert(name.to_owned(), value);
        }
        Err(reason) if is_known(name) => parser.report(place.option_error(reason)),
        Err(reason) => parser.report(place.syntax_error(reason)),
    }
    Ok(())
}

/// The table options that both CREATE and ALTER can set.
#[derive(Debug, Default)]
pub(super) struct TableChanges {
    pub(super) set: OptionChanges,
    pub(super) inert: InertOptions,
}

impl TableChanges {
    /// Parses what follows the name of an option.
    pub(super) fn option(&mut self, parser: &mut Parser, name: &str, place: Place) -> Parsed<()> {
        parser.expect("=")?;
        match name {
            "comment" => self.set.comment = Some(parser.text("a string in single quotes")?),
            "default_time_to_live" => self.set.default_ttl_s = Some(parser.number("a number of seconds")?),
            "durability" => {
                let words = [("commit", Durability::Commit), ("periodic", Durability::Periodic)];
                self.set.durability = Some(either(parser, words)?);
            }
            "lateness" => self.set.lateness_s = Some(parser.number("a number of seconds")?),
            "timestamps" => {
                let words = [("bounded", Timestamps::Bounded), ("any", Timestamps::Any)];
                self.set.timestamps = Some(either(parser, words)?);
            }
            "purge_by" => {
                let words = [PurgeBy::Timestamp, PurgeBy::DeletionTime].map(|rule| (rule.word(), rule));
                self.set.purge_by = Some(either(parser, words)?);
            }
            COMPACTION => {
                let place = parser.place();
                let words = map(parser)?;
                if let Err(reason) = self.compaction(parser, words) {
                    parser.report(place.option_error(reason));
                }
            }
            _ => inert_option(parser, &mut self.inert, (name, place), check_table_option)?,
        }
        Ok(())
    }

    fn compaction(&mut self, parser: &mut Parser, words: BTreeMap<String, String>) -> Result<(), String> {
        let declared = parser.settings.keeps_classes.then(|| stored_compaction(&words)).flatten();
        let compaction::Mapped { options, inert, notice } = compaction::map(words)?;
        self.set.compaction = Some(options);
        parser.findings.notices.extend(notice);
        parser.findings.inert.extend(inert.keys().map(|key| format!("{COMPACTION}.{key}")));

        let inert = declared.unwrap_or(inert);
        if !inert.is_empty() {
            let value = InertValue::Map(inert);
            check_table_option(COMPACTION, &value)?;
            self.inert.insert(COMPACTION.to_owned(), value);
        }
        Ok(())
    }
}

/// The value that belongs to one of two strings.
fn either<T: Copy>(parser: &mut Parser, words: [(&str, T); 2]) -> Parsed<T> {
    let text = parser.peek_text();
    let found = words.iter().find(|(word, _)| text.as_deref() == Some(*word));
    let (_, value) = found.ok_or_else(|| parser.unexpected(&format!("'{}' or '{}'", words[0].0, words[1].0)))?;
    parser.advance();
    Ok(*value)
}
