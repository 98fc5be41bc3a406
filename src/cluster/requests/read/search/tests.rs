//! The bytes of a search's messages, and the checks of what peers send.

#![allow(clippy::unwrap_used, reason = "tests")]

use bytes::Bytes;
use trefoil_meta::metadata::Epoch;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{ColumnId, PartitionKey, TableId, Target, Token, TokenRange, Type, Vnode, VnodeBits};
use trefoil_storage::index::{
    Analyzer, Candidate, Like, Limit, Predicate, Rank, Ranked, Ranking, Shortlist, Similarity, Test, ViewRange,
};
use uuid::Uuid;

use super::command::{Found, Method, Scope, SearchCommand, SentRow};
use super::narrowing::{ElementRange, Narrowing};
use super::position::Position;
use crate::requests::messages::wire::{Body, Message};

fn key() -> PartitionKey {
    PartitionKey::from_bytes(Bytes::from_static(b"k"))
}

fn predicate(test: Test) -> Predicate {
    Predicate { column: ColumnId(3), test, analyzer: Analyzer::default() }
}

#[test]
fn commands_keep_their_bytes_and_refuse_every_prefix() {
    let lookup = SearchCommand {
        table: TableId(Uuid::from_u128(7)),
        scope: Scope {
            target: Target::Scan(TokenRange { after: Some(Token(1)), up_to: None }),
            vnodes: [Vnode(2), Vnode(3)].into_iter().collect(),
            start: Position::Before(Token(2)),
        },
        slices: Vec::new(),
        predicates: vec![predicate(Test::OneOf(vec!["v".into()]))],
        now_s: 3,
        limit_rows: 4,
        limit_bytes: 5,
        method: Method::Nominate,
        narrowing: Narrowing::default(),
    };
    let analyzer = Analyzer { ignores_case: true, delimiter: Some(','), ..Analyzer::default() };
    let filter = SearchCommand {
        scope: Scope { target: Target::Partition(key()), start: Position::after(&key(), None), ..lookup.scope.clone() },
        predicates: vec![
            predicate(Test::Range { lower: None, upper: Some(Limit { value: "v".into(), inclusive: true }) }),
            Predicate { analyzer, ..predicate(Test::Like(Like::Suffix, "v".into())) },
        ],
        method: Method::Filter {
            columns: Some(vec![3]),
            wants_rows: true,
            wants_digest: false,
            purged_below: None,
            row_bytes_warn: 9,
        },
        ..lookup.clone()
    };
    let range = ViewRange { spans: vec![("a".into(), "b".into())], is_reversed: true };
    let view = SearchCommand {
        predicates: Vec::new(),
        method: Method::View { hash: 9, range: range.clone() },
        ..lookup.clone()
    };
    let nearest = SearchCommand { method: Method::Nearest, ..view.clone() };
    let live = SearchCommand { method: Method::LiveView { hash: 9, range }, ..view.clone() };
    let keys = vec![(key(), Vec::new())];
    let method = Method::Fetch { keys, columns: None, wants_rows: true, purged_below: None, row_bytes_warn: 9 };
    let elements = vec![ElementRange { column: ColumnId(3), first: Some("a".into()), last: None }];
    let narrowed = SearchCommand { narrowing: Narrowing { rows_per_partition: Some(2), elements }, ..filter.clone() };
    let bytes = Bytes::from(narrowed.to_wire());
    assert_eq!(bytes, [filter.to_wire(), vec![1, 2, 1, 3, 1, 1, b'a', 0]].concat());
    assert_eq!(SearchCommand::from_wire("search", bytes).ok(), Some(narrowed));
    assert!(SearchCommand::from_wire("search", [filter.to_wire(), vec![0, 0]].concat().into()).is_err());

    let samples = [
        (SearchCommand { method, ..view.clone() }, "01010200 010203 0004 00 00 060405 06 01016b00 00 01 00 09"),
        (live, "01010200 010203 0004 00 00 060405 05 09 0101610162 01"),
        (nearest, "01010200 010203 0004 00 00 060405 04"),
        (view, "01010200 010203 0004 00 00 060405 03 09 0101610162 01"),
        (lookup, "01010200 010203 0004 00 01 03010101760000 0000 060405 01"),
        (filter, "00016b 010203 01016b03 00 02 0302000101760100000000 0306020176010000012c 060405 020101030100 0009"),
    ];
    for (command, expected) in samples {
        let body = Body::Search { command: Box::new(command) };
        let message = Message { epoch: Epoch { generation: 1, index: 2 }, body };
        let bytes = message.encode();
        assert_eq!(format!("{bytes:x}"), format!("010204{:032x}{}", 7, expected.replace(' ', "")));
        assert!((0..bytes.len()).all(|length| Message::decode(bytes.slice(..length)).is_err()));
        assert_eq!(Message::decode(bytes).ok(), Some(message));
    }
}

#[test]
fn answers_keep_their_bytes_and_refuse_every_prefix() {
    let row = |partition| SentRow { partition, clustering: None, row: None }.to_wire();
    let found = Found {
        candidates: vec![Candidate { partition: key(), row: None }],
        rows: row(Some((key(), None))).into(),
        skipped_tombstones: 5,
        ..Found::nothing(Position::End)
    };
    let bytes = Bytes::from(found.to_wire());
    assert_eq!(format!("{bytes:x}"), format!("020001016b000601016b000000{:032x}0500", 0));
    assert!((0..bytes.len()).all(|length| Found::decode(bytes.slice(..length)).is_err()));
    assert_eq!(Found::decode(bytes).ok().as_ref(), Some(&found));
    assert_eq!(found.decode_rows().map(|rows| rows.len()).ok(), Some(1));
    assert!(Found { rows: row(None).into(), ..found }.decode_rows().is_err(), "the first row needs a key");
}

#[test]
fn the_test_of_a_vector_search_keeps_its_bytes_and_needs_a_vector_of_floats() {
    let mut ranking = Ranking::new(ColumnId(3), Similarity::DotProduct, Bytes::from_static(&[0x40, 0, 0, 0]), 1);
    ranking.insert(2.0, ());
    let (near, bytes) = (ranking.predicate(), Bytes::from(ranking.predicate().to_wire()));
    assert_eq!(format!("{bytes:x}"), "03 07 02 0440000000 8080808004 00000000".replace(' ', ""));
    assert!((0..bytes.len()).all(|length| Predicate::from_wire("predicate", bytes.slice(..length)).is_err()));
    assert_eq!(Predicate::from_wire("predicate", bytes).ok().as_ref(), Some(&near));
    let vectors = [(Type::Float, 1), (Type::Float, 2), (Type::Int, 1)];
    let fits = vectors.map(|(element, dimension)| near.fits(&Type::Vector { element: element.into(), dimension }));
    assert_eq!(fits, [true, false, false]);
}

#[test]
fn a_shortlist_keeps_its_bytes_and_orders_scores() {
    let ranks = [f32::INFINITY, 2.0, 1e-40, 0.0, -1e-40, -2.0, f32::NEG_INFINITY].map(Rank::of);
    assert!(ranks.is_sorted_by(|left, right| left < right) && Rank::of(-0.0) == Rank::of(0.0));

    let entry = |score| Ranked { rank: Rank::of(score), key: Candidate { partition: key(), row: None } };
    let list = Some(Shortlist { best: [entry(2.0)].into(), rest: Some(entry(-2.0)) });
    let bytes = Bytes::from(list.to_wire());
    assert_eq!(format!("{bytes:x}"), "01 01 ffffffff03 016b00 01 808080800c 016b00".replace(' ', ""));

    let read = |rows| Found { rows, ..Found::nothing(Position::End) }.shortlist();
    assert!((0..bytes.len()).all(|length| read(bytes.slice(..length)).is_err()));
    assert_eq!(read(bytes).unwrap(), list);
}

/// Comparing a value that is not of its type could panic.
#[test]
fn a_predicate_must_fit_its_column() {
    let set = Type::Set { element: Type::Int.into(), frozen: false };
    let (int, short) = (Bytes::from_static(&[0, 0, 0, 1]), Bytes::from_static(&[1]));
    for (test, ty, fits) in [
        (Test::OneOf(vec![int.clone()]), &Type::Int, true),
        (Test::OneOf(vec![short.clone()]), &Type::Decimal, false),
        (Test::Contains(int.clone()), &set, true),
        (Test::Contains(short), &set, false),
        (Test::Contains(int.clone()), &Type::Int, false),
        (Test::ContainsKey(int.clone()), &set, false),
        (Test::Like(Like::Prefix, int), &Type::Int, false),
    ] {
        assert_eq!(predicate(test.clone()).fits(ty), fits, "{test:?} on {ty}");
    }
}

#[test]
fn a_scope_is_read_in_runs_of_its_own_vnodes() {
    let bits = VnodeBits::new(3).unwrap();
    let scope = Scope {
        target: Target::Scan(TokenRange { after: None, up_to: Some(Token(5)) }),
        vnodes: [0, 1, 2, 4, 6].map(Vnode).into_iter().collect(),
        start: Position::behind(bits.range(Vnode(0)).up_to),
    };
    let runs = [
        TokenRange { after: bits.range(Vnode(1)).after, up_to: bits.range(Vnode(2)).up_to },
        TokenRange { after: Some(Token(-1)), up_to: Some(Token(5)) },
    ];
    assert_eq!(scope.runs(bits), runs.map(|run| (Target::Scan(run), None)));
}
