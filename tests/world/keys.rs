//! The UUID of each partition number. Three of every four partitions share their token with others.
//!
//! A UUID begins with the three digits of its number, so that traces stay readable.

use std::sync::OnceLock;

use serde_json::Value as Json;
use trefoil_model::Token;
use uuid::Uuid;

use crate::collisions::key_with_token;

const PARTITIONS_MAX: usize = 1_000;

pub fn uuid(partition: i64) -> Uuid {
    static KEYS: [OnceLock<Uuid>; PARTITIONS_MAX] = [const { OnceLock::new() }; PARTITIONS_MAX];

    *KEYS[partition as usize].get_or_init(|| {
        let digits = u128::from_str_radix(&partition.to_string(), 16).unwrap();
        let mut keys = (0..).map(|variant| Uuid::from_bytes(key_with_token(token(partition), variant)));
        keys.find(|key| key.as_u128() >> 116 == digits).unwrap()
    })
}

pub fn token(partition: i64) -> Token {
    let first_of_token = if partition % 4 == 3 { partition } else { partition - partition % 4 };
    Token::of(&first_of_token.to_be_bytes())
}

/// The number of a partition.
pub fn number(key: Uuid) -> i64 {
    let partition = key.to_string()[..3].parse().ok().filter(|partition| uuid(*partition) == key);
    partition.unwrap_or_else(|| panic!("no partition has the key {key}"))
}

/// The same for a key in JSON.
pub fn number_in(value: &Json) -> i64 {
    number(value.as_str().and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("{value} is not a UUID")))
}

/// A partition as an argument of a command.
pub fn argument(partition: i64) -> String {
    format!(r#"{{"p":"{}"}}"#, uuid(partition))
}
