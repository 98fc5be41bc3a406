//! Join tokens, the entries that create and use them, and the state after those.

use trefoil_meta::metadata::{
    Applied, BootstrapRecord, ClusterState, Entry, Epoch, Fingerprint, JOIN_TOKENS_MAX, JoinChange, JoinToken, Level,
    Member, PinnedAuthority, Reason, TokenRecord, apply, initial_state,
};
use trefoil_meta::ring::Zone;
use trefoil_model::{NodeId, Stamp, VnodeBits};
use uuid::Uuid;

use crate::kept::golden;

const EPOCH: Epoch = Epoch { generation: 0, index: 1 };

fn member(zone: &str) -> Member {
    let zone = Zone { region: "eu".into(), name: zone.into() };
    Member { zone, peer_address: "a:1".into(), client_address: "a:2".into() }
}

fn after(level: Level, entries: &[Entry]) -> ClusterState {
    let (vnode_bits, members) = (VnodeBits::new(1).expect("a valid number"), vec![member("a")]);
    let born =
        initial_state(&BootstrapRecord { cluster: Uuid::from_u128(7), name: "c".into(), vnode_bits, members }, level);
    entries.iter().fold(born.expect("valid members"), |state, entry| apply(&state, EPOCH, entry).0)
}

fn hash(number: usize) -> Fingerprint {
    Fingerprint::of(&(number as u64).to_le_bytes())
}

/// A token for one use, valid for 100 microseconds.
fn create(token: usize, at: i64) -> Entry {
    let record =
        TokenRecord { created: Stamp(at), created_by: "ada".into(), expires: Stamp(at + 100), uses: 1, used: 0 };
    Entry::Join(JoinChange::CreateToken { token: hash(token), record })
}

fn admit(token: usize, key: usize, now: i64, zone: &str) -> Entry {
    Entry::Join(JoinChange::Admit { token: hash(token), key: hash(key), now: Stamp(now), member: member(zone) })
}

fn revoke(token: usize) -> Entry {
    Entry::Join(JoinChange::RevokeToken { token: hash(token) })
}

#[test]
fn the_entries_and_the_state_keep_their_bytes() {
    let entries = [create(1, 0), admit(1, 9, 5, "b"), revoke(2)];
    for (name, entry) in ["create", "admit", "revoke"].iter().zip(&entries) {
        let kept = golden(&format!("v2/metadata-join-{name}"), &entry.encode());
        assert_eq!(&Entry::decode(kept).expect("decoded"), entry);
    }
    let state = after(Level::TWO, &entries);
    assert_eq!(state.joins().joined_with(&hash(9)), Some(NodeId(2)));
    assert_eq!(ClusterState::decode(golden("v2/cluster-state-joins", &state.encode())).expect("decoded"), state);
}

#[test]
fn a_token_keeps_its_bytes_and_any_damage_is_detected() {
    let pinned = PinnedAuthority { subject: "name".into(), public_key: "key".into() };
    for (name, authority) in [("v2/join-token-plain", None), ("v2/join-token-tls", Some(pinned))] {
        let token = JoinToken { cluster: Uuid::from_u128(7), cluster_name: "c".into(), secret: [3; 20], authority };
        let kept = golden(name, &token.encode());
        assert_eq!(JoinToken::decode(kept.clone()).expect("decoded"), token);
        for at in 0..kept.len() {
            let mut flipped = kept.to_vec();
            flipped[at] ^= 1;
            assert!(JoinToken::decode(flipped.into()).is_err() && JoinToken::decode(kept.slice(..at)).is_err());
        }
    }
}

#[test]
fn a_repeated_admission_needs_no_token_and_adds_no_node() {
    let state = after(Level::TWO, &[create(1, 0), admit(1, 9, 5, "b"), revoke(1)]);
    let (again, verdict) = apply(&state, EPOCH, &admit(1, 9, 500, "b"));
    assert_eq!((verdict, again), (Ok(Applied::AlreadySo), state));
}

#[test]
fn a_refused_admission_changes_nothing() {
    for (level, before, entry, expected) in [
        (Level::ONE, create(1, 0), admit(1, 9, 5, "b"), "level 2"),
        (Level::TWO, admit(1, 8, 5, "b"), admit(1, 9, 5, "b"), "used up"),
        (Level::TWO, revoke(2), admit(1, 9, 100, "b"), "it has expired"),
        (Level::TWO, revoke(1), admit(1, 9, 5, "b"), "revoked"),
        (Level::TWO, revoke(2), admit(1, 9, 5, "b/c"), "a zone name"),
    ] {
        let state = after(level, &[create(1, 0), before]);
        let (next, verdict) = apply(&state, EPOCH, &entry);
        assert!(verdict.expect_err(expected).to_string().contains(expected), "{expected}");
        assert_eq!(next, state);
    }
}

#[test]
fn only_valid_tokens_count_towards_the_limit() {
    let full = after(Level::TWO, &(0..JOIN_TOKENS_MAX).map(|token| create(token, 0)).collect::<Vec<_>>());
    assert_eq!(apply(&full, EPOCH, &create(999, 99)).1.expect_err("full").reason, Reason::TooMany);
    assert_eq!(apply(&full, EPOCH, &create(999, 100)).0.joins().tokens().len(), 1);
    let used = apply(&full, EPOCH, &admit(0, 9, 5, "b")).0;
    assert_eq!(apply(&used, EPOCH, &create(999, 99)).1, Ok(Applied::Changed));
}
