//! Adds observations to a copy of a t-digest, so that a failed write changes nothing.

use std::f64::consts::TAU;

use super::{Centroid, Digest, WEIGHT_LIMIT, shared};

/// The digest has too many observations, or centroids that cannot be merged.
pub struct Overflow;

pub struct Builder {
    /// Its centroids are out of date.
    digest: Digest,
    /// The first `merged` are sorted and merged.
    centroids: Vec<Centroid>,
    merged: usize,
}

impl Builder {
    /// Starts from `digest`, with room for `more` observations.
    pub fn new(digest: &Digest, more: usize) -> Builder {
        let merged = digest.centroids.len();
        let mut centroids = Vec::with_capacity((merged + more).min(digest.capacity()));
        centroids.extend_from_slice(&digest.centroids);
        Builder { digest: digest.clone(), centroids, merged }
    }

    pub fn add(&mut self, centroid: Centroid) -> Result<(), Overflow> {
        if self.centroids.len() + 1 >= self.digest.capacity() {
            self.merge();
        }
        let digest = &mut self.digest;
        digest.weight += centroid.weight;
        if self.centroids.len() >= digest.capacity() || digest.weight >= WEIGHT_LIMIT {
            return Err(Overflow);
        }
        if centroid.mean < digest.min {
            digest.min = centroid.mean;
        }
        if centroid.mean > digest.max {
            digest.max = centroid.mean;
        }
        self.centroids.push(centroid);
        Ok(())
    }

    pub fn add_digest(&mut self, source: &Digest) -> Result<(), Overflow> {
        self.merge();
        source.centroids.iter().try_for_each(|centroid| self.add(*centroid))
    }

    pub fn finish(mut self) -> Digest {
        self.merge();
        Digest { centroids: shared(&self.centroids), ..self.digest }
    }

    /// Joins neighbours from left to right, while their weight stays below a bound that is
    /// proportional to `q * (1 - q)` at the quantiles `q` of both their edges.
    fn merge(&mut self) {
        if self.merged == self.centroids.len() {
            return;
        }
        self.centroids.sort_by(|a, b| a.mean.total_cmp(&b.mean));
        let total = self.digest.weight;
        if total > 1.0 {
            let scale = self.digest.compression as f64 / (TAU * total * total.ln());
            let bound = |weight: f64| weight / total * (1.0 - weight / total);
            let mut before = 0.0;
            self.centroids.dedup_by(|next, current| {
                let weight = current.weight + next.weight;
                let fits =
                    weight * scale <= bound(before) && weight * scale <= bound(before + weight);
                if fits {
                    current.mean += (next.mean - current.mean) * next.weight / weight;
                    current.weight = weight;
                } else {
                    before += current.weight;
                }
                fits
            });
            self.digest.merges = self.digest.merges.wrapping_add(1);
        }
        self.merged = self.centroids.len();
    }
}
