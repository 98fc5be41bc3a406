//! The 8-bit code of a vector, and the highest score that a vector with this code can have.
//!
//! ```text
//! code   scale f32 | error f32 | length f32 | one i8 per dimension        little-endian
//! ```
//!
//! The error is the distance between the vector and its scaled integers. One code serves all similarities.
//!
//! **Invariant:** a bound is never below what [`Similarity::score`] computes, including its rounding.

use std::ops::Range;

use super::Similarity;

const HEADER_BYTES: usize = 12;

/// Outside these lengths, a score may underflow or overflow, so the error counts as infinite.
const ORDINARY_LENGTHS: Range<f64> = 1e-12..1e12;

/// The number of products that are summed in parallel.
const LANES: usize = 32;

/// A vector as multiples of one step.
struct Quantized {
    steps: Vec<i16>,
    scale: f64,
    error: f64,
    length: f64,
}

/// Bounds the scores of codes against one query.
pub(crate) struct CodeScorer {
    similarity: Similarity,
    query: Quantized,
    /// More than the relative rounding error of a score's sums and of a code's header together.
    rounding: f64,
}

/// The code of a vector of floats.
pub(super) fn code_of(vector: &[u8]) -> Vec<u8> {
    let Quantized { steps, scale, error, length } = Quantized::new(vector, i8::MAX.into());
    let header = [scale, error, length].into_iter().flat_map(|number| (number as f32).to_le_bytes());
    header.chain(steps.into_iter().map(|step| step as u8)).collect()
}

impl Quantized {
    fn new(vector: &[u8], steps_max: i16) -> Quantized {
        let components = vector.as_chunks::<4>().0.iter().map(|bytes| f32::from_be_bytes(*bytes));
        let largest = components.clone().map(f32::abs).fold(0.0, f32::max);
        let scale = f64::from(largest / f32::from(steps_max));

        let mut steps = Vec::with_capacity(components.len());
        let mut squares = 0.0_f64;
        let mut squared_errors = 0.0_f64;
        for component in components.map(f64::from) {
            let step = ((component / scale + 0.5_f64.copysign(component)) as i16).clamp(-steps_max, steps_max);
            let error = component - scale * f64::from(step);
            squares += component * component;
            squared_errors += error * error;
            steps.push(step);
        }

        let length = squares.sqrt();
        if length == 0.0 || ORDINARY_LENGTHS.contains(&length) {
            Quantized { steps, scale, error: squared_errors.sqrt(), length }
        } else {
            Quantized { steps, scale: 0.0, error: f64::INFINITY, length: 1.0 }
        }
    }
}

impl CodeScorer {
    pub(crate) fn new(similarity: Similarity, query: &[u8]) -> CodeScorer {
        let dimension = (query.len() / 4).max(1);
        // The sum of all products must fit an i32.
        let steps_max = i16::try_from(i32::MAX as usize / 128 / dimension).unwrap_or(i16::MAX);
        let rounding = (dimension / 8 + 32) as f64 * f64::from(f32::EPSILON);
        CodeScorer { similarity, query: Quantized::new(query, steps_max), rounding }
    }

    /// The size of the codes that it takes.
    pub(crate) fn code_bytes(&self) -> usize {
        HEADER_BYTES + self.query.steps.len()
    }

    /// An upper bound of the scores of all vectors with this code. It is never NaN.
    pub(crate) fn bound(&self, code: &[u8]) -> f32 {
        let (header, steps) = code.split_at(HEADER_BYTES);
        let [scale, error, length] =
            [0, 1, 2].map(|at: usize| f64::from(f32::from_le_bytes(header.as_chunks::<4>().0[at])));
        let query = &self.query;

        // Each error adds at most its product with the length of the other vector.
        let estimate = f64::from(sum_of_products(&query.steps, steps)) * scale * query.scale;
        let dot = estimate + query.length * error + query.error * (length + error);

        let lengths = query.length * length;
        let squares = query.length * query.length + length * length;
        let bound = match self.similarity {
            Similarity::Cosine if lengths == 0.0 => f64::NEG_INFINITY,
            Similarity::Cosine => dot / lengths + 2.0 * self.rounding,
            Similarity::DotProduct => dot + self.rounding * lengths,
            Similarity::Euclidean => 2.0 * dot - squares + 2.0 * self.rounding * squares,
        };
        if bound.is_nan() { f32::INFINITY } else { bound as f32 }
    }
}

/// Chunks of a fixed size let the compiler multiply and add eight pairs per instruction on baseline x86-64.
fn sum_of_products(query: &[i16], code: &[u8]) -> i32 {
    let product = |(left, right): (&i16, &u8)| i32::from(*left) * i32::from(*right as i8);
    let (query, query_rest) = query.as_chunks::<LANES>();
    let (code, code_rest) = code.as_chunks::<LANES>();

    let mut sum: i32 = query_rest.iter().zip(code_rest).map(product).sum();
    for (query, code) in query.iter().zip(code) {
        sum += query.iter().zip(code).map(product).sum::<i32>();
    }
    sum
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Similarity::{Cosine, DotProduct, Euclidean};
    use super::{CodeScorer, code_of};

    fn bytes(vector: impl IntoIterator<Item = f32>) -> Vec<u8> {
        vector.into_iter().flat_map(f32::to_be_bytes).collect()
    }

    /// Checks the bounds, and returns the most by which one exceeds its score.
    fn excess(query: &[u8], vector: &[u8]) -> f32 {
        let excesses = [Cosine, DotProduct, Euclidean].into_iter().filter_map(|similarity| {
            let bound = CodeScorer::new(similarity, query).bound(&code_of(vector));
            let score = similarity.score(query, vector)?;
            assert!(bound >= score, "{similarity:?}: the bound {bound} is below the score {score}");
            Some(bound - score)
        });
        excesses.fold(0.0, f32::max)
    }

    /// Zero, subnormal, ordinary or huge. Those made of -1, 0 and 1 have codes without an error to hide rounding in.
    fn vector(dimension: usize) -> impl Strategy<Value = Vec<u8>> {
        let components = prop_oneof![
            prop::collection::vec(-1.0_f32..1.0, dimension),
            prop::collection::vec((-1_i8..=1).prop_map(f32::from), dimension),
            prop::collection::vec(any::<u32>().prop_map(f32::from_bits), dimension),
        ];
        (components, prop_oneof![-50.0_f32..39.0, -13.0_f32..13.0])
            .prop_map(|(components, power)| bytes(components.into_iter().map(|it| it * 10_f32.powf(power))))
    }

    proptest! {
        #[test]
        fn no_score_exceeds_its_bound((query, other) in (1..100_usize).prop_flat_map(|n| (vector(n), vector(n)))) {
            excess(&query, &other);
            excess(&query, &query);
        }
    }

    #[test]
    fn bounds_of_unit_vectors_are_tight_and_do_not_overflow() {
        for dimension in [3_u16, 768, 16_000] {
            let size = f32::from(dimension).sqrt().recip();
            let flat = bytes((0..dimension).map(|_| size));
            let wave = bytes((0..dimension).map(|at| f32::from(at).sin() * size));
            for (query, vector) in [(&flat, &flat), (&flat, &wave), (&wave, &flat), (&wave, &wave)] {
                assert!(excess(query, vector) < 0.01, "{dimension} dimensions");
            }
        }
    }

    #[test]
    fn a_code_keeps_its_bytes() {
        let code = code_of(&bytes([-254.0, 0.5, 6.0]));
        assert_eq!(code, [0, 0, 0, 0x40, 0, 0, 0, 0x3f, 0x44, 0x12, 0x7e, 0x43, 0x81, 0, 3]);
    }
}
