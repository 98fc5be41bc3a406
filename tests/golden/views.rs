//! The entries about materialized views, and a state with a view.

use trefoil_cluster::ddl::{RegionMap, plan};
use trefoil_meta::cql::{Script, Settings};
use trefoil_meta::metadata::{Applied, ClusterState, Entry, Level, apply};
use trefoil_model::TableId;
use uuid::Uuid;

use crate::kept::{golden, kept};

const STATEMENTS: &str = "CREATE TABLE shop.people (k int, c int, mail text, PRIMARY KEY (k, c));
    CREATE MATERIALIZED VIEW shop.by_mail AS SELECT k, c, mail FROM shop.people
        WHERE mail IS NOT NULL AND k IN (1, 2) AND (c) > (3)
        PRIMARY KEY ((mail, k), c) WITH CLUSTERING ORDER BY (c DESC);
    ALTER MATERIALIZED VIEW IF EXISTS shop.by_mail WITH comment = 'logins' AND caching = {'keys': 'ALL'};
    DROP MATERIALIZED VIEW shop.by_mail";

#[test]
fn views_are_kept() {
    let second = ClusterState::decode(kept("v2/cluster-state-level", &[])).expect("a state");
    let mut state = apply(&second, second.epoch(), &Entry::LevelRaised(Level::THREE)).0;
    let script = Script::parse(STATEMENTS, &Settings::default());
    assert_eq!((script.items.len(), script.problems.len()), (4, 0));
    for (item, name) in script.items.iter().zip([None, Some("create"), Some("alter"), Some("drop")]) {
        let plan = plan(&item.statement, &state, &RegionMap::new(), TableId(Uuid::from_u128((0x0190 << 112) | 0xe9)));
        let entry = plan.expect("a plan").entry.expect("an entry");
        if let Some(name) = name {
            let bytes = golden(&format!("v3/metadata-view-{name}"), &entry.encode());
            assert!((0..bytes.len()).all(|length| Entry::decode(bytes.slice(..length)).is_err()), "{name}");
            assert_eq!(Entry::decode(bytes).expect("an entry"), entry);
            assert_eq!(entry.level(), Level::THREE, "{name}");
        }
        if name == Some("drop") {
            assert_eq!(ClusterState::decode(golden("v3/cluster-state-view", &state.encode())).expect("a state"), state);
        }
        let (next, verdict) = apply(&state, state.epoch(), &entry);
        assert_eq!(verdict, Ok(Applied::Changed), "{entry:?}");
        state = next;
    }
}
