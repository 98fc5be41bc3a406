//! Line editing and the history file. Reading blocks, so the runtime needs a worker thread to keep connections alive.

use std::io;
use std::path::PathBuf;

use parking_lot::Mutex;
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::Validator;
use rustyline::{Behavior, CompletionType, Config, Context, Helper};

use crate::terminal::error::{Error, Result};
use crate::terminal::output;

/// The maximum number of inputs that the history keeps.
const HISTORY_ENTRIES_MAX: usize = 1_000;

/// Given a line and the cursor's offset, returns the offset of the word to replace, and its replacements. It may block.
pub type Completion = Box<dyn Fn(&str, usize) -> (usize, Vec<String>) + Send>;

/// The result of reading from the terminal.
pub enum Input {
    /// A line, or several pasted ones.
    Line(String),
    /// Ctrl-C.
    Interrupted,
    /// Ctrl-D.
    End,
}

/// The terminal's line editor.
pub struct Editor {
    lines: Mutex<rustyline::Editor<Completing, FileHistory>>,
    /// The history file. It is `None` if there is none, or after it has failed once.
    history: Mutex<Option<PathBuf>>,
}

impl Editor {
    /// Opens the terminal and loads the history. A history file that cannot be used only causes a warning.
    pub fn open(history: Option<PathBuf>) -> Result<Editor> {
        let config = Config::builder().max_history_size(HISTORY_ENTRIES_MAX).map_err(failed)?;
        // The prompt goes to the terminal even if results are redirected.
        let config = config.completion_type(CompletionType::List).behavior(Behavior::PreferTerm).build();
        let lines = Mutex::new(rustyline::Editor::with_config(config).map_err(failed)?);

        // Saving changes the file's mode, which must not happen to /dev/null.
        let history = history.filter(|path| path.is_file() || !path.exists());
        let editor = Editor { lines, history: Mutex::new(history) };
        editor.with_history(|path| if path.exists() { editor.lines.lock().load_history(path) } else { Ok(()) });
        Ok(editor)
    }

    /// Reads a line. Call it on the main thread: on any other, Ctrl-Z would stop the process only after the editor has
    /// taken the terminal back.
    pub fn read(&self, prompt: &str, completion: Option<Completion>) -> Result<Input> {
        let mut lines = self.lines.lock();
        lines.set_helper(completion.map(Completing));
        match tokio::task::block_in_place(|| lines.readline(prompt)) {
            Ok(line) => Ok(Input::Line(line)),
            Err(ReadlineError::Interrupted) => Ok(Input::Interrupted),
            Err(ReadlineError::Eof) => Ok(Input::End),
            Err(ReadlineError::Io(error)) if error.kind() == io::ErrorKind::InvalidData => {
                output::note("error: the input is not valid UTF-8; check the terminal's encoding");
                Ok(Input::Interrupted)
            }
            Err(error) => Err(failed(error)),
        }
    }

    /// Adds an input to the history, and at once to its file.
    pub fn remember(&self, input: &str) {
        let mut lines = self.lines.lock();
        if matches!(lines.add_history_entry(input), Ok(true)) {
            self.with_history(|path| lines.append_history(path));
        }
    }

    fn with_history(&self, action: impl FnOnce(&PathBuf) -> rustyline::Result<()>) {
        let mut history = self.history.lock();
        if let Some(path) = &*history
            && let Err(error) = action(path)
        {
            output::note(&format!("warning: cannot keep the history in {}: {error}", path.display()));
            *history = None;
        }
    }
}

fn failed(error: ReadlineError) -> Error {
    Error::io("read from", "the terminal", io::Error::other(error))
}

struct Completing(Completion);

impl Completer for Completing {
    type Candidate = String;

    fn complete(&self, line: &str, cursor: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        Ok((self.0)(line, cursor))
    }
}

impl Hinter for Completing {
    type Hint = String;
}

impl Highlighter for Completing {}
impl Validator for Completing {}
impl Helper for Completing {}
