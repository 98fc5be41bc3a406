//! Prints the visible rows of a stream that was merged offline, from a snapshot or a backup.

use std::sync::Arc;

use trefoil_convert::answer::Projector;
use trefoil_convert::read::projection;
use trefoil_driver::{Heading, Row};
use trefoil_model::codec::EncodedRow;
use trefoil_model::{Fragment, PartitionHeader, Stream};
use trefoil_proto::v1;

use super::destination::Destination;
use super::sink::{Encoding, Selection, Sink};
use crate::terminal::error::Result;

/// Writes the rows of a merged stream that are visible at `now_s`, completes `out`, and returns their number.
pub fn print(
    selection: &Selection<'_>,
    mut merged: impl Stream<EncodedRow>,
    encoding: Encoding<'_>,
    now_s: i64,
    out: Destination,
) -> Result<u64> {
    let table = selection.table();
    let with_elements = selection.needs_metadata();
    let raw = v1::Projection { value_form: v1::ValueForm::Raw.into(), with_elements, ..v1::Projection::default() };
    let parts = projection(raw, table).map_err(|detail| trefoil_model::Error::invalid("table", detail.reason))?;
    let projector = Projector::new(table, &parts, now_s);

    let heading = Arc::new(Heading::of(table));
    let mut sink = Sink::new(selection, encoding, out)?;
    let mut count = 0;

    let mut write = |(row, marker): Projected| {
        count += 1;
        sink.write(&Row::new(&heading, row)?.with_marker(with_elements.then_some(marker)))
    };

    let mut partition: Option<Partition> = None;
    while let Some(fragment) = merged.next()? {
        let row = match fragment {
            Fragment::Partition(header) => {
                let before = partition.replace(Partition { header, shown: 0 });
                before.and_then(|before| before.static_only_row(&projector, now_s).transpose()).transpose()?
            }
            Fragment::Row(key, row) if row.is_visible_at(now_s)? => {
                let Some(open) = &mut partition else { continue };
                open.shown += 1;
                let values = projector.partition(&open.header.key)?;
                let static_row = open.header.static_row.as_ref().map(EncodedRow::decode).transpose()?;
                let row = row.decode()?;
                Some((projector.row(&values, &key, &row, static_row.as_ref())?, projector.marker(&row)))
            }
            Fragment::Row(..) | Fragment::Change(..) => None,
        };
        row.map_or(Ok(()), &mut write)?;
    }

    if let Some(row) = partition.and_then(|last| last.static_only_row(&projector, now_s).transpose()).transpose()? {
        write(row)?;
    }

    sink.finish()?;
    Ok(count)
}

/// A row and its marker.
type Projected = (v1::Row, v1::Cell);

/// The partition whose rows are being printed.
struct Partition {
    header: PartitionHeader<EncodedRow>,
    shown: u64,
}

impl Partition {
    /// The row that shows only the static values, if the partition has visible ones and no row of it was printed.
    fn static_only_row(&self, projector: &Projector<'_>, now_s: i64) -> trefoil_model::Result<Option<Projected>> {
        let Some(row) = self.header.static_row.as_ref().filter(|_| self.shown == 0) else { return Ok(None) };
        let row = row.decode()?;
        if !row.is_visible_at(now_s) {
            return Ok(None);
        }
        Ok(Some((projector.static_row(&projector.partition(&self.header.key)?, &row)?, v1::Cell::default())))
    }
}
