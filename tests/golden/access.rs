//! The entries about memberships, logins, parts of the schema right and certificates, and a state with all of these.

use bytes::Bytes;
use trefoil_meta::metadata::{
    Applied, CertificateChange, ClusterState, Entry, Epoch, Level, PasswordHash, Permission, Permit, Revocation,
    RevocationTarget, RoleAction, RoleChange, Scope, apply,
};
use trefoil_model::NodeId;

use crate::kept::{golden, kept};

pub fn entries() -> Vec<(&'static str, Entry)> {
    let role = |role: &str, action| Entry::Role(RoleChange { role: role.into(), action });
    let password = Some(PasswordHash { memory_kib: 19_456, passes: 2, salt: [3; 16], digest: [4; 32] });
    let permit = |permission| Permit { permission, scope: Scope::Everything };
    let revoke = |target, node| {
        let (by, serial, fingerprint, client) = ("root".into(), "4d2".into(), "ef".repeat(32), "app".into());
        let revocation =
            Revocation { at_s: 1_700_000_000, until_s: 1_800_000_000, by, serial, fingerprint, client, node };
        Entry::Certificates(CertificateChange::Revoke { target, revocation })
    };
    let (serial, at_s) = (|| RevocationTarget::Serial { serial: "4d2".into() }, 1_700_000_001);
    let drop = CertificateChange::DropRole { role: "probe".into(), if_exists: true, at_s };
    vec![
        ("role-create-login", role("group", RoleAction::Create { password, if_not_exists: true, login: Some(false) })),
        ("role-set-login", role("app", RoleAction::SetLogin(true))),
        ("role-grant-role", role("app", RoleAction::GrantRole("group".into()))),
        ("role-grant-permits", role("group", RoleAction::Grant(Permission::PARTS.map(permit).into()))),
        ("role-revoke-permits", role("group", RoleAction::Revoke(vec![permit(Permission::Drop)]))),
        ("certificate-key", revoke(RevocationTarget::Key { key: "ab".repeat(32) }, Some(NodeId(2)))),
        ("certificate-serial", revoke(serial(), None)),
        ("certificate-client", revoke(RevocationTarget::Client { name: "app".into() }, None)),
        ("certificate-drop-role", Entry::Certificates(drop)),
        ("certificate-outdate", Entry::Certificates(CertificateChange::Outdate { role: "app".into(), at_s })),
        ("certificate-reinstate", Entry::Certificates(CertificateChange::Reinstate { target: serial() })),
        ("role-revoke-role", role("app", RoleAction::RevokeRole("group".into()))),
    ]
}

/// No byte of `bytes` is ignored.
fn flips_are_noticed<T: PartialEq>(bytes: &Bytes, value: &T, decode: fn(Bytes) -> trefoil_model::Result<T>) {
    for at in 0..bytes.len() {
        let mut flipped = bytes.to_vec();
        flipped[at] ^= 1;
        assert!(!decode(flipped.into()).is_ok_and(|other| other == *value), "byte {at} is ignored");
        assert!(!decode(bytes.slice(..at)).is_ok_and(|other| other == *value), "truncated at {at}");
    }
}

#[test]
fn memberships_and_revocations_are_kept() {
    let step = |state: &ClusterState, entry: &Entry| {
        let (next, verdict) = apply(state, Epoch { generation: 0, index: state.epoch().index + 1 }, entry);
        assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
        next
    };
    let second = ClusterState::decode(kept("v2/cluster-state-roles", &[])).expect("a state");
    let mut state = step(&second, &Entry::LevelRaised(Level::THREE));
    for (name, entry) in entries() {
        let bytes = golden(&format!("v3/metadata-{name}"), &entry.encode());
        assert_eq!(Entry::decode(bytes.clone()).expect("an entry"), entry);
        assert!((0..bytes.len()).all(|length| Entry::decode(bytes.slice(..length)).is_err()), "{name}");
        flips_are_noticed(&bytes, &entry, Entry::decode);
        if name == "certificate-reinstate" {
            let bytes = golden("v3/cluster-state-access", &state.encode());
            assert_eq!(ClusterState::decode(bytes.clone()).expect("a state"), state);
            flips_are_noticed(&bytes, &state, ClusterState::decode);
        }
        state = step(&state, &entry);
    }
}
