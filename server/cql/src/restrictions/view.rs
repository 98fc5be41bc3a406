//! Evaluates the WHERE clause of a materialized view, whose filters restrict only the key of its table.

use std::sync::Arc;

use trefoil_cluster::requests::ViewSource;
use trefoil_meta::cql::spelling::where_clause;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Table, TableOptions, View};

use super::{Purpose, Restrictions};
use crate::meter::Meter;
use crate::syntax::{self, Relation};
use crate::term::{Binder, Context};
use crate::{Error, Result};

/// The relations of a view that compare values.
pub(crate) fn view_filters(view: &View) -> Result<Vec<Relation>> {
    let text = where_clause(view.conditions.iter().filter(|condition| condition.is_filter()));
    if text.is_empty() { Ok(Vec::new()) } else { syntax::parse_filters(&text) }
}

/// The description of a view of `base` that reads need.
pub(crate) fn view_source(state: &ClusterState, keyspace: &str, base: &Table, view: &View) -> Result<ViewSource> {
    // Drop the table's options, because the analyzers of its indexes do not apply.
    let table = Arc::new(Table { options: TableOptions::default(), ..base.clone() });
    let types = state.schema().types().map(|ty| ((ty.keyspace.clone(), ty.name.clone()), ty.clone())).collect_map();
    let mut binder = Binder::new(&types, &[]);
    binder.set_table(keyspace, &table);

    let purpose = Purpose::Select { allow_filtering: true };
    let mut restrictions = Restrictions::prepare(&table, &view_filters(view)?, purpose, false, &mut binder)?;
    if binder.is_volatile() {
        return Err(Error::invalid("the WHERE clause of a view cannot depend on the time or on chance"));
    }

    // A whole partition key is a filter too.
    restrictions.names_keys = false;
    let meter = Meter::default();
    let context = Context { values: &[], now_us: 0, meter: &meter };
    let predicates = restrictions.predicates(&context)?.into_iter().map(|predicate| predicate.test).collect();
    Ok(ViewSource::new(base, view, predicates, restrictions.slices(&context)?.into_vec()))
}
