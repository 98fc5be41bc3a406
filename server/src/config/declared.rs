//! Reads and writes the sections that `sections.rs` declares, and each kind of setting in them.

use super::section::Section;
use super::settings::Number;
use super::{Problem, Sizing};

/// A section whose settings are declared.
pub(super) trait Declared: Sized {
    const NAME: &'static str;

    /// Takes the declared settings, and leaves any others.
    fn read(section: &mut Section) -> Result<Self, Problem>;

    /// The settings as commented TOML, without a header.
    fn lines(&self, sizing: &Sizing) -> String;

    /// The numeric settings.
    fn numbers() -> Vec<Number>;

    /// Takes the whole section from the file.
    fn load(root: &mut Section) -> Result<Self, Problem> {
        let mut section = root.section(Self::NAME)?;
        let config = Self::read(&mut section)?;
        section.end()?;
        Ok(config)
    }

    fn text(&self, sizing: &Sizing) -> String {
        format!("[{}]\n{}", Self::NAME, self.lines(sizing))
    }
}

impl Number {
    pub(super) fn read(&self, section: &mut Section) -> Result<u64, Problem> {
        section.number(self)
    }

    pub(super) fn lines(&self, section: &'static str, sizing: &Sizing, value: u64) -> String {
        if Sizing::derives(section, self.key) {
            sizing.line(self, value)
        } else {
            sizing.rate_line(section, self, value)
        }
    }

    pub(super) fn into_number(self) -> Option<Number> {
        Some(self)
    }
}

/// A setting that is true or false.
pub(super) struct Flag {
    key: &'static str,
    pub(super) default: bool,
    about: &'static str,
}

impl Flag {
    pub(super) fn new(key: &'static str, default: bool, about: &'static str) -> Flag {
        Flag { key, default, about }
    }

    pub(super) fn read(&self, section: &mut Section) -> Result<bool, Problem> {
        section.flag(self.key, self.default)
    }

    pub(super) fn lines(&self, _section: &str, _: &Sizing, value: bool) -> String {
        format!("# {} (default {}).\n{} = {value}\n", self.about, self.default, self.key)
    }

    pub(super) fn into_number(self) -> Option<Number> {
        None
    }
}

/// A setting that is one of several words.
pub(super) struct Word<T> {
    key: &'static str,
    words: Vec<(&'static str, T)>,
    name: fn(T) -> &'static str,
    pub(super) default: T,
    about: &'static str,
}

impl<T: Copy + Default> Word<T> {
    pub(super) fn new(
        key: &'static str,
        values: impl IntoIterator<Item = T>,
        name: fn(T) -> &'static str,
        about: &'static str,
    ) -> Word<T> {
        let words = values.into_iter().map(|value| (name(value), value)).collect();
        Word { key, words, name, default: T::default(), about }
    }

    pub(super) fn read(&self, section: &mut Section) -> Result<T, Problem> {
        section.word(self.key, &self.words, self.default)
    }

    pub(super) fn lines(&self, _section: &str, _: &Sizing, value: T) -> String {
        let [default, value] = [self.default, value].map(self.name);
        format!("# {} (default {default}).\n{} = \"{value}\"\n", self.about, self.key)
    }

    pub(super) fn into_number(self) -> Option<Number> {
        None
    }
}
