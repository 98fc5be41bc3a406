//! Runs a target of `cli_targets` on saved inputs, with a stable compiler. `.ci/run` checks the targets through it.
//!
//! ```text
//! cargo run -p trefoil-cli --features fuzzing,parquet --example replay_cli -- import_parquet FILE...
//! ```
#![allow(unused_attributes, reason = "each target is also a crate of its own")]

extern crate self as libfuzzer_sys;

/// Takes the place of the macro of `libfuzzer-sys`.
#[macro_export]
macro_rules! fuzz_target {
    (|$data:ident: &[u8]| $body:expr) => {
        pub fn run($data: &[u8]) {
            $body
        }
    };
}

#[path = "cli_targets/cursor_file.rs"]
mod cursor_file;
#[path = "cli_targets/import_file.rs"]
mod import_file;
#[path = "cli_targets/import_parquet.rs"]
mod import_parquet;
#[path = "cli_targets/import_value.rs"]
mod import_value;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let run = match arguments.next().as_deref() {
        Some("cursor_file") => cursor_file::run,
        Some("import_file") => import_file::run,
        Some("import_parquet") => import_parquet::run,
        Some("import_value") => import_value::run,
        _ => return Err("expected cursor_file, import_file, import_parquet or import_value, and then files".into()),
    };
    for path in arguments {
        run(&std::fs::read(path)?);
    }
    Ok(())
}
