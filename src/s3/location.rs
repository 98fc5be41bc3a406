//! The location of objects: endpoint, region, bucket and prefix.

use std::fmt;

use crate::{Class, Error, Result};

/// A bucket, its endpoint, and the prefix under which objects are kept. It holds no credentials: they come from the
/// usual chain of environment, profile, web identity and instance role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    /// `http://` or `https://`, host and port. `None` means the endpoint set in the AWS environment, or else AWS
    /// itself.
    pub endpoint: Option<String>,
    /// The region that requests are signed for.
    pub region: String,
    /// The bucket.
    pub bucket: String,
    /// The prefix of all keys, without a leading slash; a trailing one is ignored. May be empty.
    pub prefix: String,
    /// Whether the bucket name is part of the URL's path instead of its host name. Most stores other than AWS need
    /// that.
    pub path_style: bool,
}

/// The maximum length of a prefix. S3 allows keys of 1,024 bytes, and Trefoil's keys need about 140 of them.
const PREFIX_BYTES_MAX: usize = 512;

impl Location {
    /// Refuses a location that no store would accept, or whose prefix would change the meaning of keys.
    pub fn check(&self) -> Result<()> {
        let refuse = |reason: String| Err(Error::new(Class::Invalid, "location", self.to_string(), reason));
        let is_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '.';
        let Location { bucket, endpoint, region, .. } = self;
        let prefix = self.bare_prefix();

        if !(3..=63).contains(&bucket.len()) || !bucket.chars().all(is_name) {
            return refuse(format!(
                "bucket {bucket:?} must have 3 to 63 characters: lowercase letters, digits, dots and hyphens"
            ));
        }
        if region.is_empty() || !region.chars().all(is_name) {
            return refuse(format!("region {region:?} must consist of lowercase letters, digits and hyphens"));
        }

        let is_part = |part: &str| !matches!(part, "" | "." | "..") && part.chars().all(is_key_char);
        if !prefix.is_empty() && (prefix.len() > PREFIX_BYTES_MAX || !prefix.split('/').all(is_part)) {
            return refuse(format!(
                "prefix {prefix:?} must consist of letters, digits and -_.= in segments separated by single slashes, \
                 at most {PREFIX_BYTES_MAX} bytes"
            ));
        }

        match endpoint {
            Some(endpoint) if !is_endpoint(endpoint) => {
                refuse(format!("endpoint {endpoint:?} must be http:// or https://, a host and optionally a port"))
            }
            _ => Ok(()),
        }
    }

    /// The full key in the bucket for the relative `key`.
    pub(crate) fn key(&self, key: &str) -> String {
        let prefix = self.bare_prefix();
        if prefix.is_empty() { key.to_owned() } else { format!("{prefix}/{key}") }
    }

    /// The prefix without its trailing slash.
    fn bare_prefix(&self) -> &str {
        self.prefix.strip_suffix('/').unwrap_or(&self.prefix)
    }
}

fn is_key_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '=')
}

/// Whether `endpoint` consists only of a scheme, a host and an optional port, and so contains no credentials.
pub(crate) fn is_endpoint(endpoint: &str) -> bool {
    let rest = endpoint.strip_prefix("http://").or_else(|| endpoint.strip_prefix("https://"));
    rest.is_some_and(|host| {
        !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | ':' | '[' | ']'))
    })
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}", self.bucket)?;
        if self.bare_prefix().is_empty() { Ok(()) } else { write!(f, "/{}", self.bare_prefix()) }
    }
}
