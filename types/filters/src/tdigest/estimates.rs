//! The estimates of a t-digest.
//!
//! They interpolate between the centres of neighbouring centroids. A centroid of weight 1 is an
//! exact observation, which is not spread out. The order of operations gives Redis's rounding.

use super::{Centroid, Digest};

impl Centroid {
    /// Returns the weight on either side of the mean that interpolation must leave out.
    fn exact_half(self) -> f64 {
        if self.weight == 1.0 { 0.5 } else { 0.0 }
    }
}

impl Digest {
    /// Returns the value below which `fraction` of the observations lie.
    pub fn quantile(&self, fraction: f64) -> f64 {
        let (first, last) = match self.centroids[..] {
            [] => return f64::NAN,
            [only] => return only.mean,
            [first, .., last] => (first, last),
        };
        let rank = fraction * self.weight;
        if rank < 1.0 {
            return self.min;
        }
        if first.weight > 1.0 && rank < first.weight / 2.0 {
            return self.min + (rank - 1.0) / (first.weight / 2.0 - 1.0) * (first.mean - self.min);
        }
        if rank > self.weight - 1.0 {
            return self.max;
        }
        let above = self.weight - rank;
        if last.weight > 1.0 && above <= last.weight / 2.0 {
            return self.max - (above - 1.0) / (last.weight / 2.0 - 1.0) * (self.max - last.mean);
        }
        let mut centre = first.weight / 2.0;
        for (left, right) in self.neighbours() {
            let next_centre = centre + (left.weight + right.weight) / 2.0;
            if next_centre > rank {
                let past_left = rank - centre - left.exact_half();
                let before_right = next_centre - rank - right.exact_half();
                if past_left < 0.0 {
                    return left.mean;
                }
                if before_right <= 0.0 {
                    return right.mean;
                }
                let sum = left.mean * before_right + right.mean * past_left;
                return (sum / (before_right + past_left)).min(right.mean).max(left.mean);
            }
            centre = next_centre;
        }
        self.max
    }

    /// Returns the fraction of observations below `value`, plus half of those equal to it.
    pub fn cdf(&self, value: f64) -> f64 {
        let (first, last) = match self.centroids[..] {
            [] => return f64::NAN,
            _ if value < self.min => return 0.0,
            _ if value > self.max => return 1.0,
            [_] => return 0.5,
            [first, .., last] => (first, last),
        };
        if value < first.mean {
            return tail(value - self.min, first.mean - self.min, first.weight) / self.weight;
        }
        if value > last.mean {
            return 1.0 - tail(self.max - value, self.max - last.mean, last.weight) / self.weight;
        }
        let mut below = 0.0;
        for (index, (left, right)) in self.neighbours().enumerate() {
            if left.mean == value {
                let equal = self.centroids[index..].iter().take_while(|it| it.mean == value);
                return (below + equal.map(|it| it.weight).sum::<f64>() / 2.0) / self.weight;
            }
            if value < right.mean {
                let start = below + left.weight / 2.0 + left.exact_half();
                let spread =
                    (left.weight + right.weight) / 2.0 - left.exact_half() - right.exact_half();
                if spread == 0.0 {
                    return start / self.weight;
                }
                let share = spread * (value - left.mean) / (right.mean - left.mean);
                return (start + share) / self.weight;
            }
            below += left.weight;
        }
        1.0 - 0.5 / self.weight
    }

    /// Returns the mean of the observations between the quantiles `low` and `high`.
    pub fn trimmed_mean(&self, low: f64, high: f64) -> f64 {
        if let [only] = self.centroids[..] {
            return only.mean;
        }
        let (start, end) = ((self.weight * low).floor(), (self.weight * high).ceil());
        let (mut below, mut sum, mut count) = (0.0, 0.0, 0.0);
        for Centroid { mean, weight } in self.centroids.iter() {
            let after_start = weight - (start - below).max(0.0).min(*weight);
            let included = (end - below).max(0.0).min(after_start);
            sum += mean * included;
            count += included;
            below += weight;
            if below >= end {
                break;
            }
        }
        sum / count
    }

    fn neighbours(&self) -> impl Iterator<Item = (Centroid, Centroid)> {
        self.centroids.windows(2).map(|pair| (pair[0], pair[1]))
    }
}

/// Returns the weight within `distance` of an extreme observation, given the outermost centroid's
/// `weight` and its distance `width` from that observation.
fn tail(distance: f64, width: f64, weight: f64) -> f64 {
    if distance == 0.0 { 0.5 } else { 1.0 + distance / width * (weight / 2.0 - 1.0) }
}
