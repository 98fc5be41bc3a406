//! Converts an input to UTF-8 without a byte order mark. UTF-8 passes through untouched.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

use super::input::{BUFFER_BYTES, Input};

/// The byte order mark of UTF-8.
pub const BOM: &[u8] = b"\xef\xbb\xbf";

/// Parses the argument of `--encoding`.
pub fn named(label: &str) -> Result<&'static Encoding, String> {
    let found = [label.to_owned(), label.replace('-', "")]
        .iter()
        .find_map(|label| Encoding::for_label_no_replacement(label.as_bytes()));
    found.ok_or_else(|| "unknown encoding; expected a name like utf-8, utf-16le, windows-1252 or shift_jis".to_owned())
}

/// The input as UTF-8. A byte order mark overrides the `named` encoding.
pub fn decoded(mut input: Input, named: Option<&'static Encoding>) -> io::Result<Input> {
    let mut start = Vec::new();
    input.as_mut().take(4).read_to_end(&mut start)?;
    let (encoding, mark_bytes) = match (start.as_slice(), Encoding::for_bom(&start), named) {
        (b"\xff\xfe\0\0" | b"\0\0\xfe\xff", ..) => return Err(invalid("it is in UTF-32; save it as UTF-8")),
        (b"PK\x03\x04" | b"\xd0\xcf\x11\xe0", ..) => {
            return Err(invalid("it is a workbook or a zip archive; save it as CSV, or unpack it"));
        }
        ([0x1f, 0x8b, ..], ..) => return Err(invalid("it is compressed with gzip; unpack it, or end its name in .gz")),
        (_, Some(marked), _) => marked,
        (_, None, Some(named)) => (named, 0),
        ([1..=255, 0, 1..=255, 0], ..) => (UTF_16LE, 0),
        ([0, 1..=255, 0, 1..=255], ..) => (UTF_16BE, 0),
        _ => (UTF_8, 0),
    };

    let input = Cursor::new(start.split_off(mark_bytes)).chain(input);
    if encoding == UTF_8 {
        return Ok(Box::new(input));
    }

    let decoder = encoding.new_decoder_without_bom_handling();
    Ok(Box::new(BufReader::with_capacity(BUFFER_BYTES, Decoding { input, decoder, state: State::Reading })))
}

fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

/// A reader that converts to UTF-8. It fails at malformed bytes, which `encoding_rs_io` would replace silently. The
/// output buffer must have at least four bytes.
struct Decoding<R> {
    input: R,
    decoder: Decoder,
    state: State,
}

#[derive(PartialEq)]
enum State {
    Reading,
    Ended,
    Malformed,
}

impl<R: BufRead> Read for Decoding<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.state == State::Reading {
            let bytes = self.input.fill_buf()?;
            let is_last = bytes.is_empty();
            let (result, read, written) = self.decoder.decode_to_utf8_without_replacement(bytes, out, is_last);
            self.input.consume(read);
            match result {
                DecoderResult::Malformed(..) => self.state = State::Malformed,
                DecoderResult::InputEmpty if is_last => self.state = State::Ended,
                DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
            }

            if written > 0 {
                return Ok(written);
            }
        }

        match self.state {
            State::Malformed => {
                Err(invalid(format!("it is not valid {}; check --encoding", self.decoder.encoding().name())))
            }
            State::Reading | State::Ended => Ok(0),
        }
    }
}
