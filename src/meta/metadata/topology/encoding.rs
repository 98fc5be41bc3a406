//! The encodings of topology entries and of their section of the state. `docs/formats.md` has the layouts.

use std::ops::RangeInclusive;
use std::sync::Arc;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Result, wire_enum, wire_struct};
use uuid::Uuid;

use super::{EndedPlan, Heir, Plan, PlanOutcome, PlanStart, Target, Topology, TopologyChange};
use crate::metadata::ClusterState;
use crate::ring::{Move, Phase, Zone};

/// The entry kinds of [`TopologyChange`].
pub(in crate::metadata) const KINDS: RangeInclusive<u8> = 36..=44;

wire_struct!(Zone { region, name });
wire_enum!(Phase { 0 => Pending {}, 1 => Learn {}, 2 => Joint {}, 3 => Done {} });
wire_enum!(PlanOutcome { 1 => Finished {}, 2 => Aborted {} });
wire_struct!(Plan { id, started, by, purpose, retiring, seeded, skips_backup, is_reversed });
wire_struct!(Target { owners, replication });
wire_struct!(PlanStart { plan, target, ring_version });
wire_struct!(EndedPlan { plan, outcome });
wire_struct!(Heir { of, since, next_keyspace });
wire_struct!(Topology { plan, ended, heirs, clean });
wire_struct!(Move { owners, replication, phases });

impl TopologyChange {
    /// Appends the entry's kind and body.
    pub(in crate::metadata) fn put(&self, out: &mut Vec<u8>) {
        let (kind, body) = match self {
            TopologyChange::Start(start) => (36, start.to_wire()),
            TopologyChange::Advance { phase, vnodes } => (37, [phase.to_wire(), vnodes.to_wire()].concat()),
            TopologyChange::Finish { plan } => (38, plan.to_wire()),
            TopologyChange::Abort { plan } => (39, plan.to_wire()),
            TopologyChange::SkipBackup { plan } => (40, plan.to_wire()),
            TopologyChange::Remove { node, spare } => (41, (*node, *spare).to_wire()),
            TopologyChange::CutRegion { region } => (42, region.to_wire()),
            TopologyChange::Filled { node, vnodes } => (43, [node.to_wire(), vnodes.to_wire()].concat()),
            TopologyChange::Retire { node } => (44, node.to_wire()),
        };
        out.push(kind);
        out.extend(body);
    }
}

/// Reads the body of an entry whose kind is one of [`KINDS`].
pub(in crate::metadata) fn read_change(kind: u8, reader: &mut Reader) -> Result<TopologyChange> {
    Ok(match kind {
        36 => TopologyChange::Start(Box::new(Wire::read(reader)?)),
        37 => TopologyChange::Advance { phase: Wire::read(reader)?, vnodes: Wire::read(reader)? },
        38 => TopologyChange::Finish { plan: Uuid::read(reader)? },
        39 => TopologyChange::Abort { plan: Uuid::read(reader)? },
        40 => TopologyChange::SkipBackup { plan: Uuid::read(reader)? },
        41 => TopologyChange::Remove { node: Wire::read(reader)?, spare: Wire::read(reader)? },
        42 => TopologyChange::CutRegion { region: Wire::read(reader)? },
        43 => TopologyChange::Filled { node: Wire::read(reader)?, vnodes: Wire::read(reader)? },
        _ => TopologyChange::Retire { node: Wire::read(reader)? },
    })
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if *state.topology != Topology::default() {
        state.topology.put(out);
        state.ring.layout().moving.put(out);
    }
}

/// The caller checks the invariants once the whole state is read.
pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    state.topology = Arc::new(Wire::read(reader)?);
    let moving = Wire::read(reader)?;
    state.edit_topology().edit_ring(|layout| layout.moving = moving);
    Ok(())
}
