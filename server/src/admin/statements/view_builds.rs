//! Asks the nodes which materialized views they have built, for `system_distributed.view_build_status`.

use std::time::Duration;

use tonic::Status;
use trefoil_cql::system::ViewBuilds;
use trefoil_model::TableId;
use trefoil_proto::convert::schema as convert;
use trefoil_proto::v1;
use uuid::Uuid;

use crate::cluster::Cluster;
use crate::features::diagnosis::admin::questions::Questions;
use crate::features::status::admin::indexes;
use crate::runtime::erased::spawn_blocking;

/// How long a node may take to answer. The Java driver gives a whole query two seconds.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The answers of the nodes that hold data. Adds a warning if any is missing.
pub(in crate::admin) async fn gather(
    cluster: &Cluster,
    questions: &Questions,
    warnings: &mut Vec<String>,
) -> ViewBuilds {
    let state = cluster.state();

    let nodes = state.ring().data_nodes().map(|node| node.id).collect();
    let mut builds = ViewBuilds::default();
    let asked = questions
        .ask_all(nodes, &question(), ANSWER_TIMEOUT, |node, list: v1::BuiltViewList| {
            let named = |view: v1::BuiltView| Some((TableId(Uuid::from_slice(&view.table).ok()?), view.name));
            builds.add(node, list.views.into_iter().filter_map(named));
        })
        .await;

    let silent: Vec<u32> = asked.iter().filter(|it| !it.error.is_empty()).map(|it| it.node).collect();
    if !silent.is_empty() {
        warnings.push(format!("the status is UNKNOWN for nodes that do not answer: {silent:?}; see `trefoil status`"));
    }
    builds
}

/// Answers for this node.
pub(crate) async fn own(cluster: &Cluster) -> Result<v1::BuiltViewList, Status> {
    let shared = cluster.shared.clone();
    let state = cluster.state();
    let list = move || {
        let mut views = Vec::new();
        for (id, name) in indexes::built(shared.replica.store()) {
            if state.schema().table(id).is_some_and(|table| table.options.views.iter().any(|view| view.name == name)) {
                views.push(v1::BuiltView { table: convert::table_id(id), name });
            }
        }
        v1::BuiltViewList { views }
    };
    spawn_blocking(list).await.map_err(|error| Status::internal(error.to_string()))
}

fn question() -> v1::NodeQuestion {
    v1::NodeQuestion { built_views: true, ..v1::NodeQuestion::default() }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn the_question_and_its_answer_keep_their_bytes() {
        assert_eq!(question().encode_to_vec(), b"\x88\x37\x01");

        let table = convert::table_id(TableId(Uuid::from_bytes(*b"sixteen bytes ID")));
        let list = v1::BuiltViewList { views: vec![v1::BuiltView { table, name: "mv".to_owned() }] };
        assert_eq!(list.encode_to_vec(), b"\x0a\x16\x0a\x10sixteen bytes ID\x12\x02mv");
    }
}
