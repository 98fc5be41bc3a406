//! The replication of keyspaces.

use trefoil_meta::metadata::Level;

use super::{applied, assert_refused, cluster, cluster_at, cluster_of, shown};

#[test]
fn strategies_become_factors_per_region() {
    let (one, crowded) = (["local/a"], ["local/a", "local/a", "local/a"]);
    let two = ["eu/a", "eu/b", "eu/c", "us/a", "us/b"];
    let (simple, topology) = ("'class': 'SimpleStrategy'", "'class': 'NetworkTopologyStrategy'");
    let create = |class: &str, rest: &str| format!("CREATE KEYSPACE k WITH replication = {{{class}, {rest}}}");
    let cases: [(&[&str], _, _, _, _); 7] = [
        (&one, simple, "'replication_factor': '3'", "{'local': 1}", "1 in region local (lowered from 3"),
        (&crowded, simple, "'replication_factor': 1", "{'local': 1}", "losing a node loses data"),
        (&two, topology, "'replication_factor': 2", "{'eu': 2, 'us': 2}", "2 in region eu and 2 in region us"),
        (&two, topology, "'replication_factor': 3, 'us': 0", "{'eu': 3}", "factor 3 in region eu"),
        (&two, topology, "'us': ['r1', 'r2'], 'gone': 0", "{'us': 2}", "factor 2 in region us"),
        (&["local/a", "local/b"], topology, "'dc1': 2, 'dc2': 1", "{'local': 2}", "2 in region local"),
        (&two, topology, "", "KEYSPACE k;", "one replica in every zone"),
    ];
    for (nodes, class, rest, expected, notice) in cases {
        let run = applied(&cluster_of(nodes), &create(class, rest));
        assert!(shown(&run.state).contains(expected) && run.notices[0].contains(notice), "{rest}: {:?}", run.notices);
    }
    let refused: [(&[&str], _, _, _); 9] = [
        (&crowded, simple, "'replication_factor': 3", "the 3 nodes of region local are in 1"),
        (&two, simple, "'replication_factor': 1", "this one has eu, us; use NetworkTopologyStrategy"),
        (&two, topology, "'west': 3", "'west', only eu, us; edit the statement, or use `trefoil schema apply --map-"),
        (&one, topology, "'local': 0", "is 0 in every region"),
        (&one, topology, "'local': '3/1'", "transient replication is not supported"),
        (&one, simple, "'local': 1", "takes only 'replication_factor'"),
        (&one, "'class': 'LocalStrategy'", "", "LocalStrategy is not supported"),
        (&one, "'local': 3", "", "between 1 and the number of zones"),
        (&one, "'local': 3", "", "write {'class': 'NetworkTopologyStrategy', 'local': 3}"),
    ];
    for (nodes, class, rest, words) in refused {
        assert_refused(&cluster_of(nodes), &create(class, rest), words);
    }
}

#[test]
fn a_factor_above_the_zones_is_kept_until_it_is_altered() {
    let empty = cluster_at(Level::SEVEN, &["local/a"]);
    let three = "KEYSPACE k WITH replication = {'class': 'NetworkTopologyStrategy', 'local': 3};\n";
    let one = "KEYSPACE k WITH replication = {'local': 1};\n";

    for (first, second) in [(three, one), (one, three)] {
        let created = applied(&empty, &format!("CREATE {first}")).state;
        assert_eq!(shown(&created), format!("CREATE {first}"));

        let run = applied(&created, &format!("ALTER {second} ALTER {second}"));
        assert_eq!((shown(&run.state), run.changes), (format!("CREATE {second}"), vec![true, false]));
        assert_eq!(run.state.schema().keyspace_named("k").unwrap().replication["local"], 1);
    }

    let older = applied(&cluster_at(Level::SIX, &["local/a"]), &format!("CREATE {three}"));
    assert_eq!(shown(&older.state), format!("CREATE {one}"));
}

#[test]
fn alter_keyspace_that_keeps_the_replicas_moves_nothing() {
    let state = applied(&cluster(), "CREATE KEYSPACE k").state;
    let same = "ALTER KEYSPACE k WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3};
        ALTER KEYSPACE IF EXISTS other WITH durable_writes = true;
        CREATE KEYSPACE IF NOT EXISTS k WITH replication = {'mars': 1}";
    assert_eq!(applied(&state, same).changes, [false; 3]);
    let text = "ALTER KEYSPACE k WITH durable_writes = true; ALTER KEYSPACE k WITH durable_writes = 'true';
        DROP KEYSPACE k; CREATE KEYSPACE k";
    let run = applied(&state, text);
    assert_eq!((run.changes, shown(&run.state)), (vec![true, false, true, true], "CREATE KEYSPACE k;\n".into()));
}
