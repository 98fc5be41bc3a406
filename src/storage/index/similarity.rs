//! Scores a vector of floats by how near it is to another.
//!
//! Every node adds in the same order, without fused operations, so that a score has the same bits on all processors.

use trefoil_model::Type;
use wide::f32x8;

/// The size of the floats that are handled at once.
const CHUNK_BYTES: usize = 32;

/// How vectors are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Similarity {
    /// The cosine of their angle.
    Cosine,
    /// Their dot product.
    DotProduct,
    /// Their squared distance, negated.
    Euclidean,
}

impl Similarity {
    /// The function of an index's option `similarity_function`, in lower case.
    pub fn named(name: &str) -> Option<Similarity> {
        match name {
            "cosine" => Some(Similarity::Cosine),
            "dot_product" => Some(Similarity::DotProduct),
            "euclidean" => Some(Similarity::Euclidean),
            _ => None,
        }
    }

    /// Whether values of this type can be scored.
    pub fn applies_to(ty: &Type) -> bool {
        matches!(ty, Type::Vector { element, .. } if **element == Type::Float)
    }

    /// Nearer vectors score higher. `None` if the score is not finite, as for the cosine of a vector of zeros.
    pub fn score(self, left: &[u8], right: &[u8]) -> Option<f32> {
        if left.is_empty() || left.len() != right.len() {
            return None;
        }

        let score = match self {
            Similarity::Cosine => {
                let [dot, left, right] = sums(left, right, |a, b| [a * b, a * a, b * b]).map(f64::from);
                let lengths = Some((left * right).sqrt()).filter(|lengths| lengths.is_finite())?;
                (dot / lengths) as f32
            }
            Similarity::DotProduct => sums(left, right, |a, b| [a * b])[0],
            Similarity::Euclidean => -sums(left, right, |a, b| [(a - b) * (a - b)])[0],
        };
        score.is_finite().then_some(score)
    }
}

/// The sum of each term over all dimensions. The terms of two zeros must be zero.
fn sums<const N: usize>(left: &[u8], right: &[u8], terms: impl Fn(f32x8, f32x8) -> [f32x8; N]) -> [f32; N] {
    let mut totals = [f32x8::splat(0.0); N];
    let mut add = |left: &[u8; CHUNK_BYTES], right: &[u8; CHUNK_BYTES]| {
        for (total, term) in totals.iter_mut().zip(terms(load(left), load(right))) {
            *total += term;
        }
    };

    let ((left, left_rest), (right, right_rest)) = (left.as_chunks::<CHUNK_BYTES>(), right.as_chunks::<CHUNK_BYTES>());
    for (left, right) in left.iter().zip(right) {
        add(left, right);
    }
    add(&padded(left_rest), &padded(right_rest));

    // The order of `reduce_add` depends on the processor.
    totals.map(|total| total.to_array().into_iter().sum::<f32>())
}

#[inline]
fn load(chunk: &[u8; CHUNK_BYTES]) -> f32x8 {
    let (floats, _) = chunk.as_chunks::<4>();
    f32x8::from_array(std::array::from_fn(|lane| f32::from_be_bytes(floats[lane])))
}

fn padded(rest: &[u8]) -> [u8; CHUNK_BYTES] {
    let mut chunk = [0; CHUNK_BYTES];
    chunk[..rest.len()].copy_from_slice(rest);
    chunk
}

#[cfg(test)]
mod tests {
    use super::Similarity::{Cosine, DotProduct, Euclidean};

    fn bytes(vector: &[f32]) -> Vec<u8> {
        vector.iter().flat_map(|value| value.to_be_bytes()).collect()
    }

    /// Sums of small integers are exact in any order.
    #[test]
    fn every_dimension_counts_once() {
        let dot = |a: &[f32], b: &[f32]| a.iter().zip(b).map(|(a, b)| a * b).sum::<f32>();
        for dimension in 1..=40u8 {
            let a: Vec<f32> = (1..=dimension).map(f32::from).collect();
            let b: Vec<f32> = a.iter().map(|value| value % 7.0 - 3.0).collect();
            let (ab, aa, bb) = (dot(&a, &b), dot(&a, &a), dot(&b, &b));
            let cosine = (f64::from(ab) / (f64::from(aa) * f64::from(bb)).sqrt()) as f32;
            let scores = [Cosine, DotProduct, Euclidean].map(|it| it.score(&bytes(&a), &bytes(&b)));
            assert_eq!(scores, [cosine, ab, 2.0 * ab - aa - bb].map(Some), "{dimension} dimensions");
        }
    }

    #[test]
    fn a_vector_without_a_finite_score_has_none() {
        let (query, zero) = (bytes(&[1.0, 2.0]), bytes(&[0.0, -0.0]));
        for other in [bytes(&[f32::NAN, 1.0]), bytes(&[1.0, f32::INFINITY]), bytes(&[1.0]), Vec::new()] {
            assert_eq!([Cosine, DotProduct, Euclidean].map(|it| it.score(&query, &other)), [None; 3], "{other:?}");
        }
        assert_eq!([Cosine, DotProduct, Euclidean].map(|it| it.score(&query, &zero)), [None, Some(0.0), Some(-5.0)]);
    }
}
