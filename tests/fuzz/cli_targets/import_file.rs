#![no_main]
//! See `client/cli/data/import/fuzz.rs`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| trefoil_cli::fuzz::import_file(data));
