//! The decoder of the event log, as a file and as a message.

use trefoil_meta::events::Journal;

use super::{bytes, framed};

pub fn events(data: &[u8]) {
    for file in [data, &framed(b"TRFLEVT1", 4, data)] {
        if let Ok(journal) = Journal::decode(bytes(file)) {
            assert_eq!(journal.encode(), file, "accepted, and not as it is written");
            Journal::default().merge(journal.events().iter().cloned());
        }
    }
}
