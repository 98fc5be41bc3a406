//! The options that make a restore or a rewind instant, and the switch of an instant restore to a mirror.

use bytes::Bytes;
use prost::Message;
use tonic::Code;
use trefoil_meta::metadata::{Entry, Object};
use trefoil_proto::v1;
use trefoil_proto::v1::restore_request::What;

use super::RestoreAdmin;
use super::load_plan::on_own_thread;
use crate::admin::access;
use crate::admin::commit::commit_everywhere;
use crate::auth::Call;
use crate::features::restore::job::instant::{check_source, record_in, require_hold};
use crate::features::restore::job::{id, invalid, place};

/// The options of one request.
#[derive(Clone, Copy)]
pub(crate) struct InstantOptions {
    pub(super) instant: bool,
    pub(super) no_hold: bool,
}

impl InstantOptions {
    /// Refuses options that are invalid whatever the plan is.
    pub(crate) fn check(self) -> Result<InstantOptions, v1::Error> {
        if self.no_hold && !self.instant {
            return Err(invalid("only an instant restore requires a hold; omit --no-hold or add --instant"));
        }
        Ok(self)
    }

    /// Adds the options to `record`, the plan for the metadata log, and to `plan`, which the operator sees.
    pub(crate) fn apply(self, record: &mut Bytes, plan: &mut v1::RestorePlan) {
        if !self.instant {
            return;
        }
        *record =
            v1::RestoreRecord { instant: true, no_hold: self.no_hold, ..record_in(record) }.encode_to_vec().into();
        plan.instant = true;
        if self.no_hold {
            plan.warnings.push("the backup may be unprotected: a prune during the load can lose data".to_owned());
        }
    }
}

impl RestoreAdmin {
    /// Makes an open instant restore read from another bucket. The caller needs the rights of a restore from there.
    pub(crate) async fn switch_restore(
        &self,
        caller: &Call,
        request: v1::SwitchRestoreRequest,
    ) -> Result<(), v1::Error> {
        let restore = id("restore", &request.restore)?;
        let state = self.cluster.state();
        let own = self.backups.location().map(place);
        let to = request.place.or_else(|| own.clone());
        let to = to.ok_or_else(|| invalid("this cluster has no [backup] settings; name the bucket to read from"))?;
        let path = access::path_of(&to);
        caller.about(format_args!("restore {restore} to {}", Object::Bucket(&path)));

        let Some(open) = state.loads().catch_up(restore).filter(|_| state.loads().is_instant(restore)) else {
            return Err(match state.loads().closed().contains_key(&restore) {
                true => {
                    let text =
                        format!("the tables of restore {restore} are not open; cancel it, and restore from the mirror");
                    v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied)
                }
                false => v1::Error::not_found(v1::InvalidDetail::new(
                    "no instant restore with this ID is loading; see `trefoil restore status`",
                )),
            });
        };

        for keyspace in
            open.tables.iter().filter_map(|table| state.schema().keyspace(state.schema().table(*table)?.keyspace))
        {
            let what = Some(What::Keyspace(keyspace.name.clone()));
            access::check_restore(caller, &v1::RestoreRequest { what, ..Default::default() }, &to, own.as_ref())?;
        }

        let mut record = v1::RestoreRecord { no_hold: request.no_hold, ..record_in(&open.plan) };
        record.order.get_or_insert_default().place = Some(to);
        let checked = record.clone();
        let connect = self.planner.connect_for(caller);
        let other_places = on_own_thread(move || check_source(checked, connect)).await??;
        record.order.get_or_insert_default().other_places = other_places;

        let plan = Bytes::from(record.encode_to_vec());
        require_hold(&self.restores, restore, &plan).await?;
        commit_everywhere(&self.cluster, Entry::RestoreSwitched { restore, plan }).await.map(drop)
    }
}
