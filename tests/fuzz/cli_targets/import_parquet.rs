#![no_main]
//! See `client/src/cli/import/fuzz.rs`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    trefoil_client::fuzz::import_parquet(data);
});
