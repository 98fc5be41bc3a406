//! SHA-256, which identifies files and objects and verifies their integrity.
//!
//! Every byte that is written to an SSTable, uploaded or scrubbed is hashed, so the choice of library matters: on
//! processors without SHA instructions, a slower one took two thirds of a restore's CPU time.

use std::fmt;

use aws_lc_rs::digest::{Context, SHA256, digest};

/// An incremental SHA-256 hasher.
#[derive(Clone)]
pub struct Sha256(Context);

impl Default for Sha256 {
    fn default() -> Sha256 {
        Sha256::new()
    }
}

impl fmt::Debug for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sha256")
    }
}

impl Sha256 {
    /// Creates a hasher without input.
    pub fn new() -> Sha256 {
        Sha256(Context::new(&SHA256))
    }

    /// The hash of `bytes`.
    pub fn of(bytes: impl AsRef<[u8]>) -> [u8; 32] {
        array(&digest(&SHA256, bytes.as_ref()))
    }

    /// Adds bytes to the input.
    pub fn update(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.update(bytes.as_ref());
    }

    /// The hash of all input.
    pub fn finish(self) -> [u8; 32] {
        array(&self.0.finish())
    }
}

fn array(digest: &aws_lc_rs::digest::Digest) -> [u8; 32] {
    std::array::from_fn(|at| digest.as_ref()[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// By another library, whatever the pieces.
    #[test]
    fn it_is_sha_256() {
        let bytes: Vec<u8> = (0..1_000_u32).map(|number| (number * number) as u8).collect();
        for (len, piece) in [(0, 1), (1, 1), (55, 7), (56, 56), (64, 9), (1_000, 63), (1_000, 1_000)] {
            let mut hash = Sha256::new();
            bytes[..len].chunks(piece).for_each(|piece| hash.update(piece));
            let expected: [u8; 32] = <sha2::Sha256 as sha2::Digest>::digest(&bytes[..len]).into();
            assert_eq!((hash.finish(), Sha256::of(&bytes[..len])), (expected, expected), "{len} bytes by {piece}");
        }
    }
}
