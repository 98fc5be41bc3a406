//! The messages of conditional writes, logged batches and searches between nodes. `docs/formats.md` describes them.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_meta::metadata::Epoch;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{
    ClusteringKey, Direction, Error, Instant, NodeId, PartitionKey, Result, Row, Slice, Stamp, TableId, Target,
    Timestamp, wire_as, wire_enum, wire_struct,
};

use crate::coordinator::{Consistency, LargeRow, PagingState, ReadGuards, ResultRow};
use crate::requests::operation::{ReadRequest, ReadTarget, ResultPage, TableView, WriteResult};
use crate::requests::read::search::SearchCommand;
use crate::requests::serial::{SerialLevel, SerialRequest, SerialResult};
use crate::requests::write::compensation::Compensation;

/// A request from one node to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::requests) struct Message {
    /// The epoch of the sender's metadata. A receiver that lags waits for it.
    pub(in crate::requests) epoch: Epoch,
    pub(in crate::requests) body: Body,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::requests) enum Body {
    /// Promise this ballot, and return the partition's highest proposal as a page.
    Prepare { table: TableId, key: PartitionKey, ballot: Stamp },
    /// Run this operation as the partition's leader. Local levels refer to the region of `origin`.
    Lead { origin: NodeId, serial: SerialLevel, read: SentRead, program: Option<Bytes> },
    /// Coordinate this encoded mutation.
    Write { mutation: Bytes, level: Consistency, observed: Stamp },
    /// Like `Write`, but tag the record as a part of a logged batch.
    BatchPart { mutation: Bytes, level: Consistency, observed: Stamp },
    /// Like `BatchPart`, for the replay of a batch from `logged_at`. The part is not written if later tombstones may
    /// have been purged.
    ReplayedPart { mutation: Bytes, level: Consistency, observed: Stamp, logged_at: Stamp },
    /// Like `BatchPart`, for a part with changes at this default timestamp. Needs cluster level 7.
    TimedPart { mutation: Bytes, level: Consistency, observed: Stamp, timestamp: Timestamp },
    /// Coordinate this write of a revert.
    Compensation { mutation: Bytes, level: Consistency, compensation: Compensation },
    /// Search this replica, and return the matches as a page.
    Search { command: Box<SearchCommand> },
}

/// A [`ReadRequest`] for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::requests) struct SentRead {
    pub(in crate::requests) table: TableId,
    key: PartitionKey,
    slices: Vec<Slice>,
    direction: Direction,
    limit: Option<u64>,
    per_partition_limit: Option<u32>,
    page_rows: u32,
    page_bytes: u32,
    paging: Option<PagingState>,
    guards: ReadGuards,
    level: Consistency,
    observed: Stamp,
}

/// The content of [`crate::requests::Reply::Serial`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::requests) enum Answer {
    /// The replica has promised this ballot, which is not below the one to prepare.
    Preempted { promised: Stamp },
    /// The operation has ended.
    Done { written: Option<WriteResult>, page: Box<SentPage> },
}

/// A [`ResultPage`] of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::requests) struct SentPage {
    /// The key and the static row, which all rows share. Absent if there are no rows.
    partition: Option<(PartitionKey, Option<Row>)>,
    rows: Vec<(Option<ClusteringKey>, Option<Row>)>,
    next: Option<PagingState>,
    now_s: i64,
    stamp: Stamp,
    commands: u32,
    bytes: u64,
    skipped_tombstones: u64,
    large_row: Option<LargeRow>,
}

wire_struct!(Message { epoch, body });
wire_enum!(Body {
    1 => Prepare { table, key, ballot },
    2 => Lead { origin, serial, read, program },
    3 => Write { mutation, level, observed },
    4 => Search { command },
    5 => BatchPart { mutation, level, observed },
    6 => ReplayedPart { mutation, level, observed, logged_at },
    7 => Compensation { mutation, level, compensation },
    8 => TimedPart { mutation, level, observed, timestamp },
});
wire_struct!(SentRead {
    table,
    key,
    slices,
    direction,
    limit,
    per_partition_limit,
    page_rows,
    page_bytes,
    paging,
    guards,
    level,
    observed
});
wire_enum!(Answer { 1 => Preempted { promised }, 2 => Done { written, page } });
wire_struct!(SentPage { partition, rows, next, now_s, stamp, commands, bytes, skipped_tombstones, large_row });
wire_as!(Box<SentPage>, |page, out| SentPage::put(page, out), |reader| SentPage::read(reader).map(Box::new));
wire_struct!(WriteResult { stamp, timestamp, warnings });
wire_struct!(ReadGuards { tombstones_max, row_bytes_warn });
wire_struct!(LargeRow { partition, bytes });
wire_enum!(SerialLevel { 1 => Serial {}, 2 => LocalSerial {} });
wire_enum!(Consistency {
    1 => One {}, 2 => Two {}, 3 => Three {}, 4 => Quorum {}, 5 => All {}, 6 => LocalOne {}, 7 => LocalQuorum {},
    8 => EachQuorum {},
});
wire_as!(PagingState, |state, out| state.encode(0).put(out), |reader| PagingState::decode(&reader.bytes()?, 0));

impl Message {
    pub(in crate::requests) fn encode(&self) -> Bytes {
        self.to_wire().into()
    }

    pub(in crate::requests) fn decode(bytes: Bytes) -> Result<Message> {
        Message::from_wire("serial message", bytes)
    }
}

impl Body {
    pub(in crate::requests) fn lead(origin: NodeId, key: PartitionKey, request: &SerialRequest) -> Body {
        let ReadRequest {
            direction, limit, per_partition_limit, page_rows, page_bytes, guards, level, observed, ..
        } = request.read;
        let read = SentRead {
            table: request.read.table.table.id,
            key,
            slices: request.read.targets.iter().flat_map(|target| target.slices.clone()).collect(),
            direction,
            limit,
            per_partition_limit,
            page_rows,
            page_bytes,
            paging: request.read.paging.as_deref().cloned(),
            guards,
            level,
            observed,
        };
        Body::Lead { origin, serial: request.serial, read, program: request.program.clone() }
    }
}

impl SentRead {
    pub(in crate::requests) fn resolve(self, table: TableView, deadline: Instant) -> Result<ReadRequest> {
        let SentRead { key, slices, direction, limit, per_partition_limit, page_rows, page_bytes, .. } = self;
        if slices.is_empty() || !slices.is_sorted_by(|left, right| left.end <= right.start) {
            return Err(Error::invalid("serial message", "its clustering ranges are missing or out of order"));
        }

        Ok(ReadRequest {
            table,
            targets: vec![ReadTarget { target: Target::Partition(key), slices }],
            direction,
            limit,
            per_partition_limit,
            page_rows,
            page_bytes,
            paging: self.paging.map(Box::new),
            guards: self.guards,
            level: self.level,
            deadline,
            observed: self.observed,
        })
    }
}

impl Answer {
    pub(in crate::requests) fn encode(&self) -> Bytes {
        self.to_wire().into()
    }

    pub(in crate::requests) fn decode(bytes: Bytes) -> Result<Answer> {
        Answer::from_wire("serial answer", bytes)
    }
}

pub(in crate::requests) fn encode_result(SerialResult { written, page }: SerialResult) -> Bytes {
    let ResultPage { rows, next, now_s, stamp, commands, bytes, skipped_tombstones, large_row } = page;
    let unless_empty = |row: Row| (!row.is_empty()).then_some(row);
    let partition = rows
        .first()
        .map(|first| (first.partition.clone(), first.static_row.as_deref().cloned().and_then(unless_empty)));
    let rows = rows.into_iter().map(|row| (row.clustering, unless_empty(row.row))).collect();

    let page = SentPage { partition, rows, next, now_s, stamp, commands, bytes, skipped_tombstones, large_row };
    Answer::Done { written, page: Box::new(page) }.encode()
}

/// Decodes the output of `encode_result`. Returns `None` if the bytes are not an `Answer::Done`.
pub(in crate::requests) fn decode_result(bytes: Bytes) -> Option<SerialResult> {
    let Answer::Done { written, page } = Answer::decode(bytes).ok()? else { return None };
    let SentPage { partition, rows: sent, next, now_s, stamp, commands, bytes, skipped_tombstones, large_row } = *page;

    let mut rows = Vec::with_capacity(sent.len());
    if let Some((partition, static_row)) = partition {
        let static_row = static_row.map(Arc::new);
        rows.extend(sent.into_iter().map(|(clustering, row)| ResultRow {
            partition: partition.clone(),
            clustering,
            static_row: static_row.clone(),
            row: row.unwrap_or_default(),
        }));
    }

    let page = ResultPage { rows, next, now_s, stamp, commands, bytes, skipped_tombstones, large_row };
    Some(SerialResult { written, page })
}

#[cfg(test)]
mod tests {
    use trefoil_model::codec::{Reversal, RevertedColumns};
    use uuid::Uuid;

    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn messages_keep_their_bytes_and_refuse_every_prefix() {
        let (table, key) = (TableId(Uuid::from_u128(7)), PartitionKey::from_bytes(Bytes::from_static(b"k")));
        let read = SentRead {
            table,
            key: key.clone(),
            slices: Vec::new(),
            direction: Direction::Reverse,
            limit: Some(3),
            per_partition_limit: None,
            page_rows: 4,
            page_bytes: 5,
            paging: None,
            guards: ReadGuards { tombstones_max: 6, row_bytes_warn: 7 },
            level: Consistency::Quorum,
            observed: Stamp(4),
        };
        let id = "00000000000000000000000000000007";
        let columns = RevertedColumns::ALL;
        let reversal = Reversal { since: Stamp(1), until: Stamp(2), only_deletions: true, is_undo: false, columns };
        let of_columns = Reversal { columns: RevertedColumns::of(&[4, 300]).expect("valid columns"), ..reversal };
        let samples = [
            (Body::Prepare { table, key, ballot: Stamp(3) }, format!("010201{id}016b06")),
            (
                Body::Lead { origin: NodeId(9), serial: SerialLevel::Serial, read, program: Some("p".into()) },
                format!("0102020901{id}016b000101030004050006070408010170"),
            ),
            (
                Body::Write { mutation: "m".into(), level: Consistency::LocalQuorum, observed: Stamp(1) },
                "010203016d0702".to_owned(),
            ),
            (
                Body::BatchPart { mutation: "m".into(), level: Consistency::LocalQuorum, observed: Stamp(1) },
                "010205016d0702".to_owned(),
            ),
            (
                Body::ReplayedPart {
                    mutation: "m".into(),
                    level: Consistency::LocalQuorum,
                    observed: Stamp(2),
                    logged_at: Stamp(1),
                },
                "010206016d070402".to_owned(),
            ),
            (
                Body::TimedPart {
                    mutation: "m".into(),
                    level: Consistency::LocalQuorum,
                    observed: Stamp(2),
                    timestamp: Timestamp(1),
                },
                "010208016d070402".to_owned(),
            ),
            (
                Body::Compensation {
                    mutation: "m".into(),
                    level: Consistency::LocalQuorum,
                    compensation: Compensation { reversal, suspension: 3 },
                },
                "010207016d070204010003".to_owned(),
            ),
            (
                Body::Compensation {
                    mutation: "m".into(),
                    level: Consistency::LocalQuorum,
                    compensation: Compensation { reversal: of_columns, suspension: 3 },
                },
                "010207016d07020403000204ac0203".to_owned(),
            ),
        ];
        for (body, expected) in samples {
            let message = Message { epoch: Epoch { generation: 1, index: 2 }, body };
            let bytes = message.encode();
            assert_eq!(hex(&bytes), expected);
            assert!((0..bytes.len()).all(|length| Message::decode(bytes.slice(..length)).is_err()));
            assert_eq!(Message::decode(bytes).ok(), Some(message));
        }
    }

    #[test]
    fn answers_keep_their_bytes() {
        assert_eq!(hex(&Answer::Preempted { promised: Stamp(2) }.encode()), "0104");
        let written = WriteResult { stamp: Stamp(2), timestamp: Timestamp(1), warnings: vec!["w".to_owned()] };
        let bytes = encode_result(SerialResult::of_write(written.clone()));
        assert_eq!(hex(&bytes), "02010402010177000000000400000000");
        assert_eq!(decode_result(bytes).and_then(|result| result.written), Some(written));
    }
}
