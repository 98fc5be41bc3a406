//! A line editor with history and completion, and the keys of readline's Emacs mode.

mod history;
mod line;
mod screen;
mod terminal;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::cli::error::{Error, Result};
use history::History;
use line::{Edit, Line};
use screen::Screen;
use terminal::{Key, Terminal};

/// The most completions that Tab lists.
const LISTED_WORDS_MAX: usize = 200;

/// Given a line and the cursor's offset, returns the offset of the word to replace, and its replacements. It may block.
pub type Completion = Box<dyn Fn(&str, usize) -> (usize, Vec<String>) + Send>;

/// What the user typed.
pub enum Input {
    /// A line, or several that were pasted or recalled.
    Line(String),
    /// Ctrl-C.
    Interrupted,
    /// Ctrl-D.
    End,
}

/// The terminal's line editor.
pub struct Editor(Arc<Mutex<(Terminal, History)>>);

impl Editor {
    /// Opens the terminal, and loads the history from this file.
    pub fn open(history: Option<PathBuf>) -> Editor {
        Editor(Arc::new(Mutex::new((Terminal::open(), History::load(history)))))
    }

    /// Reads a line, on a thread of its own so that the client's connections stay alive.
    pub async fn read(&self, prompt: String, completion: Option<Completion>) -> Result<Input> {
        let shared = self.0.clone();
        let reading = tokio::task::spawn_blocking(move || {
            let (terminal, history) = &mut *shared.lock();
            if terminal.is_dumb() {
                return Ok(terminal.read_plain(&prompt)?.map_or(Input::End, Input::Line));
            }
            terminal.enter_raw_mode()?;
            let (line, screen, entries) = (Line::default(), Screen::default(), history.entries());
            let reader = Reader { terminal, prompt, completion, line, screen, entries, recalled: entries.len() };
            let input = reader.read();
            terminal.leave_raw_mode().and(input)
        });
        let input = reading.await.unwrap_or_else(|panic| Err(panic.into()));
        input.map_err(|source| Error::io("read from", "the terminal", source))
    }

    /// Adds an input to the history.
    pub fn remember(&self, input: &str) {
        self.0.lock().1.add(input);
    }
}

/// The editing of one line.
struct Reader<'a> {
    terminal: &'a mut Terminal,
    prompt: String,
    completion: Option<Completion>,
    line: Line,
    screen: Screen,
    entries: &'a [String],
    /// The index of the entry that the line came from; the number of entries for a new line.
    recalled: usize,
}

impl Reader<'_> {
    fn read(mut self) -> io::Result<Input> {
        let mut draft = String::new();
        loop {
            if !self.terminal.has_pending_keys() {
                self.draw(None)?;
            }
            let key = match self.terminal.key()? {
                Key::Search => self.search()?,
                key => key,
            };
            match key {
                Key::Enter => return self.leave("").map(|()| Input::Line(self.line.text().to_owned())),
                Key::Interrupt => return self.leave("^C").map(|()| Input::Interrupted),
                Key::DeleteOrEnd if self.line.text().is_empty() => return self.leave("").map(|()| Input::End),
                Key::DeleteOrEnd => self.line.apply(Edit::Delete(line::Motion::Right)),
                Key::Text(text) => self.line.insert(&text),
                Key::Edit(edit) => self.line.apply(edit),
                Key::Complete => self.complete()?,
                Key::Older if self.recalled > 0 => self.recall(self.recalled - 1, &mut draft),
                Key::Newer if self.recalled < self.entries.len() => self.recall(self.recalled + 1, &mut draft),
                Key::ClearScreen => self.terminal.write(self.screen.clear())?,
                Key::Suspend => self.leave("").and_then(|()| self.terminal.suspend())?,
                Key::Older | Key::Newer | Key::Search | Key::Unknown => {}
            }
        }
    }

    fn draw(&mut self, prompt: Option<&str>) -> io::Result<()> {
        let (before, after) = self.line.halves();
        let before = format!("{}{before}", prompt.unwrap_or(&self.prompt));
        self.terminal.write(&self.screen.draw(&before, after, self.terminal.columns()))
    }

    /// Shows the line for the last time, and moves below it.
    fn leave(&mut self, mark: &str) -> io::Result<()> {
        let text = format!("{}{}{mark}", self.prompt, self.line.text());
        let drawn = std::mem::take(&mut self.screen).draw(&text, "", self.terminal.columns());
        self.terminal.write(&(drawn + "\r\n"))
    }

    /// `draft` keeps the new line while an entry is shown.
    fn recall(&mut self, index: usize, draft: &mut String) {
        if self.recalled == self.entries.len() {
            self.line.text().clone_into(draft);
        }
        self.recalled = index;
        self.line.set(self.entries.get(index).unwrap_or(draft));
    }

    /// Searches the history backwards while the user types, and returns the key that ends the search.
    fn search(&mut self) -> io::Result<Key> {
        let (mut wanted, mut found, mut state) = (String::new(), self.entries.len(), "search");
        loop {
            self.draw(Some(&format!("({state} '{wanted}') ")))?;
            let mut end = self.entries.len();
            match self.terminal.key()? {
                Key::Text(text) => wanted += &text.to_lowercase(),
                Key::Edit(Edit::Delete(line::Motion::Left)) => drop(wanted.pop()),
                Key::Search => end = found,
                key => return Ok(key),
            }
            state = "no match for";
            if let Some(index) = self.entries[..end].iter().rposition(|entry| entry.to_lowercase().contains(&wanted)) {
                (found, state) = (index, "search");
                self.line.set(&self.entries[index]);
            }
        }
    }

    /// Inserts as much as all completions share, or else lists them.
    fn complete(&mut self) -> io::Result<()> {
        let Some(completion) = &self.completion else { return Ok(()) };
        let typed = self.line.halves().0;
        let (start, words) = completion(self.line.text(), typed.len());
        let Some(shared) = words.iter().map(String::as_str).reduce(common_prefix) else { return Ok(()) };
        if words.len() == 1 || shared.len() > typed.len() - start {
            self.line.replace_from(start, shared);
            return Ok(());
        }
        self.leave("")?;
        let listed = words[..words.len().min(LISTED_WORDS_MAX)].join("  ");
        self.terminal.write(&format!("{listed}{}\r\n", if words.len() > LISTED_WORDS_MAX { "  ..." } else { "" }))
    }
}

fn common_prefix<'a>(one: &'a str, other: &'a str) -> &'a str {
    let length = one.chars().zip(other.chars()).take_while(|(a, b)| a == b).map(|(a, _)| a.len_utf8()).sum();
    &one[..length]
}

#[cfg(test)]
mod tests;
