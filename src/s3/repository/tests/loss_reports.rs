//! The stored form of the records of lost backups.

use super::*;

#[test]
fn a_record_keeps_its_key_and_bytes_and_only_an_acknowledgement_closes_it() {
    const KEY: &str = "maintenance/lost/3-1767225600000000";
    let world = world(8, 60);
    let report = || world.runtime.block_on(world.repository.report_loss(NodeId(3), Stamp(BASE))).unwrap();
    let acknowledge = || world.runtime.block_on(world.repository.acknowledge_losses()).unwrap();
    let stored = || world.runtime.block_on(world.repository.get(KEY)).unwrap().to_vec();

    assert!(!report());
    assert_eq!(stored(), b"open\n");

    assert_eq!([acknowledge(), acknowledge()], [1, 0]);
    assert_eq!(stored(), b"acknowledged\n");
    assert!(report());

    for length in 0..stored().len() {
        world.spoil(KEY, |_| Some(b"acknowledged\n"[..length].to_vec()));
        assert!(!report(), "{length} bytes");
    }
}
