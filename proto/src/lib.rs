//! Trefoil's wire protocol, between clients and nodes and among nodes.
//!
//! [`v1`] is generated from `trefoil/v1/*.proto`, which has one documented file per service. [`convert`] is the only
//! place that converts between these types and the core's model. [`status`] maps errors to gRPC statuses, [`codec`]
//! encodes messages, and [`sequence`] encodes the batched messages of a Pipe.
//!
//! Applications need only the messages of [`v1`] that `trefoil-client` takes and returns, and the limits at the crate
//! root. The rest, including the messages between nodes, is public only for the other crates of the workspace.
//! Messages gain fields: build them with `..Default::default()`.

pub mod codec;
pub mod convert;
pub mod sequence;
pub mod status;

/// Messages, clients and servers of the package `trefoil.v1`.
#[allow(missing_docs, unused_qualifications, clippy::all, reason = "generated")]
pub mod v1 {
    tonic::include_proto!("trefoil.v1");

    /// A batch of operations on a Pipe.
    pub type PipeRequest = crate::sequence::Sequence<PipeOperation>;

    /// A batch of answers on a Pipe.
    pub type PipeResponse = crate::sequence::Sequence<PipeAnswer>;
}

/// The encoded descriptors of all services, for reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/trefoil.descriptors"));

/// The largest message that client and server accept, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 20 << 20;

/// The response header of `Cluster.Watch` that holds the end of a catch-up, in microseconds since 1970 (`clock.proto`).
pub const CATCH_UP_HEADER: &str = "trefoil-catch-up-end-us";

/// With this request header, `Ring.Status`, `Ring.ListNodes`, `Schema.Describe`, `Cql.ApplySchema` and
/// `Restore.RestoreStatus` reflect every committed change, or fail. A node adds at most four entries a second to the
/// metadata log for such requests.
pub const LATEST_HEADER: &str = "trefoil-latest-metadata";

/// A request header with the ID of the cluster that a call is meant for, in hex. A node of another cluster fails
/// the call with UNAVAILABLE, and any other repeats the header in its response.
pub const CLUSTER_HEADER: &str = "trefoil-cluster";

/// The largest mutation of one partition, in bytes as encoded by the core.
pub const MUTATION_BYTES_MAX: usize = 16 << 20;

/// The largest value of a cell, in bytes.
pub const VALUE_BYTES_MAX: usize = 8 << 20;

/// The largest batch of keys that one read may name.
pub const MULTI_GET_KEYS_MAX: usize = 1_000;

/// The maximum number of keys in one rewind of partitions.
pub const REWIND_KEYS_MAX: usize = 250_000;

/// The longest request id, in bytes.
pub const REQUEST_ID_BYTES_MAX: usize = 64;
