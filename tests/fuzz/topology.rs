//! The decoders of the topology driver's messages.

use trefoil_cluster::topology::{Observation, Progress};

use super::bytes;

pub fn topology(data: &[u8]) {
    if let Ok(observation) = Observation::decode(bytes(data)) {
        assert_eq!(observation.encode(), data, "accepted, and not as it is written");
    }
    if let Ok(progress) = Progress::decode(bytes(data)) {
        assert_eq!(progress.encode(), data, "accepted, and not as it is written");
    }
}
