//! The cluster level, which decides the metadata entries and stored formats that a cluster may use.

use std::fmt;

/// A set of metadata entries and stored formats. Each level includes those below it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Level(pub u32);

impl Level {
    /// The formats of the first release.
    pub const ONE: Level = Level(1);
    /// Adds the entries and formats that `docs/formats.md` marks as level 2.
    pub const TWO: Level = Level(2);
    /// Adds the entries and formats that `docs/formats.md` marks as level 3.
    pub const THREE: Level = Level(3);
    /// Adds the entries and formats that `docs/formats.md` marks as level 4.
    pub const FOUR: Level = Level(4);
    /// Adds the entries and formats that `docs/formats.md` marks as level 5.
    pub const FIVE: Level = Level(5);
    /// Adds the entries and formats that `docs/formats.md` marks as level 6.
    pub const SIX: Level = Level(6);
    /// Adds the entries and formats that `docs/formats.md` marks as level 7.
    pub const SEVEN: Level = Level(7);
    /// The highest level that this build supports.
    pub const NEWEST: Level = Level::SEVEN;
    /// The level of the last release, and the lowest at which a node serves. An older cluster is raised to it when its
    /// nodes start.
    pub const RELEASED: Level = Level::SIX;

    /// The level in a protocol message. The first release sends none, which reads as 0.
    pub fn announced(number: u32) -> Level {
        Level(number).max(Level::ONE)
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
