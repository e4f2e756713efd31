//! The median and range of repeated measurements. There are too few rounds for a meaningful
//! standard deviation, so reports show the full range.

use std::fmt;

/// The median, minimum and maximum of one measured quantity over all benchmark rounds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Spread {
    pub median: f64,
    pub min: f64,
    pub max: f64,
}

impl Spread {
    /// Computes the median, minimum and maximum of `values`. Returns `None` if `values` is empty or
    /// contains NaN.
    pub fn of(values: &[f64]) -> Option<Spread> {
        if values.is_empty() || values.iter().any(|value| value.is_nan()) {
            return None;
        }
        let mut sorted = values.to_vec();
        sorted.sort_by(f64::total_cmp);
        let middle = sorted.len() / 2;
        let median = if sorted.len() % 2 == 1 {
            sorted[middle]
        } else {
            (sorted[middle - 1] + sorted[middle]) / 2.0
        };
        Some(Spread { median, min: sorted[0], max: sorted[sorted.len() - 1] })
    }

    /// Computes the median, minimum and maximum of the values in `(round, value)` pairs.
    pub fn of_rounds(values: &[(usize, f64)]) -> Option<Spread> {
        Spread::of(&values.iter().map(|(_, value)| *value).collect::<Vec<_>>())
    }

    /// Divides `a` by `b` round by round, which cancels noise that affected both, and returns the
    /// median and range of the ratios. Both hold `(round, value)` pairs. Skips rounds that either
    /// side lacks, or in which `b` is zero.
    pub fn of_ratios(a: &[(usize, f64)], b: &[(usize, f64)]) -> Option<Spread> {
        let ratios = a.iter().filter_map(|(round, value)| {
            let (_, divisor) = b.iter().find(|(other, _)| other == round)?;
            (*divisor != 0.0).then(|| value / divisor)
        });
        Spread::of(&ratios.collect::<Vec<_>>())
    }
}

/// Formats as `median (min–max)` with the requested precision, or as the median alone if minimum
/// and maximum are equal.
impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Spread { median, min, max }, digits) = (self, f.precision().unwrap_or(2));
        if min == max {
            return write!(f, "{median:.digits$}");
        }
        write!(f, "{median:.digits$} ({min:.digits$}–{max:.digits$})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_of_odd_and_even_counts() {
        let odd = Spread::of(&[3.0, 1.0, 2.0]).unwrap();
        assert_eq!((odd.median, odd.min, odd.max), (2.0, 1.0, 3.0));
        let even = Spread::of(&[4.0, 1.0, 2.0, 3.0]).unwrap();
        assert_eq!(even.median, 2.5);
    }

    #[test]

    fn empty_or_nan_input_has_no_spread() {
        assert_eq!(Spread::of(&[]), None);
        assert_eq!(Spread::of(&[1.0, f64::NAN]), None);
    }

    #[test]
    fn ratios_skip_unpaired_rounds_and_zero_divisors() {
        let a = [(0, 2.0), (1, 9.0), (2, 3.0), (3, 7.0)];
        let ratio = Spread::of_ratios(&a, &[(2, 2.0), (1, 0.0), (0, 1.0), (4, 1.0)]).unwrap();
        assert_eq!((ratio.median, ratio.min, ratio.max), (1.75, 1.5, 2.0));
    }

    #[test]
    fn display_uses_the_requested_precision() {
        assert_eq!(format!("{:.1}", Spread::of(&[1.0, 2.0, 3.0]).unwrap()), "2.0 (1.0–3.0)");
        assert_eq!(format!("{:.0}", Spread::of(&[2.0]).unwrap()), "2");
    }
}
