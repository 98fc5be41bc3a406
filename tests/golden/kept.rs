//! The files of `data/`: bytes in hex, of one thing each.
//!
//! A file is written once and never changed. `.ci/run soak golden` writes the missing ones. A format that changes gets
//! new names in a directory of its own version, and the old files stay with the tests that decode them. A name
//! without a directory is in `v1`; the formats of later cluster levels are named `v2/...` and so on.
#![allow(clippy::disallowed_methods, reason = "the files are the test's own, not the store's")]

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;

use bytes::Bytes;

/// The kept bytes of `name`, which must be `bytes`: what is written today is what was always written.
pub fn golden(name: &str, bytes: &[u8]) -> Bytes {
    let kept = kept(name, bytes);
    assert_eq!(
        hex(bytes),
        hex(&kept),
        "{name} is now encoded (left) unlike the bytes that are kept (right): data of earlier builds would be unreadable"
    );
    kept
}

/// The kept bytes of `name`, for what may be written in many ways and must be readable in all of them. `bytes` are
/// written if the file is missing and writing was asked for.
pub fn kept(name: &str, bytes: &[u8]) -> Bytes {
    let path = data().join(if name.contains('/') { "" } else { "v1" }).join(name).with_extension("hex");
    if !path.exists() {
        assert!(crate::soak::is_set("write"), "{} is missing; write it with: .ci/run soak golden", path.display());
        fs::create_dir_all(path.parent().expect("a directory")).expect("the directory of the level");
        let mut file = File::create_new(&path).expect("a new file");
        file.write_all(hex(bytes).as_bytes()).expect("written");
    }
    let text = fs::read_to_string(&path).expect("a readable file");
    let digits: Vec<u8> = text.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
    let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).expect("ASCII"), 16).expect("hex digits");
    digits.chunks(2).map(byte).collect()
}

/// The samples in `v2` whose names begin with `prefix`.
pub fn level_2(prefix: &str) -> Vec<Bytes> {
    let paths = fs::read_dir(data().join("v2")).expect("a directory").map(|entry| entry.expect("an entry").path());
    let names = paths.filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned()));
    names.filter(|name| name.starts_with(prefix)).map(|name| kept(&format!("v2/{name}"), &[])).collect()
}

/// Tests run in their package's directory. With an absolute path, `.ci/cache` could not keep their programs.
fn data() -> PathBuf {
    PathBuf::from("tests/golden/data")
}

/// Pairs of digits, 32 to a line, which is how they are kept.
fn hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for line in bytes.chunks(32) {
        let pairs: Vec<String> = line.iter().map(|byte| format!("{byte:02x}")).collect();
        writeln!(text, "{}", pairs.join(" ")).expect("a string takes all");
    }
    text
}
