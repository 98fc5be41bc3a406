//! The entry that restores roles and settings.

use trefoil_meta::metadata::Entry;

use crate::kept::{golden, kept};

pub fn kept_entry() -> Entry {
    let parts = ["restore-begun-options", "role-create", "role-grant", "limits-role"];
    let part = |name: &str| Entry::decode(kept(&format!("v2/metadata-{name}"), &[])).expect("an entry");
    Entry::ServiceRestored(parts.map(part).into())
}

#[test]
fn a_restore_of_roles_and_settings_is_kept() {
    let entry = kept_entry();
    let bytes = golden("v3/metadata-service-restored", &entry.encode());
    assert_eq!(Entry::decode(bytes.clone()).expect("an entry"), entry);
    for at in 0..bytes.len() {
        assert!(Entry::decode(bytes.slice(..at)).is_err(), "truncated at {at}");
        let mut flipped = bytes.to_vec();
        flipped[at] ^= 1;
        assert!(!Entry::decode(flipped.into()).is_ok_and(|other| other == entry), "byte {at} is ignored");
    }
}
