//! The bytes of a program, as a coordinator forwards it to the partition's leader. Programs are never stored.
//!
//! A version byte precedes the fields, which are in the order of their declaration. Numbers are varints, signed ones
//! in zigzag form. Values and lists are preceded by their length, options by 0 or 1, and variants by a tag.

use bytes::Bytes;
use trefoil_cluster::requests::changes::{CellOp, Change, ChangeOp, ClusteringRange, RowWrite};
use trefoil_model::codec::varint::{Reader, put_bytes, put_varint, put_zigzag};
use trefoil_model::{ColumnId, Result, Timestamp};

use super::condition::{Condition, Operator, Part};
use super::program::{Guard, GuardTest, ListChange, ListEdit, Program, Sum};

const VERSION: u8 = 1;

impl Program {
    /// The bytes for [`super::decide`].
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(256);
        out.push(VERSION);
        self.put(&mut out);
        out.into()
    }

    /// The inverse of [`Program::encode`].
    pub fn decode(bytes: &Bytes) -> Result<Program> {
        let mut reader = Reader::new("conditional write", bytes.clone());
        match reader.u8()? {
            VERSION => {}
            other => return Err(reader.corrupt(format!("unknown version {other}")).into()),
        }

        let program = Encoded::take(&mut reader)?;
        reader.end()?;
        Ok(program)
    }
}

/// A value with an encoding of at least one byte.
trait Encoded: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn take(reader: &mut Reader) -> Result<Self>;
}

macro_rules! encode_as {
    ($name:ty, |$value:ident, $out:ident| $put:expr, |$reader:ident| $take:expr) => {
        impl Encoded for $name {
            fn put(&self, $out: &mut Vec<u8>) {
                let $value = self;
                $put;
            }

            fn take($reader: &mut Reader) -> Result<Self> {
                $take
            }
        }
    };
}

macro_rules! encode_struct {
    ($name:ident { $($field:ident),+ }) => {
        encode_as!($name, |value, out| { $(value.$field.put(out);)+ }, |reader| {
            Ok($name { $($field: Encoded::take(reader)?),+ })
        });
    };
}

macro_rules! encode_enum {
    ($name:ident { $($tag:literal => $variant:ident $(($($field:ident),+))?),+ $(,)? }) => {
        encode_as!(
            $name,
            |value, out| match value {
                $($name::$variant $(($($field),+))? => {
                    out.push($tag);
                    $($($field.put(out);)+)?
                })+
            },
            |reader| match reader.u8()? {
                $($tag => {
                    $($(let $field = Encoded::take(reader)?;)+)?
                    Ok($name::$variant $(($($field),+))?)
                })+
                other => Err(reader.corrupt(format!("unknown {} {other}", stringify!($name))).into()),
            }
        );
    };
}

encode_as!(Bytes, |bytes, out| put_bytes(out, bytes), |reader| reader.bytes());
encode_as!(u32, |number, out| put_varint(out, u64::from(*number)), |reader| reader.varint_u32());
encode_as!(u16, |number, out| put_varint(out, u64::from(*number)), |reader| {
    u16::try_from(reader.varint()?).map_err(|_| reader.corrupt("a field position is out of range").into())
});
encode_as!(i32, |number, out| put_zigzag(out, i64::from(*number)), |reader| {
    i32::try_from(reader.zigzag()?).map_err(|_| reader.corrupt("an index is out of range").into())
});
encode_as!(bool, |flag, out| out.push(u8::from(*flag)), |reader| match reader.u8()? {
    flag @ (0 | 1) => Ok(flag == 1),
    other => Err(reader.corrupt(format!("expected 0 or 1, found {other}")).into()),
});
encode_as!(ColumnId, |id, out| id.0.put(out), |reader| reader.varint_u32().map(ColumnId));
encode_as!(Timestamp, |timestamp, out| put_zigzag(out, timestamp.0), |reader| reader.zigzag().map(Timestamp));

encode_struct!(Program { guards, changes, lists, sums });
encode_struct!(Sum { row, column, ttl_s, operand });
encode_struct!(Guard { row, test });
encode_struct!(Condition { column, part, operator, operands });
encode_struct!(ListChange { row, column, ttl_s, edits });
encode_struct!(Change { timestamp, ttl_s, op });
encode_struct!(RowWrite { clustering, cells });
encode_struct!(ClusteringRange { from, from_exclusive, to, to_exclusive });

encode_enum!(GuardTest { 0 => Exists, 1 => NotExists, 2 => Columns(conditions) });
encode_enum!(Part { 0 => Element(key), 1 => Field(position) });
encode_enum!(ListEdit {
    0 => Remove(values), 1 => SetAt(index, value), 2 => CheckIndex(index), 3 => Append(values), 4 => Prepend(values),
});
encode_enum!(Operator {
    0 => Equal, 1 => NotEqual, 2 => Less, 3 => LessOrEqual, 4 => Greater, 5 => GreaterOrEqual, 6 => In, 7 => Contains,
    8 => ContainsKey,
});
encode_enum!(ChangeOp {
    0 => Insert(write), 1 => Update(write), 2 => DeleteRow(row), 3 => DeleteRange(range), 4 => DeletePartition,
});
encode_enum!(CellOp {
    0 => Set(value), 1 => Append(value), 2 => Prepend(value), 3 => Remove(value), 4 => SetElement(path, value),
    5 => DeleteElement(path),
});

impl<T: Encoded> Encoded for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn take(reader: &mut Reader) -> Result<Option<T>> {
        <bool as Encoded>::take(reader)?.then(|| T::take(reader)).transpose()
    }
}

impl<A: Encoded, B: Encoded> Encoded for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(reader: &mut Reader) -> Result<(A, B)> {
        Ok((A::take(reader)?, B::take(reader)?))
    }
}

impl<T: Encoded> Encoded for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        for item in self {
            item.put(out);
        }
    }

    fn take(reader: &mut Reader) -> Result<Vec<T>> {
        (0..reader.count(1)?).map(|_| T::take(reader)).collect()
    }
}
