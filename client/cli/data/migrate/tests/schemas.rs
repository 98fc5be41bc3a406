//! Schemas as other sources than Trefoil describe them, size estimates, and the application's statements.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value as Json, json};
use trefoil_driver::Schema;
use trefoil_meta::cql::{Script, Settings};
use trefoil_model::{Index, IndexKind, IndexTarget, Order, Table, TableOptions, Type, UserType, View, ViewCondition};

use super::layout;
use crate::data::migrate::check::{Estimate, extrapolate};
use crate::data::migrate::ddl::Plan;
use crate::data::migrate::existing::Differences;
use crate::data::migrate::report::Level;
use crate::data::migrate::source::catalog::Catalog;
use crate::data::migrate::source::type_text;
use crate::data::migrate::statement_file::StatementFile;
use crate::data::migrate::statements::findings;

fn column(table: &str, name: &str, ty: &str, kind: &str) -> Json {
    let (order, position) = match kind {
        "partition_key" => ("NONE", 0),
        "clustering" => ("DESC", 0),
        _ => ("NONE", -1),
    };
    json!({ "keyspace_name": "app", "table_name": table, "column_name": name, "type": ty, "kind": kind,
            "position": position, "clustering_order": order })
}

/// The schema of [`layout`], and the oddities of ScyllaDB and Cassandra 3.
fn described() -> String {
    let table = |name: &str, flag: &str| {
        json!({ "keyspace_name": "app", "table_name": name, "flags": [flag], "comment": "it's", "cdc": null,
                "compaction": { "class": "com.example.Own" }, "default_time_to_live": 500 })
    };
    let regular = [("v", "int"), ("l", "list<int>"), ("t", "set<int>"), ("m", "map<int, int>"), ("u", "point")];
    let mut columns = Vec::from(regular.map(|(name, ty)| column("t", name, ty, "regular")));
    columns.extend(
        [("s", "static"), ("c", "clustering"), ("p", "partition_key")]
            .map(|(name, kind)| column("t", name, "int", kind)),
    );
    columns.push(column("t_scylla_cdc_log", "cdc$time", "timeuuid", "clustering"));
    let replication = json!({ "class": "org.apache.cassandra.locator.NetworkTopologyStrategy", "dc1": "3" });
    json!({
        "keyspaces": [{ "keyspace_name": "app", "replication": replication },
                      { "keyspace_name": "system", "replication": {} }],
        "tables": [table("t", "compound"), table("old", "dense"), table("t_scylla_cdc_log", "compound")],
        "columns": columns,
        "types": [
            { "keyspace_name": "app", "type_name": "Line", "field_names": ["from"], "field_types": ["frozen<point>"] },
            { "keyspace_name": "app", "type_name": "point", "field_names": ["x", "y"], "field_types": ["int", "int"] },
        ],
        "indexes": [{ "keyspace_name": "app", "table_name": "t", "index_name": "near",
                      "options": { "target": r#"{"pk":["p"],"ck":["v"]}"# } }],
        "views": [{ "keyspace_name": "app", "view_name": "near_index", "base_table_name": "t",
                    "include_all_columns": false, "where_clause": "v IS NOT NULL" }],
        "masks": [{ "keyspace_name": "app", "table_name": "t", "name": "v" }],
        "functions": [{ "keyspace_name": "app", "name": "twice" }],
    })
    .to_string()
}

#[test]
fn a_schema_becomes_statements_and_findings() {
    let mut catalog: Catalog = serde_json::from_str(&described()).unwrap();
    assert!(catalog.select(&["system".to_owned()]).is_err());
    catalog.select(&[]).unwrap();
    let empty = Schema { keyspaces: Vec::new(), tables: Vec::new(), types: BTreeMap::new() };
    let plan = Plan::new(&catalog, &catalog.keyspaces[0], &empty, false);
    let texts: Vec<&str> = plan.definitions.iter().map(|definition| definition.text.as_str()).collect();
    let expected = [
        "CREATE TYPE IF NOT EXISTS app.point (x int, y int)",
        "CREATE TYPE IF NOT EXISTS app.\"Line\" (\"from\" frozen<point>)",
        "CREATE TABLE IF NOT EXISTS app.t (p int, c int, v int, l list<int>, t set<int>, m map<int, int>, u point, \
         s int STATIC, PRIMARY KEY ((p), c)) WITH CLUSTERING ORDER BY (c DESC) AND default_time_to_live = 500 AND \
         comment = 'it''s'",
        "CREATE INDEX IF NOT EXISTS near ON app.t ((p), v)",
    ];
    assert_eq!(texts[1..], expected);
    assert!(Script::parse(&texts.join(";"), &Settings::default()).problems.is_empty());
    let found: Vec<(Level, &str)> = plan.findings.iter().map(|it| (it.level, it.subject.as_str())).collect();
    let (compact, mask, compaction) =
        ((Level::Problem, "app.old"), (Level::Problem, "app.t"), (Level::Warning, "app.t"));
    assert_eq!(found, [compact, mask, compaction, (Level::Omitted, "app.t"), (Level::Omitted, "app.twice")]);
    assert!(plan.findings[3].text.contains("set changes_kept_s"));
}

#[test]
fn only_decimals_in_a_clustering_column_lose_their_scale() {
    let is_reported = |name: &str, ty: &str| {
        let mut catalog: Catalog = serde_json::from_str(&described()).unwrap();
        catalog.types[1].field_types[1] = "decimal".to_owned();
        catalog.columns.iter_mut().find(|column| column.column_name == name).unwrap().ty = ty.to_owned();
        let empty = Schema { keyspaces: Vec::new(), tables: Vec::new(), types: BTreeMap::new() };
        let plan = Plan::new(&catalog, &catalog.keyspaces[0], &empty, true);
        plan.findings.iter().any(|it| it.level == Level::Warning && it.text.contains("lose their scale"))
    };
    assert!(is_reported("c", "decimal") && is_reported("c", "frozen<list<frozen<\"Line\">>>"));
    assert!(!is_reported("p", "decimal") && !is_reported("v", "decimal"));
}

#[test]
fn a_table_of_the_target_must_have_the_same_columns_and_fields() {
    let conflict = |from: &str, to: &str| {
        let catalog: Catalog = serde_json::from_str(&described().replace(from, to)).unwrap();
        catalog.conflict(&catalog.tables[0], &layout().table)
    };
    assert_eq!(conflict("DESC", "desc"), None);
    for (from, to, column) in [
        ("DESC", "asc", "c"),
        ("list<int>", "frozen<list<int>>", "l"),
        ("set<int>", "set<bigint>", "t"),
        (r#"["x","y"]"#, r#"["y","x"]"#, "u"),
        ("static", "regular", "s"),
        (r#""column_name":"m""#, r#""column_name":"n""#, "m"),
    ] {
        assert!(conflict(from, to).is_some_and(|text| text.starts_with(&format!("column {column} "))), "{to}");
    }
}

#[test]
fn the_size_is_extrapolated_from_one_nodes_ranges() {
    let size = |start: i64, end: i64| {
        let row = json!({ "range_start": start.to_string(), "range_end": end.to_string(),
                          "partitions_count": 10, "mean_partition_size": 100 });
        let estimate: Estimate = serde_json::from_str(&row.to_string()).unwrap();
        extrapolate(&[estimate])
    };
    assert_eq!(
        [size(5, 5), size(0, 1 << 62), size(1 << 62, i64::MIN)],
        [Some((10, 1_000)), Some((40, 4_000)), Some((40, 4_000))]
    );
    assert_eq!(extrapolate(&[]), None);
}

#[test]
fn statements_that_two_clusters_execute_differently_are_found() {
    let found = |text: &str| -> Vec<String> {
        let all = findings(text, "line 1", "app", |table, column| (table, column) == ("app.t", "l"));
        all.iter().map(|finding| format!("{:?} {}", finding.level, finding.subject)).collect()
    };
    for harmless in ["SELECT now() FROM t", "UPDATE t SET l = l + ?, m[1] = 2, v = 'if' WHERE p = ?", "DELETE"] {
        assert!(found(harmless).is_empty(), "{harmless}");
    }
    for paused in ["UPDATE T SET l[0] = 1 WHERE p = 1", "UPDATE t SET l = l - ? WHERE p = 1", "DELETE l[?] FROM app.t"]
    {
        assert_eq!(found(paused), ["Pause app.t"], "{paused}");
    }
    let batch = "BEGIN BATCH INSERT INTO a (p) VALUES (now()); DELETE FROM k.\"B\" WHERE p = 1 IF EXISTS; APPLY BATCH";
    assert_eq!(found(batch), ["Warning app.a", "Pause k.B"]);
}

#[test]
fn a_missing_semicolon_hides_no_statement() {
    let lines = [
        "USE App",
        "INSERT INTO t (v) VALUES ('; SELECT') -- DELETE",
        "BEGIN BATCH DELETE FROM a; DELETE FROM b; APPLY BATCH",
        "GRANT SELECT ON t TO r;; use \"B\";",
        "\u{feff}\t\u{a0}SELECT *",
        "FROM t ",
    ];
    for line_end in ["\n", "\r\n", "\r"] {
        let script = lines.join(line_end);
        let file = StatementFile::read(&script, "");
        let read =
            Vec::from_iter(file.entries.iter().map(|it| format!("{} {} {}", it.place, it.keyspace, &it.text[..3])));
        let expected = ["1 app USE", "2 app INS", "3 app BEG", "4 app GRA", "4 B use", "5 B SEL"];
        assert_eq!(read, expected.map(|entry| format!("line {entry}")));

        let [problem] = &file.problems[..] else { panic!("{:?}", file.problems) };
        assert!(problem.subject == "line 1" && problem.text.contains("3 semicolons"), "{problem:?}");
    }

    for empty in ["", " ;\n", "-- SELECT * FROM t;", "USE app;"] {
        assert_eq!(StatementFile::read(empty, "").problems[0].subject, "--statements");
    }
    for malformed in ["USE;", "USE a b;", "USE app /* open\nSELECT * FROM t;", "BEGIN BATCH"] {
        assert!(!StatementFile::read(malformed, "").entries[0].is_use, "{malformed}");
    }
}

fn catalog() -> Catalog {
    serde_json::from_str(&described()).unwrap()
}

fn plan(catalog: &Catalog) -> Plan {
    let empty = Schema { keyspaces: Vec::new(), tables: Vec::new(), types: BTreeMap::new() };
    Plan::new(catalog, &catalog.keyspaces[0], &empty, true)
}

#[test]
fn only_the_keyspaces_of_dse_itself_are_left_out() {
    for (keyspace, is_moved) in [("dse_app", true), ("dse_security", false)] {
        let mut catalog = catalog();
        catalog.keyspaces[0].keyspace_name = keyspace.to_owned();
        assert_eq!(catalog.select(&[keyspace.to_owned()]).is_ok(), is_moved);
    }
}

#[test]
fn the_name_of_a_type_may_contain_anything() {
    for name in ["a b", "a\"b", "it's", "a,b", "list<int>", "frozen", "decimal"] {
        let quoted = format!("\"{}\"", name.replace('"', "\"\""));
        let mut catalog = catalog();
        catalog.types[0].field_types[0] = format!("frozen<{quoted}>");
        catalog.types[1].type_name = name.to_owned();
        assert_eq!(plan(&catalog).definitions[1].subject, format!("app.{name}"));

        let user = Type::User { definition: Arc::new(UserType::named("app", name)), frozen: true };
        let ty = Type::Tuple([Type::Tuple([user].into()), Type::Int].into());
        assert!(type_text::is_same(&format!("frozen<tuple<tuple<frozen<{quoted}>>, int>>"), &ty), "{name}");
        assert!(!type_text::is_same(&format!("tuple<tuple<{quoted}, int>>"), &ty), "{name}");
        assert!(type_text::is_unfrozen_user_type(&quoted));
        assert!(!type_text::is_custom(&quoted) && !type_text::names_decimal(&quoted));
    }
}

#[test]
fn a_column_without_values_is_left_out() {
    for (name, ty, is_left_out) in [("value", "empty", true), ("", "empty", true), ("", "map<blob, blob>", false)] {
        let mut catalog = catalog();
        let create = plan(&catalog).definitions.remove(3).text;
        catalog.columns.push(serde_json::from_str(&column("t", name, ty, "regular").to_string()).unwrap());

        let plan = plan(&catalog);
        assert_eq!(plan.definitions.iter().any(|definition| definition.text == create), is_left_out);
        assert_eq!(catalog.conflict(&catalog.tables[0], &layout().table).is_none(), is_left_out);
        assert_eq!(plan.findings.iter().any(|finding| finding.text.contains("super columns")), !is_left_out);
    }
}

#[test]
fn a_per_row_ttl_is_reported() {
    let on_v = "0x010000001400000073797374656d3a74746c5f6174747269627574650100000076";
    for (tags, is_reported) in [(on_v, true), ("0x00000000", false)] {
        let mut catalog = catalog();
        catalog.tables[0].extensions = Some(json!({ "scylla_tags": tags }));
        let findings = plan(&catalog).findings;
        assert_eq!(
            findings.iter().any(|it| it.level == Level::Omitted && it.text.contains("per-row TTL")),
            is_reported
        );
    }
}

#[test]
fn the_options_indexes_and_views_of_an_existing_table_are_compared() {
    let mut catalog = catalog();
    catalog.tables[0].gc_grace_seconds = Some(3_600);
    catalog.views[0].view_name = "by_c".to_owned();
    catalog.views[0].where_clause = "p IS NOT NULL AND c > 1".to_owned();
    let columns = json!([column("by_c", "c", "int", "partition_key"), column("by_c", "p", "int", "clustering")]);
    catalog.columns.append(&mut serde_json::from_str(&columns.to_string()).unwrap());

    let mut equal = Table::clone(&layout().table);
    let missing = Differences::new(&catalog, &catalog.tables[0], &equal).missing;
    assert_eq!(Vec::from_iter(missing.iter().map(|it| it.subject.as_str())), ["app.near", "app.by_c"]);

    let column = equal.column("v").unwrap().id;
    let options = BTreeMap::new();
    equal.options.indexes.push(Index {
        name: "near".to_owned(),
        column,
        target: IndexTarget::Column,
        kind: IndexKind::Local,
        options,
    });
    equal.options.views.push(View {
        name: "by_c".to_owned(),
        columns: vec!["p".to_owned()],
        conditions: vec![ViewCondition { columns: vec!["c".to_owned()], is_tuple: false, test: ">1".to_owned() }],
        partition_key: vec!["c".to_owned()],
        clustering: vec![("p".to_owned(), Order::Descending)],
        ..View::default()
    });
    let found = |change: fn(&mut TableOptions)| -> String {
        let mut table = equal.clone();
        change(&mut table.options);
        let Differences { findings, missing } = Differences::new(&catalog, &catalog.tables[0], &table);
        assert!(findings.iter().all(|finding| finding.level != Level::Problem), "the copy would not start");
        findings.into_iter().chain(missing).map(|finding| finding.text).collect()
    };

    assert_eq!(found(|_| {}), "");
    assert_eq!(found(|it| it.indexes[0].name.push('2')), "");
    assert!(found(|it| it.default_ttl_s = 0).ends_with("ALTER TABLE app.t WITH default_time_to_live = 500"));
    assert!(found(|it| it.lateness_s = 60).ends_with("ALTER TABLE app.t WITH gc_grace_seconds = 3600"));
    assert!(found(|it| it.indexes[0].column.0 += 1).contains("DROP INDEX app.near; CREATE INDEX"));
    assert!(found(|it| it.indexes[0].options = [("ascii".into(), "true".into())].into()).contains("DROP INDEX"));
    assert!(found(|it| it.views[0].conditions.clear()).contains("DROP MATERIALIZED VIEW app.by_c; CREATE"));
    assert!(found(|it| it.views[0].columns.clear()).contains("DROP MATERIALIZED VIEW"));
}
