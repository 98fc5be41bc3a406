//! How the extra columns of a row become writes. `tests/cluster/migration.rs` checks the round trip on real nodes.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use trefoil_model::list::compare_list_paths;
use trefoil_model::{Stamp, Table, Type, Value};

use super::plan::{Elements, Validity};
use super::{MissingTimes, Plan, TimeColumn, Times};
use crate::values::json;

const EXPORTED_AT: Stamp = Stamp(1_000_000_000);
const IMPORTED_US: i64 = 999;
const KEY: &str = r#""p": "x", "q": 1, "c": "2026-01-01", "d": 1"#;

/// Its other columns: `s` is static, `a` is text, `n` is a list, `b` is a boolean.
fn table() -> Table {
    let mut table = json::tests::table();
    table.columns[7].ty = Type::List { element: Arc::new(Type::Int), frozen: false };
    table
}

fn plan(cells: &str, extra: &[(&str, &str)]) -> Result<Plan, String> {
    plan_with(cells, extra, None)
}

fn plan_with(cells: &str, extra: &[(&str, &str)], missing: Option<MissingTimes>) -> Result<Plan, String> {
    let (table, mut times) = (table(), Times::new(table().into(), "-".as_ref(), Some(EXPORTED_AT), 0));
    let mut row = json::read_row(&format!("{{{KEY}, {cells}}}"), &table).unwrap();
    for (name, text) in extra {
        let column = TimeColumn::named(&table, name).unwrap();
        times.set(column, Some(text)).map_err(|fault| fault.to_string())?;
    }
    Plan::new(&mut row, &times, IMPORTED_US, missing).map_err(|fault| fault.to_string())
}

fn at(timestamp_us: i64, expiry_s: Option<i64>) -> Validity {
    Validity { timestamp_us, expiry_s }
}

#[test]
fn only_functions_of_other_columns_than_the_key_are_extra_columns() {
    for name in ["writetime(a)", "WRITETIME( A )", "ttl(\"a\")", "expiry(*)", "ttl(s)"] {
        assert!(TimeColumn::named(&table(), name).is_some(), "{name}");
    }
    for name in ["writetime(p)", "writetime(missing)", "token(a)", "writetime", "a"] {
        assert_eq!(TimeColumn::named(&table(), name), None, "{name}");
    }
}

#[test]
fn dsbulk_ttls_count_from_the_export_and_the_newest_cell_gives_the_marker() {
    let extra =
        [("writetime(a)", "1970-01-01T00:00:00.000007Z"), ("ttl(a)", "60"), ("writetime(b)", "5"), ("ttl(b)", "")];
    let plan = plan(r#""a": "x", "b": true, "t": null"#, &extra).unwrap();
    assert_eq!(plan.marker, Some(at(7, Some(1_060))));
    let expected = [
        (at(5, Some(0)), vec![(8, Some(Value::Boolean(true)))]),
        (at(7, Some(1_060)), vec![(5, Some(Value::Text("x".to_owned())))]),
    ];
    assert_eq!(plan.columns, expected.into());
    assert!(!plan.has_expired(2_000));
}

#[test]
fn a_null_row_write_time_means_no_marker() {
    let plan = plan(r#""a": "x""#, &[("writetime(a)", "5"), ("expiry(a)", "50"), ("writetime(*)", "")]).unwrap();
    assert_eq!((plan.marker, plan.has_expired(49), plan.has_expired(50)), (None, false, true));
}

#[test]
fn list_elements_keep_their_order_whatever_their_write_times() {
    let plan =
        plan(r#""n": [1, 2, 3, 4]"#, &[("writetime(n)", "[8, 3, 8, 9]"), ("expiry(n)", "[0, 70, 0, 0]")]).unwrap();
    let validities: Vec<Validity> = plan.elements.iter().map(|(validity, ..)| *validity).collect();
    assert_eq!(validities, [at(8, Some(0)), at(3, Some(70)), at(8, Some(0)), at(9, Some(0))]);
    let ids = plan.elements.iter().map(|(.., elements)| match elements {
        Elements::Set(Value::Uuid(id), _) => id.as_bytes(),
        other => panic!("{other:?}"),
    });
    assert!(ids.is_sorted_by(|one, other| compare_list_paths(*one, *other).is_lt()));
    assert_eq!(plan.columns[&at(2, Some(0))], [(7, None)]);
}

#[test]
fn times_that_do_not_fit_are_refused() {
    let cases: [(&[(&str, &str)], &str); 7] = [
        (&[("writetime(a)", "yesterday")], "expected microseconds since 1970"),
        (&[("ttl(a)", "-1")], "expected a number of seconds"),
        (&[("ttl(a)", "1"), ("expiry(a)", "1")], "already gives this time"),
        (&[("writetime(a)", "[1, 2]")], "the file lists several"),
        (&[("writetime(*)", "[1, 2]")], "not a list"),
        (&[("writetime(n)", "[1, 2]")], "3 elements, but the file lists 2 times"),
        (&[("writetime(n)", "[1, 2, 3]"), ("expiry(n)", "[1, 2]")], "differ in length"),
    ];
    for (extra, expected) in cases {
        let reason = plan(r#""a": "x", "n": [1, 2, 3]"#, extra).unwrap_err();
        assert!(reason.contains(expected), "{extra:?}: {reason}");
    }
}

const OF_A: [(&str, &str); 2] = [("writetime(a)", "5"), ("ttl(a)", "60")];

#[test]
fn a_collection_that_was_never_written_does_not_date_the_marker() {
    let plan = plan(r#""a": "x", "n": []"#, &OF_A).unwrap();
    assert_eq!(plan.marker, Some(at(5, Some(1_060))));
    assert!(plan.columns.len() == 1 && plan.elements.is_empty(), "{plan:?}");
}

#[test]
fn data_without_times_needs_a_choice_if_other_data_has_them() {
    let beside = r#""a": "x", "b": true"#;
    for cells in [beside, r#""a": null"#, r#""a": null, "n": []"#] {
        assert!(plan(cells, &OF_A).unwrap_err().contains("pass --missing-times"), "{cells}");
    }

    let of_a = at(5, Some(1_060));
    for (missing, expected) in [(MissingTimes::Row, of_a), (MissingTimes::Now, at(IMPORTED_US, None))] {
        let plan = plan_with(beside, &OF_A, Some(missing)).unwrap();
        assert_eq!(plan.marker, Some(of_a));
        assert!(plan.columns[&expected].contains(&(8, Some(Value::Boolean(true)))), "{plan:?}");
    }
}

#[test]
fn a_row_with_only_expiries_is_a_new_write_whose_nulls_delete() {
    let plan = plan(r#""a": "x", "b": null"#, &[("expiry(a)", "50"), ("expiry(b)", ""), ("expiry(*)", "50")]).unwrap();
    assert_eq!(plan.marker, Some(at(IMPORTED_US, Some(50))));
    assert_eq!(plan.columns[&at(IMPORTED_US, Some(0))], [(8, None)]);
}
