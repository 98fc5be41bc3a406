//! Server-side encryption of the objects that are written.

use crate::{Class, Error, Result};

/// The maximum length of a KMS key ID, ARN or alias that AWS accepts, in bytes.
const KEY_ID_BYTES_MAX: usize = 2_048;

/// The server-side encryption that every upload requests. Reading needs no setting.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Encryption {
    /// No request: the bucket's default encryption applies.
    #[default]
    BucketDefault,
    /// SSE-S3: keys that the store manages.
    S3,
    /// SSE-KMS with this key id, ARN or alias; without one, the store's default KMS key.
    Kms(Option<String>),
}

impl Encryption {
    /// Parses a mode (`bucket-default` or empty, `sse-s3`, `sse-kms`) and the key id that only `sse-kms` takes.
    pub fn parse(mode: &str, kms_key_id: Option<&str>) -> Result<Encryption> {
        let refuse = |reason: &str| Err(Error::new(Class::Invalid, "encryption", format!("{mode:?}"), reason));
        let is_key_id =
            |id: &str| (1..=KEY_ID_BYTES_MAX).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic());
        match (mode, kms_key_id) {
            ("" | "bucket-default", None) => Ok(Encryption::BucketDefault),
            ("sse-s3", None) => Ok(Encryption::S3),
            ("sse-kms", Some(id)) if !is_key_id(id) => refuse("the KMS key must be a key id, an ARN or an alias"),
            ("sse-kms", id) => Ok(Encryption::Kms(id.map(str::to_owned))),
            ("" | "bucket-default" | "sse-s3", Some(_)) => refuse("a KMS key id needs the encryption sse-kms"),
            _ => refuse("must be one of bucket-default, sse-s3, sse-kms"),
        }
    }

    /// The mode, as [`Encryption::parse`] takes it.
    pub fn mode(&self) -> &'static str {
        match self {
            Encryption::BucketDefault => "bucket-default",
            Encryption::S3 => "sse-s3",
            Encryption::Kms(_) => "sse-kms",
        }
    }

    /// The KMS key, if one is named.
    pub fn kms_key_id(&self) -> Option<&str> {
        match self {
            Encryption::Kms(id) => id.as_deref(),
            Encryption::BucketDefault | Encryption::S3 => None,
        }
    }
}
