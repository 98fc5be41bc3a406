//! Generates the wire types from `trefoil/v1/*.proto`, in pure Rust: no protoc is needed.

use std::error::Error;
use std::path::PathBuf;

use prost::Message;

const FILES: &[&str] = &[
    "trefoil/v1/types.proto",
    "trefoil/v1/errors.proto",
    "trefoil/v1/schema.proto",
    "trefoil/v1/cql.proto",
    "trefoil/v1/query.proto",
    "trefoil/v1/data.proto",
    "trefoil/v1/routing.proto",
    "trefoil/v1/changes.proto",
    "trefoil/v1/cluster.proto",
    "trefoil/v1/clock.proto",
    "trefoil/v1/events.proto",
    "trefoil/v1/history.proto",
    "trefoil/v1/tables.proto",
    "trefoil/v1/repair.proto",
    "trefoil/v1/backup.proto",
    "trefoil/v1/drill.proto",
    "trefoil/v1/roles.proto",
    "trefoil/v1/certificates.proto",
    "trefoil/v1/limits.proto",
    "trefoil/v1/top.proto",
    "trefoil/v1/workload.proto",
    "trefoil/v1/trace.proto",
    "trefoil/v1/instant_restore.proto",
    "trefoil/v1/join.proto",
    "trefoil/v1/partition_rewind.proto",
    "trefoil/v1/peer.proto",
    "trefoil/v1/question.proto",
    "trefoil/v1/region_salvage.proto",
    "trefoil/v1/restore.proto",
    "trefoil/v1/revert.proto",
    "trefoil/v1/rewind.proto",
    "trefoil/v1/ring.proto",
    "trefoil/v1/settings.proto",
    "trefoil/v1/bundle.proto",
    "trefoil/v1/undo.proto",
    "trefoil/v1/upgrade.proto",
];

/// What is large and passes through queues: an acknowledgement is not to take the room of a page.
const BOXED: [&str; 13] = [
    ".trefoil.v1.PipeOperation.op",
    ".trefoil.v1.PipeAnswer.result.page",
    ".trefoil.v1.PipeAnswer.result.error",
    ".trefoil.v1.PipeAnswer.result.executed",
    ".trefoil.v1.PipeAnswer.result.prepared",
    ".trefoil.v1.PipeAnswer.result.conditional",
    ".trefoil.v1.PeerOperation.op.read",
    ".trefoil.v1.PeerOperation.op.forward",
    ".trefoil.v1.PeerOperation.op.relay",
    ".trefoil.v1.PeerReply.result.relayed",
    ".trefoil.v1.PeerReply.result.page",
    ".trefoil.v1.PeerReply.result.answer",
    ".trefoil.v1.PeerReply.trace",
];

/// What `src/lib.rs` makes of `crate::sequence::Sequence`.
const SEQUENCES: [&str; 2] = ["PipeRequest", "PipeResponse"];

/// Two released types that must stay `Eq` and `Hash`, and their parts. Prost derives neither for a list of messages.
const HASHABLE: [&str; 4] = ["JoinResponse", "NodeRecord", "RingStatus", "RingTargetStatus"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=trefoil");
    let mut compiler = protox::Compiler::new(["."])?;
    compiler.include_imports(true).include_source_info(true).open_files(FILES)?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    // Reflection shows the comments, and needs no other source locations.
    let mut described = compiler.file_descriptor_set();
    for source in described.file.iter_mut().filter_map(|file| file.source_code_info.as_mut()) {
        source.location.retain(|location| location.leading_comments.is_some());
    }
    std::fs::write(out.join("trefoil.descriptors"), described.encode_to_vec())?;
    // `bytes` fields are slices of the received message; maps are ordered, so that equal messages have equal bytes.
    let generated = tonic_prost_build::configure().bytes(".").btree_map(".").codec_path("crate::codec::MessageCodec");
    let generated = generated.skip_debug([".trefoil.v1.Password"]);
    let generated = SEQUENCES.iter().fold(generated, |generated, name| {
        generated.extern_path(format!(".trefoil.v1.{name}"), format!("crate::v1::{name}"))
    });
    let generated = HASHABLE.iter().fold(generated, |generated, name| {
        generated.type_attribute(format!(".trefoil.v1.{name}"), "#[derive(Eq, Hash)]")
    });
    BOXED
        .iter()
        .fold(generated, |generated, field| generated.boxed(field))
        .compile_fds(compiler.file_descriptor_set())?;
    Ok(())
}
