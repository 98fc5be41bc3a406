//! Runs the fuzz targets for CQL on seeded mutations of their samples. Statements are mutated token by token, so that
//! many get past the parser.

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::{soak, targets};

/// Constants at the edges of their types.
const EDGES: &str = "0 -1 2147483647 -2147483648 9223372036854775807 -9223372036854775808 1e308 4.9e-324 -0.0 NaN \
    -Infinity 1e-10000 1e2147483647 1e9999 23000.5 '' 'é' 0x 0xff NULL 0s -1mo 2147483647mo 2147483647d 1mo2147483647d \
    9223372036854775807ns '+999999999-12-31T24:00-18' '-5877641-06-23' 00000000-0000-1000-0000-000000000000 ? {} []";

#[test]
fn samples_are_accepted() {
    for sample in targets::statement_samples() {
        assert!(targets::is_statement(&sample), "{}", String::from_utf8_lossy(&sample));
    }
    for sample in targets::frame_samples() {
        assert!(targets::is_request(&sample), "{sample:02x?}");
    }
}

#[test]
fn values_survive_plain_json() {
    run(targets::plain_json, |rng| {
        let mut document = targets::plain_json_sample();
        damage(&mut document, rng);
        document
    });
}

#[test]
fn mutated_statements_never_panic() {
    let samples = targets::statement_samples();
    let words = |text: &[u8]| text.split(|byte| *byte == b' ').map(<[u8]>::to_vec).collect::<Vec<_>>();
    let (all, edges) = (words(&samples.join(&b' ')), words(EDGES.as_bytes()));
    // The first byte tells names, numbers, strings and each symbol apart.
    let class = |word: &[u8]| word.first().map(|byte| if byte.is_ascii_lowercase() { b'a' } else { *byte });
    run(targets::cql_statement, |rng| {
        let mut statement = words(samples.choose(rng).unwrap());
        for _ in 0..rng.random_range(1..4) {
            let at = rng.random_range(0..statement.len());
            let own = class(&statement[at]);
            match rng.random_range(0..10) {
                0 => statement.insert(at, all.choose(rng).unwrap().clone()),
                1 => damage(&mut statement[at], rng),
                2..5 if own.is_some_and(|byte| byte == b'a' || byte.is_ascii_digit() || byte == b'\'') => {
                    statement[at] = edges.choose(rng).unwrap().clone();
                }
                _ => {
                    statement[at] = all
                        .choose_iter(rng)
                        .unwrap()
                        .take(50)
                        .find(|word| class(word) == own)
                        .cloned()
                        .unwrap_or_default()
                }
            }
        }
        statement.join(&b' ')
    });
}

#[test]
fn mutated_frames_never_panic() {
    let samples = targets::frame_samples();
    run(targets::cql_frame, |rng| {
        let mut bytes = samples.choose(rng).unwrap().clone();
        if rng.random() {
            bytes.extend(samples.choose(rng).unwrap());
        }
        for _ in 0..rng.random_range(1..4) {
            damage(&mut bytes, rng);
        }
        bytes
    });
}

/// Changes one byte, mostly near the start or the end, where the lengths are.
fn damage(bytes: &mut Vec<u8>, rng: &mut StdRng) {
    let distance = rng.random_range(0..=bytes.len().min(50));
    let at = if rng.random() { distance } else { bytes.len() - distance };
    let byte = *[0, 1, 0x7f, 0x80, 0xff, b'9', rng.random()].choose(rng).unwrap();
    match rng.random_range(0..6) {
        0 => bytes.insert(at, byte),
        _ if at == bytes.len() => {}
        1 => _ = bytes.remove(at),
        _ => bytes[at] = byte,
    }
}

/// Runs the given seeds, or as a soak as many as fit in `seconds`.
#[allow(clippy::disallowed_methods, clippy::print_stdout, reason = "a soak is timed, and reports its work")]
fn run(target: fn(&[u8]), input: impl Fn(&mut StdRng) -> Vec<u8>) {
    let deadline = soak::parameter("seconds").map(|seconds| Instant::now() + Duration::from_secs(seconds));
    let is_in_time = |_: &u64| deadline.is_none_or(|deadline| Instant::now() < deadline);
    let mut count = 0;
    for seed in soak::seeds(2_000).take_while(is_in_time) {
        let bytes = input(&mut StdRng::seed_from_u64(seed));
        assert!(std::panic::catch_unwind(|| target(&bytes)).is_ok(), "seed={seed}: {}", bytes.escape_ascii());
        count += 1;
    }
    println!("{count} inputs");
}
