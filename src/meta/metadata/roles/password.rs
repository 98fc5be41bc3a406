//! The stored hash of a role's password: Argon2id or an imported bcrypt hash.

use std::fmt;
use std::ops::RangeInclusive;

/// The Argon2id hash (version 0x13, one lane) of a password, or an imported bcrypt hash. `Debug` shows none of it.
#[derive(Clone, PartialEq, Eq)]
pub struct PasswordHash {
    /// The memory cost, in KiB. It is 0 exactly for bcrypt, which has none.
    pub memory_kib: u32,
    /// The number of passes over that memory, or bcrypt's cost.
    pub passes: u32,
    /// Random, and new with every password change. Imported hashes may share one.
    pub salt: [u8; 16],
    /// The output of Argon2id, or that of bcrypt followed by zeros.
    pub digest: [u8; 32],
}

impl PasswordHash {
    /// The costs that a bcrypt hash may have. Each step doubles the time for which a login holds up the others.
    pub const BCRYPT_COSTS: RangeInclusive<u32> = 4..=12;

    /// The size of bcrypt's digest.
    pub(super) const BCRYPT_BYTES: usize = 23;

    /// A bcrypt hash; `None` if its cost is not allowed.
    pub fn bcrypt(cost: u32, salt: [u8; 16], output: [u8; 23]) -> Option<PasswordHash> {
        let mut digest = [0; 32];
        digest[..Self::BCRYPT_BYTES].copy_from_slice(&output);
        Self::BCRYPT_COSTS.contains(&cost).then_some(PasswordHash { memory_kib: 0, passes: cost, salt, digest })
    }

    /// Whether it is an imported bcrypt hash.
    pub fn is_bcrypt(&self) -> bool {
        self.memory_kib == 0
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(..)")
    }
}
