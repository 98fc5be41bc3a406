//! The decoders of pulls, of their answers, and of the keys of a change log.

use trefoil_cluster::feed::pull::{Pull, Pulled};
use trefoil_model::change_log::PartKey;

use super::bytes;

pub fn change_pull(data: &[u8]) {
    if let Ok(pull) = Pull::decode(bytes(data)) {
        assert_eq!(pull.encode(), data, "accepted, and not as it is written");
    }
    if let Ok(pulled) = Pulled::decode(bytes(data)) {
        assert_eq!(pulled.encode(), data, "accepted, and not as it is written");
    }
    if let Some(key) = PartKey::decode(data) {
        assert_eq!(key.encode().as_slice(), data, "accepted, and not as it is written");
    }
}
