//! The value of `--tenant`.

use std::str::FromStr;

/// The maximum number of tenants in one run.
pub const TENANTS_MAX: usize = 32;

/// The maximum length of a tenant's name. It leaves room for the rest of a table's name.
const NAME_BYTES_MAX: usize = 20;

const WEIGHT_MAX: u32 = 1_000_000;

/// A user of the cluster with its own table, connections and part of the load.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tenant {
    /// Empty for the only tenant of a run without `--tenant`.
    pub name: String,
    /// Its part of the load, relative to the other tenants.
    pub weight: u32,
}

impl FromStr for Tenant {
    type Err = String;

    fn from_str(text: &str) -> Result<Tenant, String> {
        let (name, weight) = text.split_once('=').unwrap_or((text, "1"));
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
        if name.len() > NAME_BYTES_MAX || !name.starts_with(char::is_lowercase) || !name.chars().all(is_allowed) {
            return Err(format!(
                "a tenant's name starts with a letter and has up to {NAME_BYTES_MAX} of the characters a-z, 0-9 and _"
            ));
        }

        match weight.parse() {
            Ok(weight @ 1..=WEIGHT_MAX) => Ok(Tenant { name: name.to_owned(), weight }),
            _ => Err(format!("expected NAME or NAME=WEIGHT, with a weight from 1 to {WEIGHT_MAX}")),
        }
    }
}
