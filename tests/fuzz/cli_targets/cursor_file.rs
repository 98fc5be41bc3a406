#![no_main]
//! See `client/src/cli/data/import/fuzz.rs`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| trefoil_client::fuzz::cursor_file(data));
