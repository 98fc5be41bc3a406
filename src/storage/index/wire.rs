//! The encoding of predicates and candidates in messages between nodes. `docs/formats.md` describes it.

use bytes::Bytes;
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{ColumnId, Result, wire_enum, wire_struct};

use super::{Analyzer, Candidate, Like, Limit, Near, Predicate, Similarity, Test};

wire_struct!(Candidate { partition, row });
wire_struct!(Limit { value, inclusive });
wire_enum!(Like { 1 => Prefix {}, 2 => Suffix {}, 3 => Substring {}, 4 => Whole {} });
wire_enum!(Similarity { 1 => Cosine {}, 2 => DotProduct {}, 3 => Euclidean {} });

impl Wire for Predicate {
    fn put(&self, out: &mut Vec<u8>) {
        self.column.0.put(out);
        self.test.put(out);
        let Analyzer { ignores_case, normalizes, folds_to_ascii, delimiter } = self.analyzer;
        out.extend([ignores_case, normalizes, folds_to_ascii].map(u8::from));
        delimiter.map(u32::from).put(out);
    }

    fn read(reader: &mut Reader) -> Result<Predicate> {
        let column = ColumnId(u32::read(reader)?);
        let test = Test::read(reader)?;
        let ignores_case = bool::read(reader)?;
        let normalizes = bool::read(reader)?;
        let folds_to_ascii = bool::read(reader)?;
        let delimiter = match Option::<u32>::read(reader)?.map(char::from_u32) {
            Some(None) => return Err(reader.corrupt("the delimiter is no character").into()),
            delimiter => delimiter.flatten(),
        };
        Ok(Predicate { column, test, analyzer: Analyzer { ignores_case, normalizes, folds_to_ascii, delimiter } })
    }
}

impl Wire for Near {
    fn put(&self, out: &mut Vec<u8>) {
        self.similarity.put(out);
        self.vector.put(out);
        self.threshold_bits.put(out);
    }

    fn read(reader: &mut Reader) -> Result<Near> {
        let similarity = Similarity::read(reader)?;
        Ok(Near { similarity, vector: reader.bytes()?, threshold_bits: u32::read(reader)?, count: None })
    }
}

impl Wire for Test {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Test::OneOf(values) => (1u8, values.clone()).put(out),
            Test::Range { lower, upper } => (2u8, (lower.clone(), upper.clone())).put(out),
            Test::Contains(element) => (3u8, element.clone()).put(out),
            Test::ContainsKey(key) => (4u8, key.clone()).put(out),
            Test::Entry(key, value) => (5u8, (key.clone(), value.clone())).put(out),
            Test::Like(like, pattern) => (6u8, (*like, pattern.clone())).put(out),
            Test::Near(near) => (7u8, near.clone()).put(out),
        }
    }

    fn read(reader: &mut Reader) -> Result<Test> {
        Ok(match reader.u8()? {
            1 => Test::OneOf(Vec::<Bytes>::read(reader)?),
            2 => Test::Range { lower: Wire::read(reader)?, upper: Wire::read(reader)? },
            3 => Test::Contains(reader.bytes()?),
            4 => Test::ContainsKey(reader.bytes()?),
            5 => Test::Entry(reader.bytes()?, reader.bytes()?),
            6 => Test::Like(Like::read(reader)?, reader.bytes()?),
            7 => Test::Near(Near::read(reader)?),
            other => return Err(reader.corrupt(format!("unknown test {other}")).into()),
        })
    }
}
