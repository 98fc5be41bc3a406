//! The usual spellings of values, and those that have two readings.

#![allow(clippy::unwrap_used, reason = "tests")]

use clap::Parser;

use super::*;
use crate::values::json::tests::{list, map, set, user};

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    conventions: Conventions,
}

fn spelling(arguments: &str) -> Spelling {
    let Arguments { conventions } = Arguments::parse_from([""].into_iter().chain(arguments.split_whitespace()));
    Spelling::new(&conventions, Dialect::Standard, "", true)
}

/// The standard form of a field.
fn read(spelling: &Spelling, field: &str, ty: &Type) -> Result<String, String> {
    let mut printed = String::new();
    match spelling.field(field, ty)? {
        Some(value) => json::print_text(&value, ty, &mut printed),
        None => printed.push_str("null"),
    }
    Ok(printed)
}

#[test]
fn spellings_with_one_reading_are_accepted() {
    let cases: [(Type, &str, &[&str], &str); 32] = [
        (Type::Timestamp, "--epoch-unit s", &["1709547630.25", " 1709547630.250 "], "2024-03-04T10:20:30.25Z"),
        (Type::Timestamp, "--epoch-unit us", &["1709547630000000", "2024-03-04T10:20:30Z"], "2024-03-04T10:20:30Z"),
        (Type::Timestamp, "--epoch-unit ns --round", &["-1", "1969-12-31T23:59:59.9999Z"], "1969-12-31T23:59:59.999Z"),
        (Type::Timestamp, "--epoch-unit s", &["-0.5"], "1969-12-31T23:59:59.5Z"),
        (Type::Date, "--epoch-unit ms", &["1709510400000"], "2024-03-04"),
        (Type::Float, "--round", &["1e-60", "1,5e-60"], "0.0"),
        (list(&Type::Int), "", &["[1.0, \"2\"]"], "[1,2]"),
        (Type::Boolean, "", &["TRUE", "True", "t", "Yes", "y", "1", " on "], "true"),
        (Type::Boolean, "", &["FALSE", "F", "no", "N", "0", "off"], "false"),
        (Type::Int, "", &["+1234567", " 1234567 ", "1,234,567", "1.234.567", "1 234 567", "1234567.0"], "1234567"),
        (Type::Int, "", &["", " "], "null"),
        (Type::Decimal, "", &["-1234,50", "-1.234,50", "-1,234.50", "−1'234.50"], "-1234.50"),
        (Type::Double, "", &[".125", "0,125", "+1,25E-1"], "0.125"),
        (Type::Double, "", &["-inf", "-INFINITY"], "-Infinity"),
        (Type::Double, "--decimal-mark point", &["1.234"], "1.234"),
        (Type::Double, "--decimal-mark comma", &["1.234", "1234,0"], "1234.0"),
        (Type::Int, "--decimal-mark point", &["1,234"], "1234"),
        (
            Type::Date,
            "",
            &["2021/6/17", "17.06.2021", "17/6/2021", "6/17/2021", "17-Jun-2021", "June 17, 2021"],
            "2021-06-17",
        ),
        (Type::Date, "--date-order dmy", &["01/02/1969", "1969-02-01 00:00:00"], "1969-02-01"),
        (Type::Date, "--date-order mdy", &["01/02/2024"], "2024-01-02"),
        (Type::Date, "", &["3 SEPT 2024", "sep. 3, 2024", "2024-September-3"], "2024-09-03"),
        (Type::Timestamp, "", &["3.9.2024 1:30+02", "2024-9-2 11:30 pm -00:00"], "2024-09-02T23:30:00Z"),
        (Type::Time, "", &["20:09", "8:09 PM", "8:09:00pm"], "20:09:00"),
        (Type::Time, "", &["12:00:01.5 AM", "0:00:01,5"], "00:00:01.5"),
        (
            Type::Timestamp,
            "",
            &["2021-06-07 08:09", "2021-06-07T08:09:00", "2021-06-07 10:09:00.000+0200", "2021-06-07 08:09:00 UTC"],
            "2021-06-07T08:09:00Z",
        ),
        (Type::Timestamp, "--time-zone -05:30", &["2021-06-07", "2021-06-07 05:30Z"], "2021-06-07T05:30:00Z"),
        (Type::Timestamp, "--time-zone Europe/Berlin", &["2021-06-07 10:00"], "2021-06-07T08:00:00Z"),
        (list(&Type::Text), "", &["['it''s', ']']", "[\"it's\", \"]\"]"], r#"["it's","]"]"#),
        (set(&Type::Int), "", &["{}", "[ ]"], "[]"),
        (map(&Type::Time, &Type::Boolean), "", &["{08:09:10: True}", "{'8:09:10':1}"], r#"{"08:09:10":true}"#),
        (Type::Tuple([Type::Int, Type::Text].into()), "", &["(None, 'a')", "(null,'a')"], r#"[null,"a"]"#),
        (
            user(&Type::Text, &Type::Int),
            "",
            &["{first: , a \"b\": 1}", "{'a \"b\"': 1}"],
            r#"{"first":null,"a \"b\"":1}"#,
        ),
    ];
    for (ty, arguments, fields, expected) in cases {
        for field in fields {
            assert_eq!(read(&spelling(arguments), field, &ty).as_deref(), Ok(expected), "{field:?} as {ty}");
        }
    }
}

#[test]
fn other_spellings_are_refused_with_the_option_that_decides() {
    let cases = [
        (Type::Double, "", "1,234", "--decimal-mark"),
        (Type::Double, "", "1.234", "--decimal-mark"),
        (Type::Date, "", "20210617", "is ambiguous"),
        (Type::Date, "", "1709510400", "--epoch-unit"),
        (Type::Timestamp, "", "1709547630000000", "--epoch-unit"),
        (Type::Int, "", "1.000", "--decimal-mark"),
        (Type::Double, "--decimal-mark comma", "1.5", "with this --decimal-mark"),
        (Type::Int, "", "1.5", "not a valid int"),
        (Type::Int, "", "1 2", "not a valid int"),
        (Type::BigInt, "", "1.23457E+15", "not a valid bigint"),
        (Type::Float, "", "1e-60", "rounded to zero"),
        (Type::Int, "", "NA", "--null 'NA'"),
        (Type::Date, "", "01/02/2024", "--date-order"),
        (Type::Date, "", "01/02/24", "not a valid date"),
        (Type::Date, "--date-order mdy", "17/06/2021", "not a calendar date"),
        (Type::Date, "", "2021-06-07 08:00", "not a valid date"),
        (Type::Timestamp, "", "2021-06-07 08:00 CST", "not a valid timestamp"),
        (Type::Timestamp, "", "2021-06-07 08:00:00.0001", "more precise"),
        (Type::Timestamp, "", "2016-12-31T23:59:60Z", "leap second"),
        (Type::Timestamp, "", "2016-12-31 23:59:60", "not a valid timestamp"),
        (Type::Timestamp, "", "2021-06-07-120000", "not a valid timestamp"),
        (Type::Time, "", "8:9", "not a valid time"),
        (Type::Date, "", "3 Separate 2024", "not a valid date"),
        (Type::Timestamp, "", "1623053350", "is ambiguous"),
        (Type::Timestamp, "--time-zone Europe/Berlin", "2021-10-31 02:30", "skip or repeat"),
        (Type::Timestamp, "--time-zone Europe/Berlin", "2021-03-28 02:30", "skip or repeat"),
        (Type::Timestamp, "--epoch-unit s", "1709547630000", "outside the years 0 to 9999"),
        (Type::Timestamp, "--epoch-unit us", "1709547630000001", "pass --round"),
        (Type::Date, "--epoch-unit s --round", "1709547630", "not midnight"),
        (Type::Float, "--round", "1e60", "out of range"),
        (Type::Int, "--round", "1.5", "not a valid int"),
        (Type::Double, "--round --decimal-mark comma", "1.5", "with this --decimal-mark"),
        (list(&Type::Int), "", "[1.5]", "not a valid int"),
        (list(&Type::Int), "", "[1.0e1]", "not a valid int"),
        (Type::Date, "", "45375", "format the cell as a date"),
        (Type::Blob, "", "AP8=", "--dialect dsbulk"),
        (list(&Type::Text), "", "['a' 'b']", "expected `,` or `]`"),
        (list(&Type::Text), "", "['a', null]", "expected a value of type text"),
        (user(&Type::Text, &Type::Int), "", "{first: 'a', first: 'b'}", "appears twice"),
    ];
    for (ty, arguments, field, expected) in cases {
        let result = read(&spelling(arguments), field, &ty);
        assert!(result.as_ref().is_err_and(|error| error.contains(expected)), "{field:?} as {ty}: {result:?}");
    }
}

#[test]
fn only_a_contradiction_needs_a_restart() {
    let cases = [
        (Type::Double, "", "1.234", "2,5"),
        (Type::Double, "--decimal-mark comma", "2,5", "1.5"),
        (Type::Date, "", "17/06/2021", "06/17/2021"),
        (Type::Date, "--date-order mdy", "06/17/2021", "17/06/2021"),
    ];
    for (ty, arguments, first, contradicting) in cases {
        let Arguments { conventions } = Arguments::parse_from([""].into_iter().chain(arguments.split_whitespace()));
        let spelling = Spelling::standard(&conventions);
        let watched = |field: &str| spelling.watching(|| spelling.field(field, &ty).map_err(Fault::new));

        assert!(watched(first).is_ok(), "{first}");
        assert!(watched(contradicting).unwrap_err().needs_restart, "{contradicting}");
        assert!(!watched("start again at line 1").unwrap_err().needs_restart, "after {contradicting}");
    }
}

#[test]
fn a_file_with_decimal_commas_does_not_read_thousands_as_fractions() {
    for fields in [["2,5", "1.234"], ["1.234", "2,5"]] {
        let spelling = Spelling::standard(&Conventions::default());
        let [first, second] = fields.map(|field| read(&spelling, field, &Type::Double));
        assert!(first.is_ok() && second.unwrap_err().contains("comma, and start again at line 1"), "{fields:?}");
    }

    let local = spelling("");
    let results = ["1.234", "2,5", "1.234"].map(|field| read(&local, field, &Type::Double).ok());
    assert_eq!(results, [None, Some("2.5".to_owned()), None]);
}

#[test]
fn the_dates_of_a_file_have_one_order() {
    for fields in [["13/06/2021", "06/14/2021"], ["06/14/2021", "13/06/2021"], ["01.02.2021", "06.14.2021"]] {
        let spelling = spelling("");
        let [first, second] = fields.map(|field| read(&spelling, field, &Type::Date));
        assert!(first.is_ok() && second.unwrap_err().contains("--date-order mdy, and start again"), "{fields:?}");
    }

    let spelling = spelling("");
    for field in ["06/06/2021", "06/14/2021", "2021-06-13", "13 Jun 2021", "06/15/2021"] {
        read(&spelling, field, &Type::Date).unwrap();
    }
}

#[test]
fn a_value_that_contradicts_an_option_puts_the_earlier_ones_in_doubt() {
    for (ty, arguments, field, is_contradiction) in [
        (Type::Date, "--date-order dmy", "1/13/2021", true),
        (Type::Timestamp, "--date-order mdy", "13/1/2021 08:00", true),
        (Type::Date, "--date-order dmy", "31/2/2021", false),
        (Type::Date, "--date-order dmy", "2021/13/1", false),
        (Type::Double, "--decimal-mark point", "12,5", true),
        (Type::Decimal, "--decimal-mark comma", "1,234.5", true),
        (Type::Int, "--decimal-mark point", "1.234", true),
        (Type::Int, "--decimal-mark point", "1.5", false),
        (Type::Double, "--decimal-mark point", "1,2,3", false),
    ] {
        let spelling = spelling(arguments);
        let fault = spelling.watching(|| spelling.field(field, &ty).map_err(Fault::new)).unwrap_err();
        assert_eq!(fault.needs_restart, is_contradiction, "{field}: {fault}");
    }
}

#[test]
fn the_last_day_of_9999_is_read_in_any_zone() {
    let spelling = spelling("--time-zone Europe/Berlin");
    for field in ["9999-12-31 23:59:59", "9999-12-31T22:59:59Z"] {
        assert_eq!(read(&spelling, field, &Type::Timestamp).as_deref(), Ok("9999-12-31T22:59:59Z"));
    }
    assert_eq!(spelling.notice(), None);
}

#[test]
fn strings_of_other_formats_are_read_like_fields() {
    let spelling = spelling("--decimal-mark comma");
    let price = json::ReadScalar::json(&spelling, &Json::String("1.234".into()), &Type::Double);
    assert_eq!(price, Some(json::parse_text("1234", &Type::Double)));
    assert!(spelling.value("20210617", &Type::Date).unwrap_err().contains("is ambiguous"));
}
