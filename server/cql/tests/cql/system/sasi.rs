//! SASI declarations: their rules, and how the schema shows them.

use trefoil_cql::ErrorKind;
use trefoil_meta::cql::Statement;
use trefoil_meta::metadata::{Entry, Level};
use trefoil_model::CreateIndex;

use super::World;
use super::describe::describe;

const TABLE: &str = "CREATE TABLE t (k int, l text, v text, n bigint, tags set<text>, PRIMARY KEY ((k, l)))";
const CLASS: &str = "org.apache.cassandra.index.sasi.SASIIndex";

fn sasi(column: &str, options: &str) -> String {
    format!("CREATE CUSTOM INDEX i ON ks.t ({column}) USING '{CLASS}' WITH OPTIONS = {{{options}}};")
}

#[test]
fn a_declaration_is_shown_as_it_was_written() {
    let text = sasi("v", "'analyzer_class': 'a.DelimiterAnalyzer', 'delimiter': 'X', 'mode': 'PREFIX'");
    let world = World::with_schema(&format!("{TABLE}; {text}"));
    assert_eq!(describe(&world, Some("ks"), "INDEX i").unwrap(), [text]);
    assert_eq!(
        world.lines("system_schema.indexes", &["kind", "options"]),
        [format!(
            "CUSTOM | analyzer_class: a.DelimiterAnalyzer, class_name: {CLASS}, delimiter: X, mode: PREFIX, target: v"
        )]
    );
}

#[test]
fn bad_declarations_are_configuration_errors() {
    let mut world = World::with_schema(TABLE);
    for (column, options, reason) in [
        ("v", "'analyzer_class': 'a.StandardAnalyzer'", "a.StandardAnalyzer is not supported"),
        ("v", "'analyzed': 'true'", "StandardAnalyzer is not supported"),
        ("v", "'mode': 'SUFFIX'", "expected PREFIX"),
        ("v", "'mode': 'SPARSE'", "neither text"),
        ("v", "'analyzer_class': 'a.DelimiterAnalyzer', 'delimiter': ', '", "one character"),
        ("n", "'analyzer_class': 'a.NonTokenizingAnalyzer'", "needs text"),
        ("tags", "", "use 'sai'"),
        ("l", "", "use 'sai'"),
    ] {
        let Err(error) = world.execute(&sasi(column, options)) else { panic!("accepted: {column}, {options}") };
        assert!(error.kind == ErrorKind::Config && error.message.contains(reason), "{column}, {options}: {error}");
    }
}

#[test]
fn a_declaration_needs_level_3() {
    let item = trefoil_cql::ddl::parse(&sasi("v", ""), None).unwrap().unwrap();
    let Statement::CreateIndex { index, .. } = item.statement else { panic!("another statement") };
    let sai = CreateIndex { options: Default::default(), ..index.clone() };
    assert_eq!([index, sai].map(|index| Entry::CreateIndex(index).level()), [Level::THREE, Level::TWO]);
}
