//! `trefoil backup get --since`: the rows of a partition that differ between two points in time.

use std::sync::Arc;

use trefoil_backup::objects::RequiredRegions;
use trefoil_backup::restore::adapter::{Adaptation, Adapter};
use trefoil_backup::restore::partitions::{ColumnMatch, RowChange, VisibleRows, compare};
use trefoil_convert::row_change;
use trefoil_model::{LiveColumns, Stamp};
use trefoil_s3::repository::{Wanted, When};

use super::{GetBackup, Rows, Source, blocking, warn};
use crate::connection::global::Global;
use crate::formats::row_changes;
use crate::terminal::error::{Error, Result};
use crate::terminal::fault::Fault;
use crate::terminal::output;

impl GetBackup {
    /// Prints how `rows` have changed from `since` to `later`, which is the table as of `at`.
    pub(super) async fn print_changes(
        &self,
        since: Stamp,
        at: Stamp,
        later: Source,
        rows: Rows,
        global: &Global,
    ) -> Result<()> {
        if since > at {
            return Err(Error::Arguments(format!("--since {since} is after {at}; give the earlier time as --since")));
        }

        // --backup is the base of the later time, and may be newer than this one.
        let required = RequiredRegions::only(self.moment.from_regions.iter().cloned());
        let repository = self.moment.bucket.open(global).await?.with_required_regions(required);
        let repository = repository.lean().avoiding_known_damage().await?;
        let wanted = Wanted::Table(self.table.keyspace.clone(), self.table.table.clone());
        let moment = Arc::new(repository.moment_of(&wanted, When::At(since), None).await?);
        let earlier = self.moment.source(&repository, &moment, &self.table).await?;
        warn(&earlier.warnings);

        let matched = ColumnMatch::of(&earlier.table, &later.table)
            .map_err(|reason| Fault::new(format!("{reason}; read each time by itself, without --since")))?;
        for name in &matched.dropped {
            output::note(&format!("warning: column {name} was dropped in between, and is not shown"));
        }

        let is_json = global.json;
        let count = blocking(move || {
            let table = &*later.table;
            let columns = LiveColumns::of(&later.table);
            let mut count = 0_u64;
            let before = Adapter::from(Adaptation::renumbering(&matched)).apply(Box::new(rows.of(&earlier.data)));
            let before = VisibleRows::new(before, &matched.shared, since.seconds());
            let after = VisibleRows::new(rows.of(&later.data), &columns, at.seconds());
            let print = |change: RowChange| -> Result<()> {
                count += 1;
                let change = row_change::to_proto(table, &rows.partition, &change)?;
                let line = if is_json { row_changes::json(table, &change) } else { row_changes::text(table, &change) };
                output::line(&line?)
            };
            compare(before.map(|row| row.map_err(Error::from)), after.map(|row| row.map_err(Error::from)), print)?;
            Ok(count)
        })
        .await?;

        if !is_json {
            output::note(&format!("{} from {since} to {at}", output::count(count, "changed row")));
        }
        Ok(())
    }
}
