//! Every RPC of the client port and the right that it needs. While authentication is required, an RPC that is not
//! listed here is never served.

use trefoil_meta::metadata::Right::{Admin, Backup, Monitor, Repair, Restore};
use trefoil_meta::metadata::{Object, Right};

use crate::auth::{Call, Denial};

/// The requirement that a caller must meet before the handler runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::api::grpc) enum Need {
    /// Not even an identity.
    Nothing,
    /// Any identity. The handler shows only what the role may see.
    Identity,
    /// An identity; the handler then requires a right on each object that the message names, before it does anything.
    PerObject,
    /// This right on the cluster. The handler may require more for some arguments.
    Cluster(Right),
}

/// The access rule of one RPC.
#[derive(Debug)]
pub(in crate::api::grpc) struct Rule {
    /// `package.Service/Method`.
    pub(in crate::api::grpc) name: &'static str,
    pub(super) need: Need,
    /// Whether allowed calls are recorded in the audit log. Denied ones always are.
    pub(super) is_audited: bool,
    /// Whether the response is a stream, which ends when the caller no longer meets `need`.
    pub(super) is_stream: bool,
}

const RULES: &[Rule] = &[
    // `read` or `write` on the table of each operation.
    plain("trefoil.v1.Data/Pipe", Need::PerObject).stream(),
    plain("trefoil.v1.Data/Read", Need::PerObject),
    plain("trefoil.v1.Data/ReadStream", Need::PerObject).stream(),
    plain("trefoil.v1.Data/Mutate", Need::PerObject),
    plain("trefoil.v1.Data/Batch", Need::PerObject),
    plain("trefoil.v1.Data/IncrementCounters", Need::PerObject),
    plain("trefoil.v1.Data/SerialRead", Need::PerObject),
    plain("trefoil.v1.Data/LoggedBatch", Need::PerObject),
    // Both `read` and `write`.
    plain("trefoil.v1.Data/ConditionalWrite", Need::PerObject),
    // As above. Statements about the schema or roles are checked and audited like the calls that do the same.
    plain("trefoil.v1.Cql/Execute", Need::PerObject),
    plain("trefoil.v1.Queries/Query", Need::PerObject),
    plain("trefoil.v1.Statements/ExecuteIdempotent", Need::PerObject),
    plain("trefoil.v1.Statements/ExecuteStream", Need::PerObject).stream(),
    // `read` on the table, for as long as the call lasts.
    audited("trefoil.v1.Changes/ReadChanges", Need::PerObject).stream(),
    // Any right on the data of each table.
    plain("trefoil.v1.Cql/Prepare", Need::PerObject),
    // `schema` on the keyspace or table.
    audited("trefoil.v1.Schema/Apply", Need::PerObject),
    audited("trefoil.v1.Cql/ApplySchema", Need::PerObject),
    plain("trefoil.v1.Schema/Describe", Need::Identity),
    plain("trefoil.v1.Cluster/Ring", Need::Identity),
    plain("trefoil.v1.Cluster/Watch", Need::Identity).stream(),
    plain("trefoil.v1.Routing/WatchRoutes", Need::Identity).stream(),
    admin("trefoil.v1.Cluster/Status", Monitor),
    admin("trefoil.v1.Cluster/Compaction", Monitor),
    admin("trefoil.v1.Cluster/ListSnapshots", Monitor),
    // `repair` for any action.
    admin("trefoil.v1.Cluster/Hints", Monitor),
    // `admin` to accept a loss.
    admin("trefoil.v1.Cluster/Rebuild", Monitor),
    admin("trefoil.v1.Cluster/Flush", Repair),
    admin("trefoil.v1.Cluster/Compact", Repair),
    admin("trefoil.v1.Cluster/Verify", Repair).stream(),
    admin("trefoil.v1.Cluster/CreateSnapshot", Backup),
    admin("trefoil.v1.Cluster/RemoveSnapshot", Backup),
    admin("trefoil.v1.Repair/List", Monitor),
    admin("trefoil.v1.Repair/Status", Monitor),
    admin("trefoil.v1.Repair/Watch", Monitor).stream(),
    admin("trefoil.v1.Repair/GetSchedule", Monitor),
    admin("trefoil.v1.Repair/Start", Repair),
    admin("trefoil.v1.Repair/Pause", Repair),
    admin("trefoil.v1.Repair/Resume", Repair),
    admin("trefoil.v1.Repair/Cancel", Repair),
    admin("trefoil.v1.Repair/SetSchedule", Repair),
    admin("trefoil.v1.Events/ListEvents", Monitor),
    // `admin` for the traces of other roles.
    audited("trefoil.v1.Traces/ListTraces", Need::Identity),
    audited("trefoil.v1.Traces/GetTrace", Need::Identity),
    admin("trefoil.v1.History/Fetch", Monitor),
    // Keys are shown only with `read` on their table.
    admin("trefoil.v1.Tables/Statistics", Monitor),
    // Any right that shows the table's definition.
    plain("trefoil.v1.Tables/Replicas", Need::PerObject),
    admin("trefoil.v1.Ring/ListNodes", Monitor),
    admin("trefoil.v1.Ring/Plan", Monitor),
    admin("trefoil.v1.Ring/Status", Monitor),
    admin("trefoil.v1.Ring/Apply", Admin),
    admin("trefoil.v1.Ring/Abort", Admin),
    admin("trefoil.v1.RingSize/SetTarget", Admin),
    admin("trefoil.v1.RingSize/Park", Admin),
    admin("trefoil.v1.Settings/GetSettings", Monitor),
    admin("trefoil.v1.Settings/ChangeSettings", Admin),
    admin("trefoil.v1.Bundle/GetMetricsText", Monitor),
    admin("trefoil.v1.Clock/Show", Monitor),
    admin("trefoil.v1.Clock/ResumeWrites", Admin),
    admin("trefoil.v1.Upgrade/Status", Monitor),
    admin("trefoil.v1.Upgrade/Finish", Admin),
    admin("trefoil.v1.Drills/PlanDrill", Monitor),
    admin("trefoil.v1.Drills/DrillStatus", Monitor),
    admin("trefoil.v1.Drills/StartDrill", Backup),
    admin("trefoil.v1.Backup/BackupStatus", Monitor),
    admin("trefoil.v1.Backup/ListBackups", Monitor),
    admin("trefoil.v1.Backup/CreateBackup", Backup),
    admin("trefoil.v1.Backup/PauseBackup", Backup),
    admin("trefoil.v1.Backup/ResumeBackup", Backup),
    admin("trefoil.v1.Backup/CancelBackup", Backup),
    admin("trefoil.v1.Backup/GetBackupLocation", Monitor),
    admin("trefoil.v1.BackupDamage/ReportDamage", Backup),
    admin("trefoil.v1.Restore/RestoreStatus", Monitor),
    // Also `schema` and `write` on the target, and `restore` on a source other than the node's own.
    admin("trefoil.v1.Restore/PlanRestore", Restore),
    admin("trefoil.v1.Restore/RunRestore", Restore),
    admin("trefoil.v1.InstantRestore/SwitchRestore", Restore),
    // Also `schema` on the target.
    admin("trefoil.v1.Restore/CancelRestore", Restore),
    // Also `schema` and `write` on the keyspace. Grants and quotas come back only with `admin`.
    admin("trefoil.v1.Undo/PlanUndo", Restore),
    admin("trefoil.v1.Undo/RunUndo", Restore),
    admin("trefoil.v1.Rewind/ListRewinds", Monitor),
    // Also `schema` and `write` on the keyspaces.
    admin("trefoil.v1.Rewind/PlanRewind", Restore),
    admin("trefoil.v1.Rewind/RunRewind", Restore),
    admin("trefoil.v1.JoinTokens/Create", Admin),
    admin("trefoil.v1.JoinTokens/List", Admin),
    admin("trefoil.v1.JoinTokens/Revoke", Admin),
    // The handler checks the token in the request, and records the call.
    plain("trefoil.v1.Join/Join", Need::Nothing),
    // Also `read` and `write` on the table.
    admin("trefoil.v1.PartitionRewind/Plan", Restore).stream(),
    admin("trefoil.v1.PartitionRewind/Run", Restore).stream(),
    admin("trefoil.v1.Revert/Plan", Restore).stream(),
    admin("trefoil.v1.Revert/Run", Restore).stream(),
    admin("trefoil.v1.RegionSalvage/Run", Admin).stream(),
    admin("trefoil.v1.Limits/GetLimits", Monitor),
    admin("trefoil.v1.Limits/SetQuota", Admin),
    admin("trefoil.v1.Limits/RemoveQuota", Admin),
    admin("trefoil.v1.Limits/SetAdaptiveLimit", Admin),
    admin("trefoil.v1.Workload/RankStatements", Monitor),
    admin("trefoil.v1.Workload/ListClients", Monitor),
    // Shows the partition keys of all tables.
    admin("trefoil.v1.Top/Sample", Admin),
    admin("trefoil.v1.Roles/CreateRole", Admin),
    admin("trefoil.v1.Roles/DropRole", Admin),
    admin("trefoil.v1.Roles/GrantRights", Admin),
    admin("trefoil.v1.Roles/RevokeRights", Admin),
    admin("trefoil.v1.RoleAccess/ChangeRole", Admin),
    admin("trefoil.v1.Certificates/RevokeCertificate", Admin),
    admin("trefoil.v1.Certificates/ReinstateCertificate", Admin),
    // `admin`, but the call is not recorded as an event.
    audited("trefoil.v1.Certificates/ListCertificates", Need::PerObject),
    // `admin`, except for the password with which the caller has logged in.
    audited("trefoil.v1.Roles/SetPassword", Need::PerObject),
    audited("trefoil.v1.Roles/ListRoles", Need::Identity),
    plain("grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Need::Identity).stream(),
    plain("grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Need::Identity).stream(),
    plain("grpc.health.v1.Health/Check", Need::Nothing),
    plain("grpc.health.v1.Health/Watch", Need::Nothing).stream(),
];

const fn plain(name: &'static str, need: Need) -> Rule {
    Rule { name, need, is_audited: false, is_stream: false }
}

const fn audited(name: &'static str, need: Need) -> Rule {
    Rule { is_audited: true, ..plain(name, need) }
}

const fn admin(name: &'static str, right: Right) -> Rule {
    audited(name, Need::Cluster(right))
}

impl Rule {
    const fn stream(self) -> Rule {
        Rule { is_stream: true, ..self }
    }

    /// The rule for the path of a request.
    pub(in crate::api::grpc) fn of(path: &str) -> Option<&'static Rule> {
        let name = path.strip_prefix('/')?;
        RULES.iter().find(|rule| rule.name == name)
    }

    /// Denies a call that does not meet the rule's requirement.
    pub(in crate::api::grpc) fn check(&self, call: &Call) -> Result<(), Denial> {
        match self.need {
            Need::Nothing => Ok(()),
            Need::Identity | Need::PerObject => call.require_identity(),
            Need::Cluster(right) => call.require(right, Object::Cluster),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use prost::Message;
    use prost_types::FileDescriptorSet;

    use super::*;

    /// The services of the peer port, which has its own authentication.
    const PEER_SERVICES: [&str; 2] = ["Peer", "PeerTransfer"];

    #[test]
    fn every_rpc_has_exactly_one_rule() {
        let sets = [
            trefoil_proto::FILE_DESCRIPTOR_SET,
            tonic_health::pb::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
        ];
        let mut count = 0;
        for file in sets.into_iter().flat_map(|set| FileDescriptorSet::decode(set).unwrap().file) {
            for service in file.service.iter().filter(|service| !PEER_SERVICES.contains(&service.name())) {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    let rule = Rule::of(&path).unwrap_or_else(|| panic!("add a rule for {path} to RULES"));
                    assert_eq!(rule.is_stream, method.server_streaming(), "{path}");
                    assert_eq!(rule.need == Need::Nothing, matches!(service.name(), "Health" | "Join"), "{path}");
                    count += 1;
                }
            }
        }
        assert_eq!(count, RULES.len(), "a rule is listed twice, or names no RPC");
    }
}
