//! An encoding of plain structs, for small records that are not on a hot path.
//!
//! Fields follow each other in the order given to `wire_struct!`. Numbers are varints, times are zigzag varints, and a
//! collection or text is preceded by its length. Sets and maps ascend, so equal values have equal bytes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use uuid::Uuid;

use super::varint::{Reader, put_bytes, put_varint, put_zigzag};
use crate::Result;
use crate::model::{KeyspaceId, NodeId, Stamp, TableId, Vnode};

/// A value with an encoding of at least one byte.
pub(crate) trait Wire: Sized {
    /// Appends the encoding.
    fn put(&self, out: &mut Vec<u8>);

    /// Reads an encoding.
    fn read(reader: &mut Reader) -> Result<Self>;

    /// The encoding alone.
    fn to_wire(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }

    /// Reads an encoding that takes up all of `bytes`. Errors name it `what`.
    fn from_wire(what: &'static str, bytes: Bytes) -> Result<Self> {
        let mut reader = Reader::new(what, bytes);
        let value = Self::read(&mut reader)?;
        reader.end()?;
        Ok(value)
    }
}

/// Implements `Wire` for a struct, given all its fields in their stored order.
macro_rules! wire_struct {
    ($name:ident { $($field:tt),+ }) => {
        impl $crate::codec::wire::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::codec::wire::Wire::put(&self.$field, out);)+
            }

            #[allow(clippy::init_numbered_fields, reason = "also used for tuple structs")]
            fn read(reader: &mut $crate::codec::varint::Reader) -> $crate::Result<Self> {
                Ok($name { $($field: $crate::codec::wire::Wire::read(reader)?),+ })
            }
        }
    };
}

/// Implements `Wire` for an enum with unit or struct variants: a tag byte, then the variant's fields.
macro_rules! wire_enum {
    ($name:ident { $($tag:literal => $variant:ident { $($field:ident),* }),+ $(,)? }) => {
        impl $crate::codec::wire::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $($name::$variant { $($field),* } => {
                        out.push($tag);
                        $($crate::codec::wire::Wire::put($field, out);)*
                    })+
                }
            }

            fn read(reader: &mut $crate::codec::varint::Reader) -> $crate::Result<Self> {
                match reader.u8()? {
                    $($tag => Ok($name::$variant { $($field: $crate::codec::wire::Wire::read(reader)?),* }),)+
                    other => Err(reader.corrupt(format!("unknown {} {other}", stringify!($name))).into()),
                }
            }
        }
    };
}

pub(crate) use {wire_enum, wire_struct};

wire_struct!(KeyspaceId { 0 });
wire_struct!(NodeId { 0 });
wire_struct!(Vnode { 0 });

impl Wire for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, *self);
    }

    fn read(reader: &mut Reader) -> Result<u64> {
        reader.varint()
    }
}

impl Wire for u32 {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, u64::from(*self));
    }

    fn read(reader: &mut Reader) -> Result<u32> {
        reader.varint_u32()
    }
}

impl Wire for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn read(reader: &mut Reader) -> Result<bool> {
        match reader.u8()? {
            flag @ (0 | 1) => Ok(flag == 1),
            other => Err(reader.corrupt(format!("expected 0 or 1, found {other}")).into()),
        }
    }
}

impl Wire for String {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.as_bytes());
    }

    fn read(reader: &mut Reader) -> Result<String> {
        reader.text()
    }
}

impl Wire for Stamp {
    fn put(&self, out: &mut Vec<u8>) {
        put_zigzag(out, self.0);
    }

    fn read(reader: &mut Reader) -> Result<Stamp> {
        Ok(Stamp(reader.zigzag()?))
    }
}

impl Wire for TableId {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.0.as_bytes());
    }

    fn read(reader: &mut Reader) -> Result<TableId> {
        Ok(TableId(Uuid::from_bytes(reader.array()?)))
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn read(reader: &mut Reader) -> Result<Option<T>> {
        bool::read(reader)?.then(|| T::read(reader)).transpose()
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn read(reader: &mut Reader) -> Result<(A, B)> {
        Ok((A::read(reader)?, B::read(reader)?))
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        self.iter().for_each(|item| item.put(out));
    }

    /// Nothing is reserved for the count: a false one fails at the end of the bytes.
    fn read(reader: &mut Reader) -> Result<Vec<T>> {
        (0..reader.varint()?).map(|_| T::read(reader)).collect()
    }
}

impl<T: Wire + Ord> Wire for BTreeSet<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        self.iter().for_each(|item| item.put(out));
    }

    fn read(reader: &mut Reader) -> Result<BTreeSet<T>> {
        let items = Vec::<T>::read(reader)?;
        if !items.is_sorted_by(|left, right| left < right) {
            return Err(reader.corrupt("a set is not in ascending order").into());
        }
        Ok(items.into_iter().collect())
    }
}

impl<K: Wire + Ord, V: Wire> Wire for BTreeMap<K, V> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }

    fn read(reader: &mut Reader) -> Result<BTreeMap<K, V>> {
        let pairs = Vec::<(K, V)>::read(reader)?;
        if !pairs.is_sorted_by(|left, right| left.0 < right.0) {
            return Err(reader.corrupt("a map is not in ascending order").into());
        }
        Ok(pairs.into_iter().collect())
    }
}
