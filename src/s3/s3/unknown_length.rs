//! Downloads objects of unknown length. Nearly all are small and take one request.
//!
//! ```text
//!   GET the first MiB ─► done, or the total length is now known ─► GET the rest ─► start over if the version changed
//! ```

use bytes::{Bytes, BytesMut};

use super::S3;
use super::attempt::Request;
use crate::{Class, Error, Object, ObjectStore, Result};

/// The size of the first request for a whole object.
const FIRST_BYTES: u64 = 1 << 20;

/// The rest is requested in ranges of this size. The rate limit charges a request before it is made, so a false length
/// must not become the size of one.
const RANGE_BYTES: u64 = 16 << 20;

/// The size of the largest object that is read into memory whole.
pub(super) const WHOLE_BYTES_MAX: u64 = 4 << 30;

impl S3 {
    pub(super) async fn get_whole(&self, key: &str) -> Result<Object> {
        for _ in 0..self.limits.attempts.max(1) {
            let first = self.get_first(key, FIRST_BYTES).await?;
            if first.bytes.len() as u64 == first.whole_bytes {
                return Ok(first);
            }
            if let Some(whole) = self.get_rest(key, first).await? {
                return Ok(whole);
            }
        }
        Err(Error::new(Class::Retry, "GET", self.place(key), "the object kept changing while it was being read"))
    }

    /// Fetches the rest of the object that begins with `first`. Returns `None` if the object was replaced meanwhile.
    async fn get_rest(&self, key: &str, first: Object) -> Result<Option<Object>> {
        if first.whole_bytes > WHOLE_BYTES_MAX {
            let length = first.whole_bytes;
            let reason =
                format!("the store reports {length} bytes, above the limit of {WHOLE_BYTES_MAX} for such an object");
            return Err(Error::new(Class::Retry, "GET", self.place(key), reason));
        }

        let mut bytes = BytesMut::from(&first.bytes[..]);
        while (bytes.len() as u64) < first.whole_bytes {
            let range = bytes.len() as u64..first.whole_bytes.min(bytes.len() as u64 + RANGE_BYTES);
            let ask = Request { call: "GET", key, bytes: range.end - range.start };
            let next = self.attempts(ask, |_| self.get_once(key, range.clone())).await?;
            if next.tag != first.tag || next.whole_bytes != first.whole_bytes {
                return Ok(None);
            }
            bytes.extend_from_slice(&next.bytes);
        }
        Ok(Some(Object { bytes: bytes.freeze(), ..first }))
    }

    /// Fetches the first `bytes` of an object, or all of it if it is shorter. Only the bytes received are counted, and
    /// they may be far fewer.
    pub(super) async fn get_first(&self, key: &str, bytes: u64) -> Result<Object> {
        let ask = Request { call: "GET", key, bytes: 0 };
        match self.attempts(ask, |_| self.get_once(key, 0..bytes)).await {
            Ok(object) => {
                self.gate.moved(object.bytes.len() as u64);
                self.traffic.add_bytes("GET", object.bytes.len() as u64);
                Ok(object)
            }
            // No range starts inside an empty object, so the store refuses every range.
            Err(error) if error.class == Class::Damaged && !error.is_archived() => match self.head(key).await? {
                Some(meta) if meta.bytes == 0 => Ok(Object { bytes: Bytes::new(), whole_bytes: 0, tag: meta.tag }),
                _ => Err(error),
            },
            Err(error) => Err(error),
        }
    }
}
