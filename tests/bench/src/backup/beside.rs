//! The same load on a cluster while a table is restored into it, and while none is.

use std::time::Instant;

use trefoil_proto::v1::RestoreRequest;
use uuid::Uuid;

use super::foreground::{Backup, fill, flat_out, round, third_of};
use super::transfer::ended;
use super::{Options, Side};
use crate::Result;
use crate::cluster::load::Load;
use crate::report::Report;
use crate::sample::Spread;

/// Rounds of both by turns. A window ends before the restore does.
pub(super) fn measure(options: &Options, asked: &RestoreRequest, side: &mut Side, report: &mut Report) -> Result<()> {
    fill(side)?;
    let mut full = Load::new()?;
    let most = flat_out(options, side);
    round(side, &most, &mut full, Backup::None)?;
    let plan = third_of(full.series.per_second().median, &most, options.window / 4);
    let (mut alone, mut beside, mut took) = (Load::new()?, Load::new()?, Vec::new());
    for number in 0..options.transfers {
        round(side, &plan, &mut alone, Backup::None)?;
        let (client, started) = (side.client.clone(), Instant::now());
        let asked = RestoreRequest { table_as: format!("beside_{number}"), ..asked.clone() };
        let began = side.runtime.block_on(client.run_restore(asked))?;
        round(side, &plan, &mut beside, Backup::None)?;
        side.runtime.block_on(ended(&client, Uuid::from_slice(&began.restore)?))?;
        took.push(started.elapsed().as_secs_f64());
    }
    let rate = beside.series.rate_over(&alone.series);
    report.ratio("ops/s, during a restore ÷ without".into(), rate);
    let took = Spread::of(took);
    report.fact(format!("restores under that load took {:.1} s ({:.1} to {:.1})", took.median, took.min, took.max));
    let table = report.table("The same load on the cluster that a table is restored to");
    table.row_with_latency("no restore".to_owned(), &alone.series, alone.percentiles());
    table.row_with_latency("a table being restored".to_owned(), &beside.series, beside.percentiles());
    Ok(())
}
