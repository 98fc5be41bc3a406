//! Finds the partitions, tables and tenants with the most requests: every node samples, and this one merges.

use std::hash::Hash;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use prost::Message;
use tonic::Status;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{NodeId, PartitionKey, Table, TableId, Token};
use trefoil_proto::convert::schema::{table_id, table_id_to_model};
use trefoil_proto::convert::types::result_column;
use trefoil_proto::convert::value::from_bytes;
use trefoil_proto::v1;

use super::DiagnosisAdmin;
use crate::admin::fan_out::ask_each;
use crate::admin::names::named_nodes;
use crate::cluster::Cluster;
use crate::coordinate::top::{Counts, PartitionId, SAMPLINGS_MAX, Sample, Sketch};

/// The valid lengths of a sampling, in milliseconds.
const DURATION_MS: RangeInclusive<u32> = 100..=60_000;
/// Entries in each list of a response, unless the request says otherwise.
const LIMIT_DEFAULT: u32 = 10;
/// The most entries in each list of a response.
const LIMIT_MAX: u32 = 100;
/// The most keys that a node reports from each sketch.
const REPORTED_KEYS_MAX: usize = 256;
/// How long a node may take beyond the sampling itself.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

impl DiagnosisAdmin {
    /// Samples the requests of the named nodes, or of all. A node that fails is listed with its error.
    pub(crate) async fn top(&self, request: v1::TopRequest) -> Result<v1::TopResponse, Status> {
        let before = self.cluster.state();
        let duration = duration_of(&request)?;
        let limit = limit_of(&request)?;

        let mut nodes = named_nodes(&self.cluster, request.nodes)?;
        nodes.sort_unstable();
        nodes.dedup();

        let call = v1::TopRequest { duration_ms: request.duration_ms, ..v1::TopRequest::default() };
        let own = || own_sample(&self.cluster, duration).boxed();
        let of = |node: NodeId, answer: Result<v1::NodeSample, String>| {
            let error = answer.as_ref().err().cloned().unwrap_or_default();
            v1::NodeSample { node: Some(v1::SampledNode { node: node.0, error }), ..answer.unwrap_or_default() }
        };
        let answers =
            ask_each(&self.cluster, &nodes, (v1::CallKind::Top, &call, duration + ANSWER_TIMEOUT), own, of).await;

        let mut merged = Sample::new();
        let mut nodes = Vec::new();
        for mut answer in answers {
            nodes.extend(answer.node.take());
            merged.merge(sample_from_wire(answer));
            // Merging takes about a millisecond per node, and this thread also serves requests.
            tokio::task::yield_now().await;
        }
        Ok(v1::TopResponse { nodes, ..hottest(merged, limit, &[&self.cluster.state(), &before]) })
    }
}

/// Answers another node, which has sent a [`v1::TopRequest`].
pub(super) async fn answer_top(cluster: &Cluster, body: Bytes) -> Result<Bytes, Status> {
    let call = v1::TopRequest::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(own_sample(cluster, duration_of(&call)?).await?.encode_to_vec().into())
}

async fn own_sample(cluster: &Cluster, duration: Duration) -> Result<v1::NodeSample, Status> {
    let sampling = cluster.shared.admission.sampler().start().ok_or_else(|| {
        Status::unavailable(format!("{SAMPLINGS_MAX} samplings are already running; retry when one has ended"))
    })?;
    tokio::time::sleep(duration).await;
    Ok(sample_to_wire(sampling.finish()))
}

fn duration_of(&v1::TopRequest { duration_ms, .. }: &v1::TopRequest) -> Result<Duration, Status> {
    let duration = Duration::from_millis(duration_ms.into());
    match DURATION_MS.contains(&duration_ms) {
        true => Ok(duration),
        false => Err(invalid(format!("the duration must be between 100ms and 60s, not {duration:?}"))),
    }
}

fn limit_of(request: &v1::TopRequest) -> Result<usize, Status> {
    match request.limit {
        0 => Ok(LIMIT_DEFAULT as usize),
        limit @ 1..=LIMIT_MAX => Ok(limit as usize),
        limit => Err(invalid(format!("the limit must be at most {LIMIT_MAX}, not {limit}"))),
    }
}

fn invalid(reason: String) -> Status {
    v1::Error::invalid(v1::InvalidDetail::new(reason)).into_status()
}

/// The first `limit` entries of each sketch, by name. A table that was dropped or truncated during the sampling is
/// found in an earlier one of `states`; a table in none of them is omitted.
fn hottest(sample: Sample, limit: usize, states: &[&ClusterState]) -> v1::TopResponse {
    let find = |id: TableId| {
        states.iter().find_map(|state| {
            let table = state.schema().table(id)?;
            Some((state.schema().keyspace(table.keyspace)?.name.clone(), table))
        })
    };

    let partitions = sample.partitions.into_ranking().filter_map(|(id, prefix, counts)| {
        let (keyspace, table) = find(id.table)?;
        Some(v1::HotPartition { keyspace, counts: Some(counts_to_wire(counts)), ..partition(table, id, prefix.into()) })
    });
    let tables = sample.tables.into_ranking().filter_map(|(id, (), counts)| {
        let (keyspace, table) = find(id)?;
        Some(v1::HotTable { keyspace, table: table.name.clone(), counts: Some(counts_to_wire(counts)) })
    });
    let tenant = |(name, (), counts)| v1::HotTenant { name, counts: Some(counts_to_wire(counts)) };

    v1::TopResponse {
        partitions: partitions.take(limit).collect(),
        tables: tables.take(limit).collect(),
        tenants: sample.tenants.into_ranking().take(limit).map(tenant).collect(),
        nodes: Vec::new(),
    }
}

/// Describes a partition by the values of its key or, if the sample holds only a prefix of the key, by that prefix.
pub(crate) fn partition(table: &Table, id: PartitionId, prefix: Bytes) -> v1::HotPartition {
    let whole = (prefix.len() == id.key_bytes).then(|| PartitionKey::with_token(id.token, prefix.clone()));
    let components = whole.and_then(|key| key.decode(table.partition_types()).ok()).unwrap_or_default();
    let values = components.into_iter().zip(table.partition_types());
    let key: Vec<_> = values.map(|(bytes, ty)| from_bytes(bytes, ty, v1::ValueForm::Typed)).collect();
    v1::HotPartition {
        table: table.name.clone(),
        columns: table.partition_key().map(|column| result_column(&column.name, &column.ty)).collect(),
        key_prefix: if key.is_empty() { prefix } else { Bytes::new() },
        key,
        key_bytes: id.key_bytes as u64,
        token: id.token.0,
        ..v1::HotPartition::default()
    }
}

fn sample_to_wire(Sample { partitions, tables, tenants }: Sample) -> v1::NodeSample {
    let of_table = |id| v1::SampledKey { table: table_id(id), ..v1::SampledKey::default() };
    let of_partition = |id: PartitionId, prefix: Vec<u8>| v1::SampledKey {
        token: id.token.0,
        key_bytes: u32::try_from(id.key_bytes).unwrap_or(u32::MAX),
        key_prefix: prefix.into(),
        ..of_table(id.table)
    };
    v1::NodeSample {
        node: None,
        partitions: Some(sketch_to_wire(partitions, of_partition)),
        tables: Some(sketch_to_wire(tables, |id, ()| of_table(id))),
        tenants: Some(sketch_to_wire(tenants, |tenant, ()| v1::SampledKey { tenant, ..v1::SampledKey::default() })),
    }
}

/// Skips keys without a valid table ID.
fn sample_from_wire(sample: v1::NodeSample) -> Sample {
    let table = |key: &v1::SampledKey| table_id_to_model(&key.table).ok();
    let partition = |key: v1::SampledKey| {
        let id = PartitionId::new(table(&key)?, Token(key.token), key.key_bytes as usize, &key.key_prefix);
        Some((id, key.key_prefix.to_vec()))
    };
    Sample {
        partitions: sketch_from_wire(sample.partitions, partition),
        tables: sketch_from_wire(sample.tables, |key| Some((table(&key)?, ()))),
        tenants: sketch_from_wire(sample.tenants, |key| Some((key.tenant, ()))),
    }
}

fn sketch_to_wire<K: Hash + Ord, L>(
    mut sketch: Sketch<K, L>,
    describe: impl Fn(K, L) -> v1::SampledKey,
) -> v1::SampledKeys {
    sketch.keep(REPORTED_KEYS_MAX);
    let unlisted_max = sketch.unlisted_max();
    let entry = |(key, label, counts)| v1::SampledKey { counts: Some(counts_to_wire(counts)), ..describe(key, label) };
    v1::SampledKeys { keys: sketch.into_ranking().map(entry).collect(), unlisted_max }
}

fn sketch_from_wire<K: Hash + Ord, L>(
    keys: Option<v1::SampledKeys>,
    identify: impl Fn(v1::SampledKey) -> Option<(K, L)>,
) -> Sketch<K, L> {
    let v1::SampledKeys { keys, unlisted_max } = keys.unwrap_or_default();
    let entries = keys.into_iter().filter_map(|key| {
        let v1::RequestCounts { reads, writes, refused, missed_max } = key.counts?;
        identify(key).map(|(key, label)| (key, label, Counts { reads, writes, refused, missed_max }))
    });
    Sketch::from_entries(REPORTED_KEYS_MAX, entries, unlisted_max)
}

fn counts_to_wire(Counts { reads, writes, refused, missed_max }: Counts) -> v1::RequestCounts {
    v1::RequestCounts { reads, writes, refused, missed_max }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::coordinate::top::Sampler;

    /// The answer of a node on which tenant `hot` had 500 writes and 7 refusals, and 5,000 other tenants one read each.
    fn answer() -> v1::NodeSample {
        let sampler = Arc::new(Sampler::default());
        let sampling = sampler.start().expect("a free slot");
        for number in 0..5_000 {
            sampler.count_tenant(&number, false, false);
            if number % 10 == 0 {
                sampler.count_tenant(&"hot", true, false);
            }
        }
        (0..7).for_each(|_| sampler.count_tenant(&"hot", true, true));
        sample_to_wire(sampling.finish())
    }

    fn merged(answers: [v1::NodeSample; 2]) -> v1::TopResponse {
        let mut sample = Sample::new();
        answers.into_iter().for_each(|answer| sample.merge(sample_from_wire(answer)));
        hottest(sample, 3, &[])
    }

    #[test]
    fn the_counts_of_nodes_add_up_and_answers_stay_small() {
        assert_eq!(answer().tenants.expect("tenants").keys.len(), REPORTED_KEYS_MAX);
        let tenants = merged([answer(), answer()]).tenants;
        let counts = v1::RequestCounts { reads: 0, writes: 1_000, refused: 14, missed_max: 0 };
        assert_eq!((tenants.len(), &tenants[0]), (3, &v1::HotTenant { name: "hot".to_owned(), counts: Some(counts) }));
    }

    #[test]
    fn huge_counts_and_bad_table_ids_from_a_peer_are_harmless() {
        let counts = Some(v1::RequestCounts { reads: u64::MAX, writes: u64::MAX, refused: 1, missed_max: u64::MAX });
        let key = |number: usize| v1::SampledKey {
            table: vec![1; number % 20].into(),
            tenant: number.to_string(),
            counts,
            ..v1::SampledKey::default()
        };
        let keys = Some(v1::SampledKeys { keys: (0..2_000).map(key).collect(), unlisted_max: u64::MAX });
        let answer = v1::NodeSample { node: None, partitions: keys.clone(), tables: keys.clone(), tenants: keys };
        let top = merged([answer.clone(), answer]);
        assert_eq!((top.partitions.len(), top.tables.len()), (0, 0));
        assert_eq!(top.tenants[0].counts.map(|counts| counts.reads), Some(u64::MAX));
    }
}
