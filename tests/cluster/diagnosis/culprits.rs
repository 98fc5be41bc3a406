//! The page's commands find five troubles in a loaded cluster, and blame no innocent.
//!
//! Each function judges the output of one section's commands, by the rule that the section gives.

use serde_json::Value as Json;

use super::operator::{Operator, Row, at_least, number, require, table};
use super::troubles::{self, FILTER, INNOCENT, QUEUE, Reader, SLOW};
use crate::accidents::ledger::{Application, Ledger};
use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::topology::operate_json;

type Verdict = Result<(), &'static str>;

fn column<'a>(rows: &[Row<'a>], heading: &str) -> Vec<&'a str> {
    rows.iter().map(|row| row[heading]).collect()
}

fn filtering_scan(outputs: &[String]) -> Verdict {
    let mut rows = table(&outputs[0], "by rows read per row returned:")?;
    let listed = column(&rows, "statement");
    require(INNOCENT.iter().all(|text| listed.contains(text)), "the innocent statements are ranked")?;
    let mut costly = at_least(&rows, "read/returned", 10.0, "statement");
    costly.sort_unstable();
    require(costly == [FILTER, QUEUE], "the innocent statements read few rows per row returned")?;
    rows.retain(|row| row["tombstones"] == "0");
    require(at_least(&rows, "read/returned", 100.0, "statement") == [FILTER], "the filter stands out")
}

fn tombstones(outputs: &[String]) -> Verdict {
    let tables = table(&outputs[0], "tombstones/read")?;
    require(at_least(&tables, "tombstones/read", 100.0, "table") == ["shop.jobs"], "the queue's table stands out")?;
    let statements = table(&outputs[1], "by tombstones:")?;
    require(column(&statements, "statement") == [QUEUE, INNOCENT[0]], "the queue's statement is first of two")
}

/// `holders` are the nodes that store the partition.
fn huge_partition(outputs: &[String], holders: &[String]) -> Verdict {
    require(table(&outputs[0], "on disk")?[0]["table"] == "shop.photos", "another table is larger")?;
    let largest = column(&table(&outputs[0], "large partition")?, "large partition");
    let expected = [r#"iot.readings {"device":7}"#, r#"iot.readings {"device":8}"#];
    require(largest == expected, "the page's key is that of the largest partition")?;
    require(column(&table(&outputs[1], "zone")?, "node") == holders, "its replicas are named")
}

/// Judges the newest step, so a stall of the test machine costs only a retry.
fn slow_disk(outputs: &[String]) -> Verdict {
    let slow_ms = SLOW.as_millis() as f64;
    let (all, one) = (table(&outputs[0], "slowest sync")?, table(&outputs[1], "from")?);
    let (all, one) = (all.last().unwrap(), one.last().unwrap());
    require(all["nodes"] == "3" && all["writes/s"] != "0.0", "the step covers all nodes under load")?;
    require(all["slowest sync"] == "node 3" && number(all, "sync max") >= slow_ms, "node 3 has the slowest sync")?;
    require(number(one, "log sync") >= slow_ms, "its mean is high too")?;
    require(number(all, "log sync") < number(one, "log sync"), "the other nodes sync faster")?;
    require(all["disk read"] == "-", "a filter over cached blocks is no disk read")
}

fn differing_setting(outputs: &[String]) -> Verdict {
    let alarm = "ALARM settings_mismatch: backup.prefix is unset on nodes 1, 3 and staging on node 2; give";
    require(outputs[0].contains(alarm), "the alarm names the prefix alone")?;
    let mut rows = table(&outputs[1], "setting")?;
    require(column(&rows, "setting").contains(&"storage.cache_mib"), "the harmless difference is listed")?;
    rows.retain(|row| row["notes"].contains("MUST AGREE"));
    let faults: Vec<[&str; 3]> = rows.iter().map(|row| [row["setting"], row["value"], row["nodes"]]).collect();
    let expected = [["backup.prefix", "(unset)", "1,3"], ["backup.prefix", "staging", "2"]];
    require(faults == expected, "only the prefix must agree")?;
    require(rows[1]["source"] == "environment (TREFOILD_BACKUP_PREFIX)", "its source is named")
}

fn trace(outputs: &[String]) -> Verdict {
    let steps = ["Admitted", "Asking node", "Answering after", "Read 1 live row and 300 tombstones"];
    require(steps.iter().all(|step| outputs[0].contains(step)), "the trace has the page's steps")
}

/// The nodes whose SSTables are large enough to contain the huge partition.
async fn holders(cluster: &Cluster) -> Vec<String> {
    let is_large = |table: &Json| table["table"] == "readings" && table["bytes"].as_u64() > Some(500_000);
    let mut nodes = operate_json(cluster, "compaction").await;
    nodes.retain(|node| node["tables"].as_array().unwrap().iter().any(is_large));
    let mut ids: Vec<String> = nodes.iter().map(|node| node["node"].to_string()).collect();
    ids.sort_unstable();
    assert_eq!(ids.len(), 2, "{nodes:?}");
    ids
}

/// None of the troubles makes a node half-working. `half_working.rs` has those that do.
fn healthy_links(outputs: &[String]) -> Result<(), &'static str> {
    let rows = outputs[0].lines().filter(|line| line.starts_with("node ") && line.matches(" ms").count() == 2);
    require(rows.count() == 3, "each node hears both others")?;
    require(!outputs[0].contains("probation"), "no node is on probation")
}

async fn diagnose(mut operator: Operator<'_>, holders: &[String]) {
    operator.follow("A filtering scan", filtering_scan).await;
    operator.follow("Tombstones", tombstones).await;
    operator.follow("A huge partition", |outputs| huge_partition(outputs, holders)).await;
    operator.follow("A differing setting", differing_setting).await;
    operator.follow("One slow statement", trace).await;
    operator.follow("A slow disk", slow_disk).await;
    operator.follow("A half-working node", healthy_links).await;
    operator.finish();
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn the_page_finds_five_troubles_at_once_and_blames_no_innocent() {
    let bucket = Bucket::serve().await;
    let site = troubles::start(&bucket).await;
    let holders = holders(&site.cluster).await;
    let operator = Operator::new(&site.cluster).await;
    let mut reader = Reader::start(&site).await;
    site.cluster.node(3).slow_disk().takes(SLOW);
    let while_reading = async {
        tokio::select! {
            () = diagnose(operator, &holders) => {}
            () = reader.run() => unreachable!("the load never ends"),
        }
    };
    Application::new(&site, Ledger::default()).during(while_reading).await;
}
