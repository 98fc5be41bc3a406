//! The [`Wire`] encodings of the model's compound types.

use super::entry::{put_deletion, read_deletion};
use super::position::{put_position, read_position};
use super::types::{UserTypes, put_type, take_type};
use super::varint::Reader;
use super::wire::Wire;
use crate::change_log::Change;
use crate::{
    ColumnId, Deletion, Direction, InertValue, MutationId, Order, PagePosition, Result, Slice, Timestamp, Type, View,
    ViewAction, ViewChange, ViewCondition, wire_as, wire_enum, wire_struct,
};

wire_as!(Type, |ty, out| put_type(out, ty, UserTypes::Whole), |reader| take_type(reader, UserTypes::Whole));
wire_as!(Deletion, |deletion, out| put_deletion(out, *deletion), |reader| read_deletion(reader));
wire_as!(PagePosition, |position, out| put_position(out, position), |reader| read_position(reader));
wire_struct!(Timestamp { 0 });
wire_struct!(Slice { start, end });
wire_enum!(Direction { 0 => Forward {}, 1 => Reverse {} });
wire_struct!(MutationId { origin, incarnation, sequence });
wire_struct!(Change { id, stamp, mutation });
wire_struct!(ColumnId { 0 });

wire_struct!(View { name, columns, conditions, partition_key, clustering, comment, inert });
wire_struct!(ViewCondition { columns, is_tuple, test });
wire_struct!(ViewChange { keyspace, action, is_conditional });
wire_enum!(ViewAction {
    1 => Create { table, view, inherits_order },
    2 => Alter { name, comment, inert },
    3 => Drop { name },
});
wire_enum!(Order { 1 => Ascending {}, 2 => Descending {} });

const SCALAR: u8 = 1;
const MAP: u8 = 2;

impl Wire for InertValue {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            InertValue::Scalar(text) => {
                out.push(SCALAR);
                text.put(out);
            }
            InertValue::Map(map) => {
                out.push(MAP);
                map.put(out);
            }
        }
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        match reader.u8()? {
            SCALAR => Wire::read(reader).map(InertValue::Scalar),
            MAP => Wire::read(reader).map(InertValue::Map),
            other => Err(reader.corrupt(format!("unknown kind of option value {other}")).into()),
        }
    }
}
