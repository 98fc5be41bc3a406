//! The encoding of the values in audit messages. A struct is its fields in order; `docs/formats.md` has the rest.

use bytes::Bytes;
use uuid::Uuid;

use crate::Result;
use crate::codec::EncodedRow;
use crate::codec::entry::{put_deletion, read_deletion};
use crate::codec::varint::{Reader, put_bytes, put_varint, put_zigzag};
use crate::model::{Bound, ClusteringKey, Deletion, KeyspaceId, NodeId, PartitionKey, Row, Stamp, TableId, Vnode};
use crate::repair::outcome::AUDIT_UNITS_MAX;

/// A value that is part of a message.
pub(super) trait Wire: Sized {
    fn put(&self, out: &mut Vec<u8>);

    fn take(reader: &mut Reader) -> Result<Self>;

    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.put(&mut out);
        out.into()
    }

    fn decode(bytes: Bytes) -> Result<Self> {
        let mut reader = Reader::new("audit message", bytes);
        let value = Self::take(&mut reader)?;
        reader.end().map(|()| value)
    }
}

/// Implements [`Wire`] for a struct as its fields in this order.
macro_rules! wire_struct {
    ($name:ident { $($field:tt),* }) => {
        impl $crate::repair::audit::wire::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::repair::audit::wire::Wire::put(&self.$field, out);)*
            }

            #[allow(clippy::init_numbered_fields, reason = "also used for tuple structs")]
            fn take(reader: &mut $crate::codec::varint::Reader) -> $crate::Result<Self> {
                Ok($name { $($field: $crate::repair::audit::wire::Wire::take(reader)?),* })
            }
        }
    };
}
pub(super) use wire_struct;

/// Implements [`Wire`] with one expression for each direction.
macro_rules! wire {
    ($name:ty, |$value:ident, $out:ident| $put:expr, |$reader:ident| $take:expr) => {
        impl Wire for $name {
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

/// A hash, or a sum of hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Hash(pub(super) u64);

wire!(Hash, |hash, out| out.extend_from_slice(&hash.0.to_le_bytes()), |reader| reader.u64().map(Hash));
wire!(u8, |byte, out| out.push(*byte), |reader| reader.u8());
wire!(u32, |number, out| put_varint(out, u64::from(*number)), |reader| reader.varint_u32());
wire!(u64, |number, out| put_varint(out, *number), |reader| reader.varint());
wire!(i64, |number, out| put_zigzag(out, *number), |reader| reader.zigzag());
wire!([u8; 16], |bytes, out| out.extend_from_slice(bytes), |reader| reader.array());
wire!(Uuid, |id, out| id.as_bytes().put(out), |reader| reader.array().map(Uuid::from_bytes));
wire!(Bytes, |bytes, out| put_bytes(out, bytes), |reader| reader.bytes());
wire!(String, |text, out| put_bytes(out, text.as_bytes()), |reader| reader.text());
wire!(Deletion, |deletion, out| put_deletion(out, *deletion), |reader| read_deletion(reader));
wire!(PartitionKey, |key, out| key.bytes().put(out), |reader| reader.bytes().map(PartitionKey::from_bytes));
wire!(ClusteringKey, |key, out| key.bytes().put(out), |reader| ClusteringKey::from_bytes(reader.bytes()?));
wire!(Bound, |bound, out| bound.bytes().put(out), |reader| Bound::from_bytes(reader.bytes()?));
wire!(Row, |row, out| EncodedRow::encode(row).bytes().put(out), |reader| EncodedRow::checked(reader.bytes()?)?
    .decode());
wire!(bool, |flag, out| out.push(u8::from(*flag)), |reader| match reader.u8()? {
    flag @ (0 | 1) => Ok(flag == 1),
    flag => Err(reader.corrupt(format!("invalid flag {flag}")).into()),
});
wire_struct!(NodeId { 0 });
wire_struct!(KeyspaceId { 0 });
wire_struct!(TableId { 0 });
wire_struct!(Vnode { 0 });
wire_struct!(Stamp { 0 });

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(reader: &mut Reader) -> Result<Self> {
        Ok((A::take(reader)?, B::take(reader)?))
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(reader: &mut Reader) -> Result<Self> {
        bool::take(reader)?.then(|| T::take(reader)).transpose()
    }
}

impl<T: Wire> Wire for Result<T, String> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_ok().put(out);
        match self {
            Ok(value) => value.put(out),
            Err(reason) => reason.put(out),
        }
    }

    fn take(reader: &mut Reader) -> Result<Self> {
        Ok(if bool::take(reader)? { Ok(T::take(reader)?) } else { Err(String::take(reader)?) })
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(reader: &mut Reader) -> Result<Self> {
        match reader.count(1)? {
            count if count > AUDIT_UNITS_MAX => Err(too_long(reader)),
            count => (0..count).map(|_| T::take(reader)).collect(),
        }
    }
}

/// A list that is sent as runs of equal values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Runs<T>(pub(super) Vec<T>);

impl<T: Wire + Clone + PartialEq> Wire for Runs<T> {
    fn put(&self, out: &mut Vec<u8>) {
        let runs: Vec<(u64, T)> = self.0.chunk_by(T::eq).map(|run| (run.len() as u64, run[0].clone())).collect();
        runs.put(out);
    }

    fn take(reader: &mut Reader) -> Result<Self> {
        let mut values = Vec::new();
        for (length, value) in Vec::<(u32, T)>::take(reader)? {
            if length == 0 || values.last() == Some(&value) {
                return Err(reader.corrupt("an empty or a repeated run").into());
            }
            if length as usize > AUDIT_UNITS_MAX - values.len() {
                return Err(too_long(reader));
            }
            values.extend(std::iter::repeat_n(value, length as usize));
        }
        Ok(Runs(values))
    }
}

/// Ascending vnodes, sent as runs of the gaps between them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Vnodes(pub(super) Vec<Vnode>);

impl Wire for Vnodes {
    fn put(&self, out: &mut Vec<u8>) {
        let mut next = 0;
        Runs(self.0.iter().map(|vnode| vnode.0 - std::mem::replace(&mut next, vnode.0 + 1)).collect()).put(out);
    }

    fn take(reader: &mut Reader) -> Result<Self> {
        let (mut next, mut vnodes) = (0_u32, Vec::new());
        for gap in Runs::<u32>::take(reader)?.0 {
            let after = next.checked_add(gap).and_then(|vnode| vnode.checked_add(1));
            next = after.ok_or_else(|| reader.corrupt("a vnode number overflows"))?;
            vnodes.push(Vnode(next - 1));
        }
        Ok(Vnodes(vnodes))
    }
}

fn too_long(reader: &Reader) -> crate::Error {
    reader.corrupt(format!("a list has more than {AUDIT_UNITS_MAX} entries")).into()
}
