//! Adds roles and settings to a restore, or names those that it leaves out. The core decides which; one metadata entry
//! applies them together with the beginning of the restore.

use bytes::Bytes;
use tonic::Code;
use trefoil_backup::restore::{Service, ServiceChanges};
use trefoil_meta::metadata::{Entry, Object, Refusal, Right, apply};
use trefoil_model::Stamp;
use trefoil_proto::v1;

use super::RestoreAdmin;
use crate::admin::commit::commit_everywhere;
use crate::auth::Call;
use crate::clock;
use crate::features::restore::job::{Plan, invalid};
use crate::features::schema;
use crate::metadata_log::ENTRY_BYTES_MAX;
use crate::metrics::outcome_name;

/// Most roles, grants or settings that one line about omissions names.
const NAMED_MAX: usize = 10;

/// Most grants that the audit record names.
const GRANTS_AUDITED_MAX: usize = 100;

/// The options of one request.
pub(crate) struct ServiceRestore<'a> {
    admin: &'a RestoreAdmin,
    caller: &'a Call,
    with_roles: bool,
    with_settings: bool,
    /// Whether the description goes into the result of a restore that has begun.
    is_result: bool,
}

impl<'a> ServiceRestore<'a> {
    pub(crate) fn new(admin: &'a RestoreAdmin, caller: &'a Call, request: &v1::RestoreRequest) -> Self {
        let v1::RestoreRequest { with_roles, with_settings, .. } = *request;
        ServiceRestore { admin, caller, with_roles, with_settings, is_result: false }
    }

    /// Marks the options as those of a restore that is run, and not only planned.
    pub(super) fn for_result(self) -> Self {
        ServiceRestore { is_result: true, ..self }
    }

    /// Describes the roles and settings in the plan. If the request has an option, returns all entries of the restore.
    pub(crate) fn plan(&self, planned: &mut Plan) -> Result<Option<ServiceChanges>, v1::Error> {
        let here = self.admin.cluster.log.state();
        let refused = |refusal: Refusal| schema::admin::refused(refusal.into(), &here);
        let after = |entry: &Entry| match apply(&here, here.epoch(), entry) {
            (next, Ok(_)) => Ok(next),
            (_, Err(refusal)) => Err(refused(refusal)),
        };

        let begin = planned.has_data().then(|| planned.entry());
        let begun = begin.as_ref().map(after).transpose()?;
        let renamed = planned.reported.tables.iter().find(|table| table.name != table.name_here);
        let service = Service {
            source: &planned.source,
            here: &here,
            begun: begun.as_ref().unwrap_or(&*here),
            renamed: renamed.map(|table| (table.keyspace.as_str(), table.name.as_str(), table.name_here.as_str())),
        };

        // Settings that are only listed as left out include the quotas of missing roles.
        let settings = service.settings(self.with_roles || !self.with_settings, Stamp(clock::wall_us()));
        let roles = service.roles();
        planned.reported.service = Some(self.describe(&roles, &settings, self.is_result && begin.is_some()));
        if !self.with_roles && !self.with_settings {
            return Ok(None);
        }

        let mut changes = if self.with_roles { roles } else { ServiceChanges::default() };
        let settings = if self.with_settings { settings.entries } else { Vec::new() };
        changes.entries = begin.into_iter().chain(changes.entries).chain(settings).collect();

        let entry = Entry::ServiceRestored(changes.entries.clone());
        let bytes = entry.encode().len();
        if bytes > ENTRY_BYTES_MAX {
            return Err(invalid(&format!(
                "the tables, roles and settings take {bytes} bytes and the limit is {ENTRY_BYTES_MAX}; restore the \
                 tables first, then use --with-roles and --with-settings alone"
            )));
        }
        after(&entry)?;
        Ok(Some(changes))
    }

    /// Describes the roles and settings that are restored or left out. `has_begun` means that the tables already exist,
    /// so no later restore gives existing roles their grants on them.
    fn describe(&self, roles: &ServiceChanges, settings: &ServiceChanges, has_begun: bool) -> v1::PlannedService {
        let mut reported = v1::PlannedService::default();
        let is_admin = self.caller.may(Right::Admin, Object::Cluster);
        let listed = |items: &[String]| match items.len() {
            count if count == 0 || !is_admin => count.to_string(),
            count if count <= NAMED_MAX => format!("{count} ({})", items.join("; ")),
            count => format!("{count} ({}; ...)", items[..NAMED_MAX].join("; ")),
        };

        if self.with_roles {
            (reported.roles, reported.grants) = (roles.roles.clone(), roles.restored.clone());
            reported.left_out.extend(roles.skipped.iter().cloned());
        } else if !roles.entries.is_empty() {
            let names = listed(&roles.roles);
            let grants = listed(&roles.restored);
            let advice = match (has_begun, roles.roles.is_empty()) {
                (false, _) => "--with-roles restores them",
                (true, true) => "give them with `trefoil role grant`",
                (true, false) => "--with-roles alone restores missing roles; existing ones need `trefoil role grant`",
            };
            reported.left_out.push(format!("roles: {names}, grants: {grants}; {advice}"));
        }

        if self.with_settings {
            reported.settings.clone_from(&settings.restored);
            reported.left_out.extend(settings.skipped.iter().cloned());
        } else if !settings.entries.is_empty() {
            reported.left_out.push(format!("settings: {}; --with-settings restores them", listed(&settings.restored)));
        }
        reported
    }

    /// Commits the result of [`ServiceRestore::plan`].
    pub(crate) async fn run(&self, planned: Plan, changes: ServiceChanges) -> Result<v1::RestoreBegan, v1::Error> {
        // The caller may have lost the right during the plan. Names of roles go to the audit log, but to no event.
        let call = self.caller.begin("Roles/Restore");
        call.require(Right::Admin, Object::Cluster)?;

        let count = changes.restored.len();
        let grants = &changes.restored;
        let grants = grants[..count.min(GRANTS_AUDITED_MAX)].join(", ");
        let step = format!("new roles: [{}]; {count} grants: [{grants}]", changes.roles.join(", "));
        let record = (!changes.roles.is_empty() || !changes.restored.is_empty()).then(|| call.record(Some(step)));

        let committed = self.commit(changes).await;
        if let Some(record) = record {
            record.finish(outcome_name(committed.as_ref().map_or_else(v1::Error::status_code, |_| Code::Ok)));
        }

        let id = planned.has_data().then(|| Bytes::copy_from_slice(planned.begun.restore.as_bytes()));
        committed.map(|()| v1::RestoreBegan { restore: id.unwrap_or_default(), plan: Some(planned.reported) })
    }

    async fn commit(&self, changes: ServiceChanges) -> Result<(), v1::Error> {
        if !changes.roles.is_empty() {
            // Orphaned join tokens must not become valid again.
            self.admin.joins.revoke_orphaned_tokens(self.caller.auth(), None).await?;
        }
        commit_everywhere(&self.admin.cluster, Entry::ServiceRestored(changes.entries)).await.map(drop)
    }
}
