//! Partition keys that share a token. For a key of 16 bytes, Murmur3 x64-128 is a bijection, so it can be inverted.

use trefoil_model::Token;

const C1: u64 = 0x87c3_7b91_1142_53d5;
const C2: u64 = 0x4cf5_ad43_2745_937f;

/// A key with this token. Each `variant`, which becomes the other half of the hash, gives another key.
pub fn key_with_token(token: Token, variant: u64) -> [u8; 16] {
    let high = variant.wrapping_sub(token.0 as u64);
    let mut h1 = undo_avalanche((token.0 as u64).wrapping_sub(high));
    let mut h2 = undo_avalanche(high);
    h2 = h2.wrapping_sub(h1);
    h1 = h1.wrapping_sub(h2);
    h1 ^= 16;
    h2 ^= 16;

    let unmix = |state: u64, constant: u64| state.wrapping_sub(constant).wrapping_mul(const { inverse(5) });
    let low = unmix(h1, 0x52dc_e729).rotate_right(27);
    let high = unmix(h2, 0x3849_5ab5).wrapping_sub(h1).rotate_right(31);

    let low = low.wrapping_mul(const { inverse(C2) }).rotate_right(31).wrapping_mul(const { inverse(C1) });
    let high = high.wrapping_mul(const { inverse(C1) }).rotate_right(33).wrapping_mul(const { inverse(C2) });
    let key = (u128::from(high) << 64 | u128::from(low)).to_le_bytes();
    assert_eq!(Token::of(&key), token);
    key
}

fn undo_avalanche(mut hash: u64) -> u64 {
    hash = (hash ^ (hash >> 33)).wrapping_mul(const { inverse(0xc4ce_b9fe_1a85_ec53) });
    hash = (hash ^ (hash >> 33)).wrapping_mul(const { inverse(0xff51_afd7_ed55_8ccd) });
    hash ^ (hash >> 33)
}

/// The multiplicative inverse modulo 2^64, by Newton's method.
const fn inverse(odd: u64) -> u64 {
    let mut result = odd;
    while odd.wrapping_mul(result) != 1 {
        result = result.wrapping_mul(2_u64.wrapping_sub(odd.wrapping_mul(result)));
    }
    result
}
