//! The marker of a load in a bucket.

use bytes::Bytes;
use trefoil_backup::objects::formats::origin::{HoldObject, LoadMarker};
use trefoil_meta::metadata::Epoch;
use uuid::Uuid;

use crate::kept::golden;

#[test]
fn the_marker_of_a_load_is_kept_and_its_damage_is_detected() {
    let marker = LoadMarker {
        cluster: Uuid::from_u128(0xc1),
        restore: Uuid::from_u128(0xe7),
        epoch: Epoch { generation: 1, index: 41 },
        plan: Bytes::from_static(b"a plan"),
    };
    let (key, bytes) = (marker.key(), golden("v3/backup-load-marker", &marker.encode()));
    assert_eq!(HoldObject::decode(&key, &bytes).expect("a marker"), HoldObject::Marker(marker));
    assert!(HoldObject::decode(&format!("{key}0"), &bytes).is_err());
    for at in 0..bytes.len() {
        let mut flipped = bytes.to_vec();
        flipped[at] ^= 1;
        let is_refused = |bytes: Bytes| HoldObject::decode(&key, &bytes).is_err();
        assert!(is_refused(flipped.into()) && is_refused(bytes.slice(..at)), "byte {at}");
    }
}
