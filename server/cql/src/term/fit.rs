//! How well a value suits a type. Overloads are chosen by it.

use trefoil_model::Type;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    No,
    /// The value can be assigned, but another type suits it better.
    Weak,
    Exact,
}

impl Fit {
    pub(super) fn weak_if(is_assignable: bool) -> Fit {
        if is_assignable { Fit::Weak } else { Fit::No }
    }

    /// A value of one type weakly fits another if Cassandra can read its bytes as that. Being frozen does not count.
    pub(super) fn of_type(value: &Type, receiver: &Type) -> Fit {
        let of_parts = || value.parts().into_iter().zip(receiver.parts()).map(|(a, b)| Fit::of_type(a, b)).min();
        match (value, receiver) {
            _ if value == receiver => Fit::Exact,
            (_, Type::Blob)
            | (Type::Ascii, Type::Text)
            | (Type::TimeUuid, Type::Uuid)
            | (Type::Int, Type::Date)
            | (Type::BigInt, Type::Time | Type::Timestamp)
            | (Type::Timestamp, Type::BigInt)
            | (Type::Int | Type::BigInt | Type::Timestamp, Type::VarInt) => Fit::Weak,
            (Type::User { definition: a, .. }, Type::User { definition: b, .. }) if a == b => Fit::Exact,
            (Type::List { .. }, Type::List { .. })
            | (Type::Set { .. }, Type::Set { .. })
            | (Type::Map { .. }, Type::Map { .. }) => of_parts().unwrap_or(Fit::No),
            (Type::Tuple(a), Type::Tuple(b)) if a.len() <= b.len() => of_parts().unwrap_or(Fit::No).min(Fit::Weak),
            _ => Fit::No,
        }
    }
}
