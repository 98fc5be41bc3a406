//! The text form of a join token: a prefix, then its bytes in URL-safe base64.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use trefoil_meta::metadata::JoinToken;

/// Lets people and secret scanners recognize a token.
const PREFIX: &str = "trefoil_join_";

/// The longest token, in bytes. One that pins an RSA key of 4096 bits has about 1,100.
pub(crate) const TOKEN_BYTES_MAX: usize = 4_096;

pub(crate) fn format(token: &JoinToken) -> String {
    format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(token.encode()))
}

/// Parses a token. The error message quotes no part of `text`.
pub(crate) fn parse(text: &str) -> Result<JoinToken, String> {
    let encoded = text.trim().strip_prefix(PREFIX).filter(|_| text.len() <= TOKEN_BYTES_MAX);
    let bytes = encoded.and_then(|encoded| BASE64_URL_SAFE_NO_PAD.decode(encoded).ok());
    bytes.and_then(|bytes| JoinToken::decode(bytes.into()).ok()).ok_or_else(|| {
        format!("the join token is malformed; copy the whole output of `trefoil token create`, from {PREFIX} on")
    })
}
