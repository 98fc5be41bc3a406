//! The text that is being edited, and its cursor.

/// A change other than typing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Edit {
    /// Moves the cursor.
    Move(Motion),
    /// Deletes from the cursor to where it would move.
    Delete(Motion),
    /// Inserts the words that were deleted last.
    Yank,
}

/// A place relative to the cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Motion {
    /// The previous character.
    Left,
    /// The next character.
    Right,
    /// The start of the previous word.
    WordLeft,
    /// The end of the next word.
    WordRight,
    /// The start of the text.
    Start,
    /// The end of the text.
    End,
}

/// A text and a cursor, which is always between two characters.
#[derive(Debug, Default)]
pub struct Line {
    text: String,
    cursor: usize,
    deleted: String,
}

impl Line {
    /// The whole text.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The text before and after the cursor.
    pub fn halves(&self) -> (&str, &str) {
        self.text.split_at(self.cursor)
    }

    /// Replaces the text, and moves to its end.
    pub fn set(&mut self, text: &str) {
        (self.text, self.cursor) = (text.to_owned(), text.len());
    }

    /// Inserts at the cursor.
    pub fn insert(&mut self, text: &str) {
        self.replace_from(self.cursor, text);
    }

    /// Replaces the text from `start` to the cursor.
    pub fn replace_from(&mut self, start: usize, text: &str) {
        self.text.replace_range(start..self.cursor, text);
        self.cursor = start + text.len();
    }

    /// Makes a change.
    pub fn apply(&mut self, edit: Edit) {
        match edit {
            Edit::Move(motion) => self.cursor = self.target(motion),
            Edit::Delete(motion) => {
                let target = self.target(motion);
                let range = target.min(self.cursor)..target.max(self.cursor);
                self.cursor = range.start;
                let deleted: String = self.text.drain(range).collect();
                if !matches!(motion, Motion::Left | Motion::Right) && !deleted.is_empty() {
                    self.deleted = deleted;
                }
            }
            Edit::Yank => self.insert(&self.deleted.clone()),
        }
    }

    fn target(&self, motion: Motion) -> usize {
        let (before, after) = self.halves();
        let is_word = |c: char| c.is_alphanumeric() || c == '_';
        match motion {
            Motion::Left => self.cursor - before.chars().next_back().map_or(0, char::len_utf8),
            Motion::Right => self.cursor + after.chars().next().map_or(0, char::len_utf8),
            Motion::WordLeft => before.trim_end_matches(|c| !is_word(c)).trim_end_matches(is_word).len(),
            Motion::WordRight => {
                self.text.len() - after.trim_start_matches(|c| !is_word(c)).trim_start_matches(is_word).len()
            }
            Motion::Start => 0,
            Motion::End => self.text.len(),
        }
    }
}
