//! Splitting, shell commands, completion and formatting. `tests/python/cql_shell.py` runs the whole on a terminal.

#![allow(clippy::unwrap_used, reason = "tests")]

use proptest::prelude::{prop, prop_assert_eq, proptest};
use trefoil_driver::Consistency;
use trefoil_model::{Type, Value};

use super::complete::{Names, complete};
use super::directive::{self, Directive};
use super::render::Page;
use super::shell::may_hold_password;
use super::split;
use crate::formats::rows::Stored;

const STATEMENTS: [&str; 7] = [
    "SELECT 'a;''b' FROM t",
    "SELECT \"a;\"\"'\" FROM t",
    "INSERT INTO t (k) VALUES ($$;'\n-- $ $$)",
    "SELECT k -- it's;\r\nFROM /* ; */ t",
    "begin batch DELETE FROM t; UPDATE t SET v = 'apply batch;'; apply /**/ Batch",
    "SELECT consistency,\nhelp FROM t",
    "CONSISTENCY ONE",
];
const GAPS: [&str; 7] = ["", "\r\n", ";", " -- ';\n", "// \"\r", "/* ;\n*/", "\u{feff}"];

fn texts(script: &str) -> Vec<&str> {
    split::statements(script).map(|statement| statement.text).collect()
}

fn names() -> Names {
    let table = |name: &str, columns: &[&str]| (name.to_owned(), columns.iter().map(|it| (*it).to_owned()).collect());
    let tables = [table("orders", &["id", "Total", "to\u{1b}[2J"]), table("Old", &["total_old"])];
    [("shop".to_owned(), tables.into()), ("empty".to_owned(), [].into())].into()
}

proptest! {
    #[test]
    fn joined_statements_are_split_again(
        parts in prop::collection::vec((prop::sample::select(&STATEMENTS[..]), prop::sample::select(&GAPS[..])), 0..8)
    ) {
        let script: String = parts.iter().map(|(statement, gap)| format!("{gap}{statement}{gap};")).collect();
        // A semicolon in a gap only adds an empty statement.
        prop_assert_eq!(texts(&script), parts.iter().map(|(statement, _)| *statement).collect::<Vec<_>>());
        prop_assert_eq!((split::is_complete(&script), split::unclosed(&script)), (true, None));
    }

    #[test]
    fn a_completion_replaces_text_that_ends_at_the_cursor(input in "(FROM |shop|BEGIN |[é;'\"$/*. \r\n-]){0,12}") {
        for cursor in (0..=input.len()).filter(|at| input.is_char_boundary(*at)) {
            let (start, _) = complete(&input, cursor, &names(), Some("shop"));
            prop_assert_eq!(input.get(start..cursor).is_some(), true);
        }
    }
}

#[test]
fn only_shell_commands_and_describe_end_with_their_line() {
    assert_eq!(texts("paging off\nDESC tables -- all\rUSE\nk"), ["paging off", "DESC tables", "USE\nk"]);
    for input in ["", "-- nothing", "exit", "DESCRIBE k.t", "USE k; -- done"] {
        assert!(split::is_complete(input), "{input}");
    }
    for input in ["USE k", "USE k; USE", "SELECT ';", "/* ;", "DESC \"a", "BEGIN BATCH DELETE FROM t;"] {
        assert!(!split::is_complete(input), "{input}");
    }
}

#[test]
fn an_unclosed_string_is_found_with_its_line() {
    let script = "USE a;\r\nUSE b;\rUSE c;\nSELECT $$;";
    let (at, mark) = split::unclosed(script).unwrap();
    assert_eq!((split::line_at(script, at), mark), (4, "$$"));
}

#[test]
fn shell_commands_are_parsed_or_refused_with_advice() {
    let parsed = |text| directive::parse(text).unwrap();
    assert_eq!(parsed("consistency Local_One"), Some(Directive::Consistency(Some(Consistency::LocalOne))));
    assert_eq!(parsed("PAGING OFF"), Some(Directive::Paging(Some(0))));
    assert_eq!(parsed("tracing on"), Some(Directive::Tracing(Some(true))));
    assert_eq!(parsed("SELECT paging FROM t"), None);
    for (text, advice) in [
        ("CONSISTENCY ANY", "EACH_QUORUM"),
        ("SERIAL CONSISTENCY ONE", "LOCAL_SERIAL"),
        ("PAGING -1", "number of rows"),
        ("PAGING 99999999999", "number of rows"),
        ("TRACING 0.1", "ON or OFF"),
        ("COPY t TO 'f'", "trefoil export"),
    ] {
        assert!(directive::parse(text).unwrap_err().to_string().contains(advice), "{text}");
    }
}

#[test]
fn completion_depends_on_the_place_of_the_cursor() {
    for (input, expected) in [
        ("sel|", "select"),
        ("USE k; SEL|", "SELECT"),
        ("USE |", "empty shop"),
        ("CONSISTENCY LOCAL|", "LOCAL_ONE LOCAL_QUORUM LOCAL_SERIAL"),
        ("SELECT * FROM |", "\"Old\" empty. orders shop."),
        ("SELECT * FROM SHOP.or|", "orders"),
        ("SELECT * FROM empty.|", ""),
        ("SELECT | FROM orders", "\"Total\" id"),
        ("SELECT tot| FROM shop.\"Old\"; SELECT * FROM orders", "total_old"),
        ("SELECT * FROM orders\nWHERE \"T|", "\"Total\""),
        ("SELECT * FROM orders wh|", "where"),
        ("BEGIN BATCH DELETE FROM orders; UPDATE \"Old\" SET tot|", "total_old"),
        ("CREATE TABLE t (k big|", "bigint"),
        ("SELECT 'sel|", ""),
        ("-- sel|", ""),
    ] {
        let (_, found) = complete(&input.replace('|', ""), input.find('|').unwrap(), &names(), Some("shop"));
        assert_eq!(found.join(" "), expected, "{input}");
    }
}

#[test]
fn input_that_may_hold_a_password_is_recognized() {
    for input in [
        "create role a with Password='x';",
        "-- ALTER ROLE a WITH PASWORD = 'x';",
        "CREAT USER a WITH PASSWD $$x$$;",
        "LOGIN ann x",
        "UPDATE accounts SET old_password = 'x';",
    ] {
        assert!(may_hold_password(input), "{input}");
    }
    for input in ["SELECT * FROM users WHERE role = 'x';", "DROP ROLE a;"] {
        assert!(!may_hold_password(input), "{input}");
    }
}

#[test]
fn a_very_wide_value_is_complete_and_pads_no_other_row() {
    let (text, wide) = (Type::Text, "x".repeat(100_000));
    let rows = vec![vec![Stored::Value(Value::Text(wide.clone()))], vec![Stored::Null]];
    let page = Page { columns: vec![("a\nb", &text)], rows };
    assert_eq!(page.text(false, 7), format!("@ row 8\na\\u000ab  {wide}\n@ row 9\na\\u000ab  null"));
}

#[test]
fn a_list_with_null_is_printed_as_a_list() {
    let ttls = Type::List { element: Type::Int.into(), frozen: false };
    let rows = vec![vec![Stored::Value(Value::Tuple(vec![None, Some(Value::Integer(5)), None]))]];
    let page = Page { columns: vec![("t", &ttls)], rows };
    assert_eq!(page.text(true, 0), "@ row 1\nt  [null, 5, null]");
    assert_eq!(page.json(), r#"{"t":[null,5,null]}"#);
}

#[test]
fn a_file_name_is_told_from_a_statement() {
    let texts = ["schema.cql", "Cargo.toml", "DESCRIBE demo.cql", "USE app", "-- a.cql"];
    assert_eq!(texts.map(super::is_file_name), [true, true, false, false, false]);
}
