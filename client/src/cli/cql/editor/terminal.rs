//! The terminal: its raw mode, and the keys that its bytes stand for.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Stdin, Write};

use rustix::process::{Signal, kill_current_process_group};
use rustix::termios::{self, InputModes, LocalModes, OptionalActions, SpecialCodeIndex, Termios};
use tokio::runtime::Handle;

use super::line::{Edit, Motion};

/// The width of a terminal that reports none.
const DEFAULT_COLUMNS: usize = 80;
/// The longest parameters of an escape sequence that are kept, in bytes.
const SEQUENCE_BYTES_MAX: usize = 16;
/// Makes the terminal mark pasted text, so that its tabs and line ends are not taken for keys.
const MARK_PASTES: [&str; 2] = ["\x1b[?2004h", "\x1b[?2004l"];
const PASTE_END: &[u8] = b"\x1b[201~";

/// What a key asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum Key {
    /// Typed or pasted.
    Text(String),
    /// Changes the line.
    Edit(Edit),
    /// Enter.
    Enter,
    /// Ctrl-C.
    Interrupt,
    /// Ctrl-D.
    DeleteOrEnd,
    /// Tab.
    Complete,
    /// Up.
    Older,
    /// Down.
    Newer,
    /// Ctrl-R.
    Search,
    /// Ctrl-L.
    ClearScreen,
    /// Ctrl-Z.
    Suspend,
    /// Any other key, or bytes that are not UTF-8.
    Unknown,
}

/// The terminal of the standard input.
pub struct Terminal {
    input: BufReader<Stdin>,
    output: Box<dyn Write + Send>,
    /// In raw mode, the settings to restore.
    saved: Option<Termios>,
}

impl Terminal {
    /// Opens it so that the prompt is visible even if the output is redirected.
    pub fn open() -> Terminal {
        let output: Box<dyn Write + Send> = match File::options().write(true).open("/dev/tty") {
            Ok(terminal) => Box::new(terminal),
            Err(_) => Box::new(io::stderr()),
        };
        Terminal { input: BufReader::new(io::stdin()), output, saved: None }
    }

    /// Whether it cannot move its cursor.
    pub fn is_dumb(&self) -> bool {
        std::env::var_os("TERM").is_some_and(|name| name == "dumb")
    }

    /// Reads a line without editing. `None` at the end of the input.
    pub fn read_plain(&mut self, prompt: &str) -> io::Result<Option<String>> {
        self.write(prompt)?;
        self.input.by_ref().lines().next().transpose()
    }

    /// Passes on every key at once, without an echo or a signal.
    pub fn enter_raw_mode(&mut self) -> io::Result<()> {
        let saved = termios::tcgetattr(io::stdin())?;
        let mut raw = saved.clone();
        raw.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG | LocalModes::IEXTEN);
        raw.input_modes.remove(InputModes::ICRNL);
        raw.special_codes[SpecialCodeIndex::VMIN] = 1;
        raw.special_codes[SpecialCodeIndex::VTIME] = 0;
        termios::tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        self.saved = Some(saved);
        self.write(MARK_PASTES[0])
    }

    /// Restores the settings.
    pub fn leave_raw_mode(&mut self) -> io::Result<()> {
        let Some(saved) = self.saved.take() else { return Ok(()) };
        termios::tcsetattr(io::stdin(), OptionalActions::Now, &saved)?;
        self.write(MARK_PASTES[1])
    }

    /// Stops the job, and returns when it continues.
    pub fn suspend(&mut self) -> io::Result<()> {
        self.leave_raw_mode()?;
        // The signal goes to the main thread, which runs the tasks. If this thread sent it, it would run on and be in
        // raw mode again before the process stops.
        let runtime = Handle::current();
        runtime.block_on(runtime.spawn(async { kill_current_process_group(Signal::TSTP) }))??;
        self.enter_raw_mode()
    }

    /// Its width.
    pub fn columns(&self) -> usize {
        let size = termios::tcgetwinsize(io::stdin()).ok().filter(|size| size.ws_col > 0);
        size.map_or(DEFAULT_COLUMNS, |size| size.ws_col.into())
    }

    /// Writes text and escape sequences as they are.
    pub fn write(&mut self, text: &str) -> io::Result<()> {
        self.output.write_all(text.as_bytes())
    }

    /// Whether more input has already been read.
    pub fn has_pending_keys(&self) -> bool {
        !self.input.buffer().is_empty()
    }

    /// Waits for a key.
    pub fn key(&mut self) -> io::Result<Key> {
        read_key(&mut self.input)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.leave_raw_mode();
    }
}

/// Decodes the next key.
pub fn read_key(input: &mut impl BufRead) -> io::Result<Key> {
    let (moving, deleting) = (|motion| Key::Edit(Edit::Move(motion)), |motion| Key::Edit(Edit::Delete(motion)));
    Ok(match byte(input)? {
        b'\r' | b'\n' => Key::Enter,
        b'\t' => Key::Complete,
        0x7f => deleting(Motion::Left),
        0x1b => match byte(input)? {
            b'[' | b'O' => sequence(input)?,
            b'b' => moving(Motion::WordLeft),
            b'f' => moving(Motion::WordRight),
            b'd' => deleting(Motion::WordRight),
            0x7f => deleting(Motion::WordLeft),
            _ => Key::Unknown,
        },
        control @ ..0x20 => match control + b'@' {
            b'A' => moving(Motion::Start),
            b'B' => moving(Motion::Left),
            b'C' => Key::Interrupt,
            b'D' => Key::DeleteOrEnd,
            b'E' => moving(Motion::End),
            b'F' => moving(Motion::Right),
            b'H' => deleting(Motion::Left),
            b'K' => deleting(Motion::End),
            b'L' => Key::ClearScreen,
            b'N' => Key::Newer,
            b'P' => Key::Older,
            b'R' => Key::Search,
            b'U' => deleting(Motion::Start),
            b'W' => deleting(Motion::WordLeft),
            b'Y' => Key::Edit(Edit::Yank),
            b'Z' => Key::Suspend,
            _ => Key::Unknown,
        },
        first => {
            let mut bytes = vec![first];
            while bytes.len() < first.leading_ones() as usize && matches!(input.fill_buf()?, [0x80..0xc0, ..]) {
                bytes.push(byte(input)?);
            }
            String::from_utf8(bytes).map_or(Key::Unknown, Key::Text)
        }
    })
}

/// The rest of an escape sequence: parameters, then a letter or `~`.
fn sequence(input: &mut impl BufRead) -> io::Result<Key> {
    let mut parameters = Vec::new();
    let last = loop {
        match byte(input)? {
            parameter @ b' '..=b'?' if parameters.len() < SEQUENCE_BYTES_MAX => parameters.push(parameter),
            last => break last,
        }
    };
    let moving = |motion| Key::Edit(Edit::Move(motion));
    Ok(match (parameters.as_slice(), last) {
        (_, b'A') => Key::Older,
        (_, b'B') => Key::Newer,
        ([], b'C') => moving(Motion::Right),
        ([], b'D') => moving(Motion::Left),
        // With Ctrl or Alt.
        (_, b'C') => moving(Motion::WordRight),
        (_, b'D') => moving(Motion::WordLeft),
        (_, b'H') | (b"1" | b"7", b'~') => moving(Motion::Start),
        (_, b'F') | (b"4" | b"8", b'~') => moving(Motion::End),
        (b"3", b'~') => Key::Edit(Edit::Delete(Motion::Right)),
        (b"200", b'~') => paste(input)?,
        _ => Key::Unknown,
    })
}

fn paste(input: &mut impl BufRead) -> io::Result<Key> {
    let mut bytes = Vec::new();
    while !bytes.ends_with(PASTE_END) {
        bytes.push(byte(input)?);
    }
    bytes.truncate(bytes.len() - PASTE_END.len());
    Ok(String::from_utf8(bytes).map_or(Key::Unknown, |text| Key::Text(text.replace("\r\n", "\n").replace('\r', "\n"))))
}

fn byte(input: &mut impl BufRead) -> io::Result<u8> {
    let mut byte = [0];
    input.read_exact(&mut byte).map(|()| byte[0])
}
