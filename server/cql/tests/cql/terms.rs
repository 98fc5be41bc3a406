//! Literals, bound values, functions, operators and JSON, through whole statements.

use bytes::Bytes;
use proptest::prelude::{any, proptest};
use trefoil_cql::execution::BoundValue;
use trefoil_cql::syntax::{Expr, Literal, LiteralKind};
use trefoil_cql::term::{Binder, Context, DIGITS_MAX, OPERANDS_MAX_BYTES, Receiver};
use trefoil_cql::{Result, json};
use trefoil_model::value::compare;
use trefoil_model::{Type, UserTypes};

use crate::bench::{Bench, lines};
use crate::targets::{ROW, SCHEMA};

const OTHER_ROW: &str = "k = 9 AND c = 9 AND d2 = 9";

fn bench() -> Bench {
    let mut bench = Bench::new(SCHEMA);
    bench.run(&format!("INSERT INTO t JSON '{ROW}'"));
    bench
}

/// The type and the value of a selector.
fn select(bench: &mut Bench, selector: &str) -> Result<String> {
    let rows = bench.execute(&format!("SELECT {selector} FROM t WHERE k = 1"), bench.options(Vec::new()))?.unwrap();
    Ok(format!("{} {}", rows.columns[0].ty, lines(&rows).concat()))
}

/// The value of a column after an assignment.
fn assign(bench: &mut Bench, column: &str, term: &str, values: Vec<BoundValue>) -> Result<String> {
    bench.execute(&format!("UPDATE t SET {column} = {term}, z = 0 WHERE {OTHER_ROW}"), bench.options(values))?;
    Ok(bench.rows(&format!("SELECT {column} FROM t WHERE {OTHER_ROW}")).concat())
}

#[test]
fn expressions_have_the_results_of_cassandra() {
    check_cases(include_str!("terms.txt"));
}

#[test]
fn no_value_changes_silently() {
    check_cases(include_str!("exact_terms.txt"));
}

fn check_cases(cases: &str) {
    let (mut bench, mut wrong) = (bench(), Vec::new());
    for line in cases.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (case, expected) = line.split_once(" => ").unwrap();
        let result = match case.split_once(" = ") {
            Some((column, term)) => assign(&mut bench, column, term, Vec::new()),
            None => select(&mut bench, case),
        };
        if result.clone().unwrap_or_else(|error| format!("{:#06x}", error.code())) != expected {
            wrong.push(format!("{line}, but it is {}", result.unwrap_or_else(|error| format!("{error:?}"))));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn nested_operators_compute_in_the_type_of_the_column() {
    let mut bench = bench();
    for (column, term, result) in [
        ("bi", "(100000 * 100000) + (100 * 100)", "10000010000"),
        ("db", "1 / 2 + 1.5", "2.0"),
        ("tx", "CAST((100 + 100) AS text)", "\"200\""),
    ] {
        assert_eq!(assign(&mut bench, column, term, Vec::new()).unwrap(), result);
    }
}

#[test]
fn bound_values_are_checked_and_made_canonical() {
    let mut bench = bench();
    let mut bind =
        |column, bytes: &'static [u8]| assign(&mut bench, column, "?", vec![BoundValue::Bytes(bytes.into())]);
    assert_eq!(bind("vi", b"\xff\xff\x80").unwrap(), "-128");
    assert_eq!(bind("de", b"\0\0\0\x01\0\0\x80").unwrap(), "12.8");
    assert_eq!(bind("bo", b"\x07").unwrap(), "true");
    assert_eq!(bind("i", b"").unwrap(), "\"\"");
    let repeated_key = b"\0\0\0\x02\0\0\0\x04\0\0\0\x01\0\0\0\x01a\0\0\0\x04\0\0\0\x01\0\0\0\x01b";
    assert_eq!(bind("m", repeated_key).unwrap(), r#"{"1": "b"}"#);
    for (column, bytes) in [("i", &b"\x01"[..]), ("si", b""), ("tx", b"\xff"), ("l", b"\x7f\xff\xff\xff")] {
        assert!(bind(column, bytes).unwrap_err().message.contains(&format!("bound to {column}")));
    }
    assert!(
        assign(&mut bench, "tp", "(?, 'a')", vec![BoundValue::Unset])
            .unwrap_err()
            .message
            .contains("tp[0] cannot be unset")
    );
}

#[test]
fn variables_have_the_names_and_types_of_their_receivers() {
    let text = format!("UPDATE t SET ad = {{street: ?}}, tu = max_timeuuid(?), bi = (int) ? + :n WHERE {OTHER_ROW}");
    assert!(bench().prepare(&text).unwrap_err().message.contains("int + ? is ambiguous"));
    let variables = bench().prepare(&text.replace(":n", "(bigint) :n")).unwrap().variables;
    let variables: Vec<_> = variables.iter().map(|variable| format!("{} {}", variable.name, variable.ty)).collect();
    assert_eq!(
        variables,
        ["ad.street text", "arg0(system.max_timeuuid) timestamp", "arg0(system._add) int", "n bigint"]
    );
}

#[test]
fn now_ascends_while_the_clock_stands() {
    let mut bench = bench();
    assert_eq!(select(&mut bench, "to_date(now())").unwrap(), r#"date "2026-01-01""#);
    // The last tick is shared with the tests on other threads, whose clocks may be far from this one.
    let ascends = |_| {
        let rows = bench.execute("SELECT now(), now() FROM t", bench.options(Vec::new())).unwrap().unwrap();
        let [Some(first), Some(second)] = rows.iter().next().unwrap() else { panic!("{rows:?}") };
        compare(&Type::TimeUuid, first, second).is_lt()
    };
    assert!((0..200).map(ascends).filter(|ascends| *ascends).count() > 150);
}

#[test]
fn aggregates_neither_overflow_nor_lose_small_values() {
    let mut bench = Bench::new(SCHEMA);
    for (c, de) in ["1.0", "2.0", "2.0"].into_iter().enumerate() {
        bench.run(&format!("INSERT INTO t (k, c, d2, bi, db, de) VALUES (1, {c}, 0, {}, 1e308, {de})", i64::MAX));
    }
    assert_eq!(
        bench.rows("SELECT avg(bi), avg(db), avg(de), count(z), sum(z) FROM t"),
        ["9223372036854775807, 1.0E308, 1.66666666666666666666666666666667, 0, 0"]
    );
    let small = ["1e-16"; 100].join(", ");
    assert_eq!(bench.rows(&format!("SELECT collection_sum([1.0, {small}]) FROM t LIMIT 1")), ["1.00000000000001"]);
}

#[test]
fn a_sum_that_is_out_of_range_is_an_error() {
    let mut bench = Bench::new(SCHEMA);
    bench.run("UPDATE t SET i = 2000000000 WHERE k = 1 AND c IN (1, 2) AND d2 = 0");
    for text in ["SELECT sum(i) FROM t", "UPDATE t SET i += 2000000000 WHERE k = 1 AND c = 1 AND d2 = 0 IF EXISTS"] {
        let error = bench.error(text);
        assert!(error.message.contains("4000000000 is out of range for int"), "{error}");
    }
    assert_eq!(bench.rows("SELECT sum(CAST(i AS bigint)) FROM t"), ["4000000000"]);
}

#[test]
fn insert_json_is_exact_or_refused() {
    let mut bench = Bench::new("CREATE TABLE t (k int PRIMARY KEY, d decimal, m map<int, frozen<list<decimal>>>)");
    bench.run(r#"INSERT INTO t JSON '{"k": 1, "d": 1234567.123456789012345678, "m": {"1": [12.50]}}'"#);
    for (document, words) in [
        (r#"{"k": 1} {"k": 2}"#, "not JSON"),
        (r#"{"k": 1, "d": 1, "d": 2}"#, "repeats a name"),
        (r#"{"k": 1, "d": 1, "D": 2}"#, "names d twice"),
    ] {
        let error = bench.error(&format!("INSERT INTO t JSON '{document}'"));
        assert!(error.message.contains(words), "{error}");
    }
    assert_eq!(bench.rows("SELECT d, m FROM t"), [r#"1234567.123456789012345678, {"1": [12.50]}"#]);
}

#[test]
fn a_blob_in_plain_json_is_never_read_in_the_wrong_base() {
    let read = |text: &str| json::plain::value(&Type::Blob, &text.into());
    for text in ["0xcafe01", "0XCAFE01", "0xcafe", "0x", "d41d8cd98f00b204e9800998ecf8427e"] {
        assert!(read(text).unwrap_err().message.contains("looks like hexadecimal"), "{text}");
    }
    assert_eq!(read("yv4B").unwrap().unwrap(), b"\xca\xfe\x01"[..]);
    assert_eq!(read("base64:0xcafe01").unwrap().unwrap(), b"\xd3\x17\x1a\x7d\xed\x35"[..]);
}

#[test]
fn a_timestamp_in_plain_json_needs_a_time_zone() {
    let read = |text: &str| json::plain::value(&Type::Timestamp, &text.into());
    for text in ["1970-01-01T00:00:01", "1970-01-01"] {
        assert!(read(text).unwrap_err().message.contains("no time zone"), "{text}");
    }
    for text in ["1970-01-01T00:00:01Z", "1970-01-01T01:00:01+01:00"] {
        assert_eq!(read(text).unwrap().unwrap(), 1_000i64.to_be_bytes()[..], "{text}");
    }
}

#[test]
fn costly_computations_are_refused() {
    let mut bench = bench();
    for (selector, words) in [
        (format!("(varint) {}", "9".repeat(DIGITS_MAX + 1)), "digits"),
        (format!("vi * {} * vi", "9".repeat(DIGITS_MAX)), "digits"),
        ("de + 1e-2000000000".to_owned(), "scale"),
        ("exp(vi)".to_owned(), "beyond"),
        ("mask_default((vector<vector<int, 8192>, 8192>) null)".to_owned(), "elements"),
    ] {
        let error = select(&mut bench, &selector).unwrap_err();
        assert!(error.message.contains(words), "{selector:.60}: {error}");
    }
    let half = BoundValue::Bytes(vec![0; OPERANDS_MAX_BYTES / 2 + 1].into());
    let error = assign(&mut bench, "bl", "mask_replace((blob) ?, ?)", vec![half; 2]).unwrap_err();
    assert!(error.message.contains("the parts of an expression"), "{error}");
    let document = format!("{{\"l\": [{}1]}}", "1,".repeat(json::VALUES_MAX));
    let error =
        bench.execute("INSERT INTO t JSON ?", bench.options(vec![BoundValue::Bytes(document.into())])).unwrap_err();
    assert!(error.message.contains("at most"), "{error}");
}

#[test]
fn json_is_counted_while_it_is_parsed_and_printed() {
    let fields: Vec<String> = (0..1_000).map(|number| format!("f{number} int")).collect();
    let table = "CREATE TABLE w (k int PRIMARY KEY, v frozen<list<frozen<wide>>>, t text)";
    let mut bench = Bench::new(&format!("CREATE TYPE wide ({}); {table}", fields.join(", ")));
    let mut insert = |element: &str, count: usize| {
        let document = format!(r#"{{"k": 1, "v": [{}]}}"#, vec![element; count].join(","));
        bench.execute("INSERT INTO w JSON ?", bench.options(vec![BoundValue::Bytes(document.into())])).map(drop)
    };

    // Many objects, objects in strings, and few objects that omit many fields.
    for (element, count) in [(r#"{"f0": 1}"#, 250_000), (r#""{}""#, 150_000), (r#"{"f999": 1}"#, 5_000)] {
        let error = insert(element, count).unwrap_err();
        assert!(error.message.contains("64 MiB to parse"), "{element}: {error}");
    }

    insert(r#"{"f0": 1}"#, 5_000).unwrap();
    let escaped = BoundValue::Bytes(vec![1; json::TEXT_BYTES_MAX / 5].into());
    bench.execute("UPDATE w SET t = ? WHERE k = 1", bench.options(vec![escaped])).unwrap();
    for selection in ["JSON v", "to_json(v)", "JSON t"] {
        let error = bench.error(&format!("SELECT {selection} FROM w WHERE k = 1"));
        assert!(error.message.contains("exceeds 32 MiB"), "{selection}: {error}");
    }
}

/// Prints a value as JSON and reads the text as a literal.
fn reread(ty: Type, kind: LiteralKind, bytes: &[u8]) -> Bytes {
    let document = json::row([("v", &ty, Some(&Bytes::copy_from_slice(bytes)))].into_iter()).unwrap();
    let text = String::from_utf8_lossy(&document[r#"{"v": "#.len()..]).trim_matches(['"', '}']).to_owned();
    let term =
        Binder::new(&UserTypes::new(), &[]).term(&Expr::Literal(Literal { kind, text }), &Receiver::new("v", ty));
    term.unwrap().value(&Context { values: &[], now_us: 0, meter: &Default::default() }).unwrap().unwrap()
}

proptest! {
    #[test]
    fn printed_values_read_back(bits in any::<u64>(), shift in 0..64u32, scale in -30..30i32) {
        let number = bits as i64 >> shift;
        let decimal = [&scale.to_be_bytes()[..], &num_bigint::BigInt::from(number).to_signed_bytes_be()].concat();
        let mut cases = vec![
            (Type::Decimal, LiteralKind::Float, decimal),
            (Type::Date, LiteralKind::String, (bits as u32).to_be_bytes().to_vec()),
            (Type::Time, LiteralKind::String, (bits % 86_400_000_000_000).to_be_bytes().to_vec()),
            (Type::Timestamp, LiteralKind::String, number.to_be_bytes().to_vec()),
        ];
        for double in [f64::from_bits(bits), number as f64].into_iter().filter(|double| double.is_finite()) {
            cases.push((Type::Double, LiteralKind::Float, double.to_be_bytes().to_vec()));
        }
        for float in [f32::from_bits(bits as u32), number as f32].into_iter().filter(|float| float.is_finite()) {
            cases.push((Type::Float, LiteralKind::Float, float.to_be_bytes().to_vec()));
        }
        for (ty, kind, bytes) in cases {
            assert_eq!(reread(ty.clone(), kind, &bytes), bytes, "{ty}");
        }
    }
}

#[test]
fn a_short_value_of_a_vector_wider_than_memory_is_refused() {
    let ty = (0..6).fold(Type::Int, |element, _| Type::Vector { element: element.into(), dimension: 8_192 });
    let error = trefoil_model::value::validate(&ty, &[0; 4]).unwrap_err();
    assert!(error.to_string().contains("truncated"), "{error}");
}
