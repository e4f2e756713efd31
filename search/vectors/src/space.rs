//! Vector spaces and their distances, which are defined as in Redis.
//!
//! Vectors are shared with their documents, so they are never normalized. The cosine distance
//! multiplies by stored inverse norms instead.

use crate::ElementType;
use crate::kernels::{self, Kernel, Sums};

const PROBE_ALIGNMENT: usize = 64;

/// The definition of the distance between two vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    // Saved graphs contain these numbers.
    /// The squared Euclidean distance.
    L2 = 0,
    /// One minus the dot product.
    InnerProduct = 1,
    /// One minus the cosine of the angle. It is NaN if a vector is zero.
    Cosine = 2,
}

/// The shape of an index's vectors, and their metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    pub element: ElementType,
    pub dimension: usize,
    pub metric: Metric,
}

impl Space {
    pub fn vector_bytes(self) -> usize {
        self.dimension * self.element.bytes()
    }

    /// Prepares a query vector.
    ///
    /// # Panics
    /// If `bytes` does not have [`Space::vector_bytes`] bytes.
    pub fn probe(self, bytes: &[u8]) -> Probe {
        assert_eq!(bytes.len(), self.vector_bytes(), "the query has the space's dimension");
        let mut buffer = Vec::<u8>::with_capacity(bytes.len() + PROBE_ALIGNMENT);
        let start = buffer.as_ptr().addr().wrapping_neg() % PROBE_ALIGNMENT;
        buffer.resize(start, 0);
        buffer.extend_from_slice(bytes);
        Probe { buffer, start, inverse_norm: Measure::new(self).operand(bytes).inverse_norm }
    }
}

/// A query vector, aligned to a cache line.
#[derive(Clone, Debug)]
pub struct Probe {
    buffer: Vec<u8>,
    start: usize,
    inverse_norm: f32,
}

impl Probe {
    pub(crate) fn operand(&self) -> Operand<'_> {
        Operand { bytes: &self.buffer[self.start..], inverse_norm: self.inverse_norm }
    }
}

/// One side of a distance computation.
#[derive(Clone, Copy)]
pub struct Operand<'a> {
    pub bytes: &'a [u8],
    /// Used only for the cosine distance.
    pub inverse_norm: f32,
}

/// A space with the kernel that computes its distances on this CPU.
#[derive(Clone, Copy)]
pub struct Measure {
    pub space: Space,
    kernel: Kernel,
}

/// Returns 0 for a cosine distance within the rounding error of that, as clients expect for a
/// vector's distance from itself.
#[inline]
fn without_noise(distance: f64, epsilon: f64) -> f64 {
    if distance <= 2.0 * epsilon { 0.0 } else { distance }
}

impl Measure {
    pub fn new(space: Space) -> Measure {
        let kernel = match space.metric {
            Metric::L2 => kernels::fastest::<true>(space.element),
            Metric::InnerProduct | Metric::Cosine => kernels::fastest::<false>(space.element),
        };
        Measure { space, kernel }
    }

    pub fn operand<'a>(&self, bytes: &'a [u8]) -> Operand<'a> {
        let is_cosine = self.space.metric == Metric::Cosine;
        let norm = if is_cosine { self.norm(bytes) } else { 1.0 };
        Operand { bytes, inverse_norm: norm.recip() as f32 }
    }

    fn norm(&self, bytes: &[u8]) -> f64 {
        self.sums(bytes, &[bytes])[0].sqrt()
    }

    #[inline]
    pub fn distance(&self, a: Operand, b: Operand) -> Distance {
        self.distance_from_sum(a, b, self.sums(a.bytes, &[b.bytes])[0])
    }

    /// Runs the kernel on up to [`kernels::ROWS_MAX`] rows.
    #[inline]
    pub fn sums(&self, query: &[u8], rows: &[&[u8]]) -> Sums {
        (self.kernel)(query, rows)
    }

    #[inline]
    pub fn distance_from_sum(&self, a: Operand, b: Operand, sum: f64) -> Distance {
        Distance::new(match (self.space.metric, self.space.element) {
            (Metric::L2, _) => sum,
            (Metric::InnerProduct, ElementType::Float64) => 1.0 - sum,
            (Metric::InnerProduct, _) => (1.0 - sum as f32).into(),
            // The stored norms are too imprecise for this type.
            (Metric::Cosine, ElementType::Float64) => {
                without_noise(1.0 - sum / (self.norm(a.bytes) * self.norm(b.bytes)), f64::EPSILON)
            }
            (Metric::Cosine, _) => {
                let scale = f64::from(a.inverse_norm) * f64::from(b.inverse_norm);
                without_noise((1.0 - (sum * scale) as f32).into(), f32::EPSILON.into())
            }
        })
    }
}

/// An `f64` as an integer of the same order. All NaNs are equal, and greater than any number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Distance(i64);

impl Distance {
    pub const NAN: Distance = Distance(0x7ff8 << 48);

    #[inline]
    pub fn new(value: f64) -> Distance {
        // Adding zero turns -0 into +0.
        let bits = (value + 0.0).to_bits() as i64;
        if value.is_nan() { Distance::NAN } else { Distance(flip_if_negative(bits)) }
    }

    pub fn value(self) -> f64 {
        f64::from_bits(flip_if_negative(self.0) as u64)
    }
}

#[inline]
fn flip_if_negative(bits: i64) -> i64 {
    if bits < 0 { bits ^ i64::MAX } else { bits }
}
