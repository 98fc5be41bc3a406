//! Runs one DDL statement or TRUNCATE.

use trefoil_cluster::ddl::{Plan, RegionMap, plan};
use trefoil_cql::{Error, Result, ddl};
use trefoil_meta::cql::Item;

use super::{Executed, StatementAdmin, StatementResult, cql_error, denied, off_lane};
use crate::admin::access::hide_plan;
use crate::admin::commit::{applied_everywhere, latest_state};
use crate::auth::Call;
use crate::features::schema::admin::removals::Removals;
use crate::features::schema::admin::script::{FOLLOW_PLAN, authorize, new_id};
use crate::features::schema::admin::{APPLY_TIMEOUT, PROPOSE_TIMEOUT, refused};
use crate::metadata_log::ProposeError;

impl StatementAdmin {
    pub(super) async fn change_schema(&self, call: &Call, keyspace: Option<&str>, text: &str) -> Result<Executed> {
        call.require_any_ddl().map_err(|denial| denied(&self.cluster, denial))?;
        let text = text.to_owned();
        let keyspace = keyspace.map(str::to_owned);
        let Some(item) = off_lane(move || ddl::parse(&text, keyspace.as_deref())).await? else {
            return Ok(StatementResult::Void.into());
        };
        let statement = &item.statement;
        let regions = RegionMap::new();
        call.about(statement.title());

        let before = match self.schema.may_skip_work(statement, &regions) {
            true => latest_state(&self.cluster).await.map_err(|error| cql_error(&self.cluster, error))?,
            false => self.cluster.log.state(),
        };
        authorize(call, statement, &before).map_err(|denial| denied(&self.cluster, denial))?;
        ddl::check_subject(statement, &before)?;
        let plan = plan(statement, &before, &regions, new_id()).map_err(|mut refusal| {
            hide_plan(call, &before, &mut refusal.explanation);
            ddl::error(statement, &refusal)
        })?;
        if let Some(entry) = &plan.entry {
            self.schema.guard(entry, &before).map_err(Error::invalid)?;
        }

        let mut warnings = self.cost_of_move(&item, &plan).await?;
        let removals = Removals::checked(&self.cluster, &[statement], PROPOSE_TIMEOUT).await;
        let removals = removals.map_err(|error| cql_error(&self.cluster, error))?;
        let committed = match self.schema.commit_with_ring_plan(call, statement, &regions).await {
            Ok(is_changed) => Ok(is_changed),
            Err(ProposeError::Refused(refusal)) => Err(ddl::error(statement, &refusal)),
            Err(error) => return Err(cql_error(&self.cluster, refused(error, &before))),
        };

        // Wait even after a refusal: a client that learns that a table exists goes on to use it.
        let after = self.cluster.log.state();
        let behind = applied_everywhere(&self.cluster, after.epoch(), APPLY_TIMEOUT).await;
        let is_changed = committed?;
        removals.confirm(after.epoch()).await.map_err(|error| cql_error(&self.cluster, error))?;
        if !is_changed {
            return Ok(StatementResult::Void.into());
        }

        warnings.extend(ddl::warnings(&item, &plan, &after));
        warnings.extend(behind.iter().map(|node| format!("node {} has not applied the change yet", node.0)));
        let result = ddl::change(statement, &before).map_or(StatementResult::Void, StatementResult::SchemaChange);
        Ok(Executed { result, warnings })
    }

    /// The warnings about the data that a change of replication moves, or why the move is unsafe.
    async fn cost_of_move(&self, item: &Item, plan: &Plan) -> Result<Vec<String>> {
        let Some(ring_plan) = &plan.ring_plan else { return Ok(Vec::new()) };
        let mut warnings = self.schema.measure(item, ring_plan, false).await.map_err(Error::config)?;
        warnings.push(FOLLOW_PLAN.to_owned());
        Ok(warnings)
    }
}
