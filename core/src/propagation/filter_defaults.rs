//! The parameters that a new Bloom or cuckoo filter gets if its command omits them.
//!
//! Redis takes them from directives, and replicates the commands as the client sent them. With other
//! values than its primary's, a replica would build other filters. So the values belong to the
//! stream, like its [dialect](super::dialect), and reach the same files and replicas.
//!
//! Source: the directives and module arguments of RedisBloom 2.6 and 8.8.

use std::fmt;
use std::ops::RangeBounds;
use std::str::FromStr;

/// The largest `bf-expansion-factor` and `cf-expansion-factor`.
const EXPANSION_MAX: u16 = 32768;
const CUCKOO_CAPACITY_MAX: u64 = 1 << 30;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FilterDefaults {
    pub bloom_error_rate: f64,
    pub bloom_capacity: u64,
    /// Zero if a filter does not grow, as for `cuckoo_expansion`.
    pub bloom_expansion: u16,
    pub cuckoo_capacity: u64,
    pub cuckoo_bucket_size: u8,
    pub cuckoo_iterations: u16,
    pub cuckoo_expansion: u16,
}

/// The error rate is never NaN.
impl Eq for FilterDefaults {}

impl FilterDefaults {
    /// The values of a Redis without those directives, and of Ringfort's clients.
    pub const STANDARD: FilterDefaults = FilterDefaults {
        bloom_error_rate: 0.01,
        bloom_capacity: 100,
        bloom_expansion: 2,
        cuckoo_capacity: 1024,
        cuckoo_bucket_size: 2,
        cuckoo_iterations: 20,
        cuckoo_expansion: 1,
    };

    /// The RDB field that has the values for the stream after the snapshot, unless they are standard.
    pub const AUX_FIELD: &str = "ringfort-filter-defaults";

    pub fn is_standard(&self) -> bool {
        *self == FilterDefaults::STANDARD
    }

    /// Applies one of Redis's directives, or an argument of its module. Ignores an unknown name, and
    /// a value that Redis would reject.
    pub fn set(&mut self, name: &[u8], value: &[u8]) {
        match &name.to_ascii_lowercase()[..] {
            b"bf-error-rate" | b"error_rate" => {
                assign(&mut self.bloom_error_rate, value, f64::MIN_POSITIVE..1.0)
            }
            b"bf-initial-size" | b"initial_size" => assign(&mut self.bloom_capacity, value, 1..),
            b"bf-expansion-factor" => assign(&mut self.bloom_expansion, value, ..=EXPANSION_MAX),
            b"cf-initial-size" => assign(&mut self.cuckoo_capacity, value, 1..=CUCKOO_CAPACITY_MAX),
            b"cf-bucket-size" => assign(&mut self.cuckoo_bucket_size, value, 1..),
            b"cf-max-iterations" => assign(&mut self.cuckoo_iterations, value, 1..),
            b"cf-expansion-factor" => assign(&mut self.cuckoo_expansion, value, ..=EXPANSION_MAX),
            _ => {}
        }
    }

    /// Parses the displayed form: directives and their values, separated by spaces.
    pub fn parse(text: &[u8]) -> FilterDefaults {
        let words: Vec<&[u8]> = text.trim_ascii().split(|byte| *byte == b' ').collect();
        let mut defaults = FilterDefaults::STANDARD;
        for pair in words.chunks_exact(2) {
            defaults.set(pair[0], pair[1]);
        }
        defaults
    }

    /// Returns the line that sets the values for an AOF's following commands.
    pub fn annotation(&self) -> Vec<u8> {
        format!("#FILTERS:{self}\r\n").into_bytes()
    }

    /// Returns the values in such a line, or `None` for any other annotation.
    pub fn in_annotation(line: &[u8]) -> Option<FilterDefaults> {
        line.strip_prefix(b"#FILTERS:").map(FilterDefaults::parse)
    }
}

impl Default for FilterDefaults {
    fn default() -> FilterDefaults {
        FilterDefaults::STANDARD
    }
}

impl fmt::Display for FilterDefaults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "bf-error-rate {:?}", self.bloom_error_rate)?;
        write!(f, " bf-initial-size {}", self.bloom_capacity)?;
        write!(f, " bf-expansion-factor {}", self.bloom_expansion)?;
        write!(f, " cf-initial-size {}", self.cuckoo_capacity)?;
        write!(f, " cf-bucket-size {}", self.cuckoo_bucket_size)?;
        write!(f, " cf-max-iterations {}", self.cuckoo_iterations)?;
        write!(f, " cf-expansion-factor {}", self.cuckoo_expansion)
    }
}

fn assign<T: FromStr + PartialOrd>(field: &mut T, text: &[u8], valid: impl RangeBounds<T>) {
    let number = str::from_utf8(text).ok().and_then(|text| text.parse::<T>().ok());
    if let Some(number) = number.filter(|number| valid.contains(number)) {
        *field = number;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_annotation_keeps_every_value() {
        let defaults = FilterDefaults {
            bloom_error_rate: 1.0 / 3e9,
            bloom_capacity: 7,
            bloom_expansion: 0,
            cuckoo_capacity: 64,
            cuckoo_bucket_size: 4,
            cuckoo_iterations: 9,
            cuckoo_expansion: 3,
        };
        assert_eq!(FilterDefaults::in_annotation(&defaults.annotation()), Some(defaults));
        assert_eq!(FilterDefaults::in_annotation(b"#TS:1\r\n"), None);
    }

    #[test]
    fn unknown_names_and_invalid_values_are_ignored() {
        let text = b"bf-error-rate nan cf-bucket-size 0 cf-expansion-factor 40000 other 1";
        assert!(FilterDefaults::parse(text).is_standard());
    }
}
