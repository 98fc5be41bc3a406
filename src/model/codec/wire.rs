//! An encoding of plain structs, for small records that are not on a hot path.
//!
//! Fields follow each other in the order given to `wire_struct!`. Numbers are varints, times are zigzag varints, and a
//! collection or text is preceded by its length. Sets and maps ascend, so equal values have equal bytes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use uuid::Uuid;

use super::EncodedRow;
use super::varint::{Reader, put_bytes, put_varint, put_zigzag};
use crate::cold::CollectMap;
use crate::{Bound, ClusteringKey, KeyspaceId, NodeId, PartitionKey, Result, Row, Stamp, TableId, Token, Vnode};

/// The most items in a list, set or map.
pub const LIST_ITEMS_MAX: usize = 1 << 19;

/// A value with an encoding of at least one byte.
pub trait Wire: Sized {
    /// Appends the encoding.
    fn put(&self, out: &mut Vec<u8>);

    /// Reads an encoding.
    fn read(reader: &mut Reader) -> Result<Self>;

    /// Returns the encoding in a new buffer.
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
#[macro_export]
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
#[macro_export]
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

/// Implements `Wire` with one expression for each direction.
#[macro_export]
macro_rules! wire_as {
    ($name:ty, |$value:ident, $out:ident| $put:expr, |$reader:ident| $read:expr) => {
        impl $crate::codec::wire::Wire for $name {
            fn put(&self, $out: &mut Vec<u8>) {
                let $value = self;
                $put;
            }

            fn read($reader: &mut $crate::codec::varint::Reader) -> $crate::Result<Self> {
                $read
            }
        }
    };
}

wire_struct!(KeyspaceId { 0 });
wire_struct!(NodeId { 0 });
wire_struct!(Stamp { 0 });
wire_struct!(TableId { 0 });
wire_struct!(Token { 0 });
wire_struct!(Vnode { 0 });
wire_as!(u8, |byte, out| out.push(*byte), |reader| reader.u8());
wire_as!(u32, |number, out| put_varint(out, u64::from(*number)), |reader| reader.varint_u32());
wire_as!(u64, |number, out| put_varint(out, *number), |reader| reader.varint());
wire_as!(i64, |number, out| put_zigzag(out, *number), |reader| reader.zigzag());
wire_as!([u8; 16], |bytes, out| out.extend_from_slice(bytes), |reader| reader.array());
wire_as!(Uuid, |id, out| id.as_bytes().put(out), |reader| reader.array().map(Uuid::from_bytes));
wire_as!(Bytes, |bytes, out| put_bytes(out, bytes), |reader| reader.bytes());
wire_as!(String, |text, out| put_bytes(out, text.as_bytes()), |reader| reader.text());
wire_as!(PartitionKey, |key, out| key.bytes().put(out), |reader| reader.bytes().map(PartitionKey::from_bytes));
wire_as!(ClusteringKey, |key, out| key.bytes().put(out), |reader| ClusteringKey::from_bytes(reader.bytes()?));
wire_as!(Bound, |bound, out| bound.bytes().put(out), |reader| Bound::from_bytes(reader.bytes()?));
wire_as!(Row, |row, out| EncodedRow::encode(row).bytes().put(out), |reader| EncodedRow::checked(reader.bytes()?)?
    .decode());
wire_as!(bool, |flag, out| out.push(u8::from(*flag)), |reader| match reader.u8()? {
    flag @ (0 | 1) => Ok(flag == 1),
    other => Err(reader.corrupt(format!("expected 0 or 1, found {other}")).into()),
});

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn read(reader: &mut Reader) -> Result<Option<T>> {
        bool::read(reader)?.then(|| T::read(reader)).transpose()
    }
}

impl<T: Wire, E: Wire> Wire for Result<T, E> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_ok().put(out);
        match self {
            Ok(value) => value.put(out),
            Err(reason) => reason.put(out),
        }
    }

    fn read(reader: &mut Reader) -> Result<Self> {
        Ok(if bool::read(reader)? { Ok(T::read(reader)?) } else { Err(E::read(reader)?) })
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
        for item in self {
            item.put(out);
        }
    }

    fn read(reader: &mut Reader) -> Result<Vec<T>> {
        match reader.count(1)? {
            count if count > LIST_ITEMS_MAX => Err(too_long(reader)),
            count => (0..count).map(|_| T::read(reader)).collect(),
        }
    }
}

/// The error for a list of more than [`LIST_ITEMS_MAX`] items.
pub fn too_long(reader: &Reader) -> crate::Error {
    reader.corrupt(format!("a list has more than {LIST_ITEMS_MAX} entries")).into()
}

impl<T: Wire + Ord> Wire for BTreeSet<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        for item in self {
            item.put(out);
        }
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
        Ok(pairs.into_iter().collect_map())
    }
}
