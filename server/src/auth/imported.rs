//! Reads and computes the bcrypt hashes that are imported from Cassandra. No message repeats any part of a hash.

use base64::Engine;
use base64::alphabet::BCRYPT;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use trefoil_meta::metadata::PasswordHash;

const BASE64: GeneralPurpose = GeneralPurpose::new(&BCRYPT, NO_PAD);

/// These versions agree on every UTF-8 password, so the version is not stored.
const VERSIONS: [&str; 3] = ["$2a$", "$2b$", "$2y$"];

/// The other schemes that ScyllaDB may have used.
const OTHER_SCHEMES: [(&str, &str); 3] = [("$6$", "SHA-512"), ("$5$", "SHA-256"), ("$1$", "MD5")];

const SALT_CHARS: usize = 22;

/// bcrypt ignores the rest of a password, even in the middle of a character.
const KEY_BYTES_MAX: usize = 72;

const MALFORMED: &str = "HASHED PASSWORD must be a bcrypt hash of 60 characters that begins with $2a$, $2b$ or $2y$";
const REMEDY: &str = "set the password itself with PASSWORD or `trefoil role password`";

/// The hash in `text`, or why it cannot be imported.
pub(crate) fn parse(text: &str) -> Result<PasswordHash, String> {
    if let Some((_, scheme)) = OTHER_SCHEMES.into_iter().find(|(prefix, _)| text.starts_with(*prefix)) {
        return Err(format!("ScyllaDB's {scheme} crypt hashes cannot be imported, only bcrypt hashes; {REMEDY}"));
    }

    let rest = VERSIONS.into_iter().find_map(|version| text.strip_prefix(version)).ok_or(MALFORMED)?;
    let [tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'$', encoded @ ..] = rest.as_bytes() else {
        return Err(MALFORMED.to_owned());
    };
    let cost = u32::from((tens - b'0') * 10 + (ones - b'0'));
    let (salt, output) = encoded.split_at_checked(SALT_CHARS).ok_or(MALFORMED)?;

    PasswordHash::bcrypt(cost, decode(salt).ok_or(MALFORMED)?, decode(output).ok_or(MALFORMED)?).ok_or_else(|| {
        let (lowest, highest) = PasswordHash::BCRYPT_COSTS.into_inner();
        format!("the cost of a bcrypt hash must be {lowest} to {highest}; {REMEDY}")
    })
}

fn decode<const BYTES: usize>(encoded: &[u8]) -> Option<[u8; BYTES]> {
    BASE64.decode(encoded).ok()?.try_into().ok()
}

/// The digest of `password` under the salt and cost of a bcrypt hash.
pub(super) fn digest(password: &[u8], hash: &PasswordHash) -> Option<[u8; 32]> {
    let key: Vec<u8> = password.iter().copied().chain([0]).take(KEY_BYTES_MAX).collect();
    let [output @ .., _] = bcrypt::bcrypt(hash.passes, hash.salt, &key);
    PasswordHash::bcrypt(hash.passes, hash.salt, output).map(|computed| computed.digest)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    /// jBCrypt's test vector for "abc".
    const ABC: &str = "$2a$06$If6bvum7DFjUnE9p2uDeDu0YHzrHM6tf.iqN8.yx.jNN1ILEf7h0i";

    fn accepts(text: &str, password: &str) -> bool {
        let hash = parse(text).unwrap();
        digest(password.as_bytes(), &hash) == Some(hash.digest)
    }

    #[test]
    fn every_version_accepts_only_its_password() {
        for version in VERSIONS {
            let text = ABC.replace("$2a$", version);
            assert_eq!(["abc", "", "ab", "abcd"].map(|password| accepts(&text, password)), [true, false, false, false]);
        }
    }

    #[test]
    fn exactly_72_bytes_of_utf8_count() {
        // From libxcrypt. The 72nd byte is the first of a character.
        let text = "$2b$04$If6bvum7DFjUnE9p2uDeDu49.LQbbVk.r8gT6xW4AI5g7hHzN3B8O";
        let accepts_end = |end: &str| accepts(text, &format!("a{}{end}", "é".repeat(35)));
        assert_eq!(["ééééé", "è", "e", ""].map(accepts_end), [true, true, false, false]);
    }

    #[test]
    fn any_changed_character_is_refused_or_gives_another_hash() {
        let original = parse(ABC).unwrap();
        for at in 0..ABC.len() {
            for character in ('\0'..='\u{ff}').chain(['€', '😀']) {
                let text = format!("{}{character}{}", &ABC[..at], &ABC[at + 1..]);
                let is_same = VERSIONS.into_iter().any(|version| text == ABC.replace("$2a$", version));
                assert_eq!(parse(&text).is_ok_and(|hash| hash == original), is_same, "{text:?}");
            }
        }
    }

    #[test]
    fn other_texts_are_refused_with_their_reason() {
        for length in 0..ABC.len() {
            assert_eq!(parse(&ABC[..length]).unwrap_err(), MALFORMED);
        }
        for (from, to, reason) in [
            ("$2a$", "$2x$", MALFORMED),
            ("$06$", "$+6$", MALFORMED),
            ("u0", "é", MALFORMED),
            ("h0i", "h0i.", MALFORMED),
            ("$06$", "$03$", "must be 4 to 12"),
            ("$06$", "$13$", "must be 4 to 12"),
            ("$2a$", "$6$", "ScyllaDB's SHA-512"),
        ] {
            let error = parse(&ABC.replace(from, to)).unwrap_err();
            assert!(error.contains(reason) && !error.contains("If6b"), "{to}: {error}");
        }
        assert_eq!(parse(&ABC.replace("$06$", "$12$")).unwrap().passes, 12);
    }
}
