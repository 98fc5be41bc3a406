//! The bytes of the event log.

use bytes::Bytes;
use trefoil_meta::events::{Event, Journal, Topic, changes};
use trefoil_meta::metadata::{BootstrapRecord, Entry, Epoch, Level, Member, apply, initial_state};
use trefoil_meta::ring::Zone;
use trefoil_model::{Stamp, VnodeBits};

use crate::kept::golden;

#[test]
fn the_event_log_keeps_its_bytes_and_damage_is_found() {
    let zone = Zone { region: "r".into(), name: "a".into() };
    let members = vec![Member { zone, peer_address: "n:1".into(), client_address: "n:2".into() }];
    let cluster =
        BootstrapRecord { cluster: uuid::Uuid::nil(), name: "c".into(), vnode_bits: VnodeBits::DEFAULT, members };
    let before = initial_state(&cluster, Level::ONE).expect("valid");
    let (after, _) = apply(&before, Epoch { generation: 0, index: 7 }, &Entry::LevelRaised(Level::TWO));
    let command = Event::new(Stamp(1_000), Topic::Command, "Upgrade/Finish", "role ops at 10.0.0.1");
    let journal: Journal = changes(&before, &after, Stamp(2_000)).into_iter().chain([command]).collect();
    let texts: Vec<&str> = journal.events().iter().map(|event| event.text.as_str()).collect();
    assert_eq!(texts, ["Upgrade/Finish", "the cluster level is 2"]);
    let file = golden("v2/event-log", &journal.encode());
    assert_eq!(Journal::decode(file.clone()).expect("intact"), journal);
    for at in 0..file.len() {
        let mut flipped = file.to_vec();
        flipped[at] ^= 1;
        assert!(Journal::decode(Bytes::from(flipped)).is_err() && Journal::decode(file.slice(..at)).is_err(), "{at}");
    }
}
