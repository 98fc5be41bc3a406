//! Reads a file of CQL statements.

use std::io::Read;

use crate::terminal::error::{Error, Result};

/// The name of the file in messages; `-` is the standard input.
pub fn name(file: &str) -> &str {
    if file == "-" { "the standard input" } else { file }
}

/// The file's text: UTF-8, or UTF-16 with a byte order mark, as PowerShell writes it.
pub fn read(file: &str, bytes_max: usize) -> Result<String> {
    let mut bytes = Vec::new();
    let limit = bytes_max as u64 + 1;
    let read = match file {
        "-" => std::io::stdin().take(limit).read_to_end(&mut bytes),
        file => std::fs::File::open(file).and_then(|file| file.take(limit).read_to_end(&mut bytes)),
    };
    read.map_err(|source| Error::io("read", file, source))?;

    let invalid = |reason: String| Error::io("read", name(file), std::io::Error::other(reason));
    if bytes.len() > bytes_max {
        return Err(invalid(format!("it is longer than {} MiB; split it", bytes_max >> 20)));
    }
    match encoding_rs::UTF_8.decode(&bytes) {
        (text, _, false) => Ok(without_cqlsh_warning(text.into_owned())),
        (text, encoding, true) => {
            let line = text.chars().take_while(|c| *c != char::REPLACEMENT_CHARACTER).filter(|c| *c == '\n').count();
            Err(invalid(format!("line {} is not valid {}; save the file as UTF-8", line + 1, encoding.name())))
        }
    }
}

/// Comments out the warning about the server's version that cqlsh writes before a dump. Line numbers do not change.
fn without_cqlsh_warning(mut text: String) -> String {
    if text.starts_with("WARNING: cqlsh was built against") {
        text.insert_str(0, "-- ");
    }
    text
}

#[cfg(test)]
mod tests {
    use trefoil_meta::cql::{Script, Settings};

    use super::*;

    #[test]
    fn a_dump_may_begin_with_the_version_warning_of_cqlsh() {
        let dump = "WARNING: cqlsh was built against 5.0.0, but this server is 5.0.9.\n\nCREATE KEYSPACE k;";
        let script = Script::parse(&without_cqlsh_warning(dump.to_owned()), &Settings::default());
        assert_eq!((script.items.len(), script.problems.len()), (1, 0));
    }
}
