//! The options of a series, and the directives that give their defaults.

use ringfort_core::keyspace::keys::Keys;

use crate::aggregator::Aggregator;
use crate::buckets::Buckets;

/// How a new sample is merged with an existing one at the same time. The numbers are those of RDB files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DuplicatePolicy {
    Block = 1,
    Last,
    First,
    Min,
    Max,
    Sum,
}

const POLICIES: [(&str, DuplicatePolicy); 6] = [
    ("block", DuplicatePolicy::Block),
    ("last", DuplicatePolicy::Last),
    ("first", DuplicatePolicy::First),
    ("min", DuplicatePolicy::Min),
    ("max", DuplicatePolicy::Max),
    ("sum", DuplicatePolicy::Sum),
];

impl DuplicatePolicy {
    pub fn named(word: &[u8]) -> Option<DuplicatePolicy> {
        let found = POLICIES.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
        found.map(|(_, policy)| *policy)
    }

    pub(crate) fn numbered(number: u64) -> Option<DuplicatePolicy> {
        POLICIES.iter().map(|(_, policy)| *policy).find(|it| *it as u64 == number)
    }

    pub(crate) fn name(self) -> &'static str {
        POLICIES[self as usize - 1].0
    }

    /// Returns the value to keep, or `None` if the policy refuses the `new` one.
    pub(crate) fn merge(self, old: f64, new: f64) -> Option<f64> {
        use DuplicatePolicy::*;
        match self {
            Block => None,
            Min | Max | Sum if old.is_nan() != new.is_nan() => None,
            _ if new.is_nan() => Some(old),
            First if !old.is_nan() => Some(old),
            Min if old < new => Some(old),
            Max if old > new => Some(old),
            Sum => Some(old + new),
            First | Last | Min | Max => Some(new),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Options {
    /// How much older than the newest sample the others may be. 0 keeps all.
    pub retention_ms: u64,
    /// A series from an older Redis may have none, and then follows the directive.
    pub duplicate_policy: Option<DuplicatePolicy>,
    /// Under the policy LAST, a sample within both distances of the newest is dropped.
    pub ignored_ms: u64,
    pub ignored_difference: f64,
    /// These two only concern a Redis that loads the series.
    pub chunk_bytes: u32,
    pub is_compressed: bool,
}

impl Options {
    pub const STANDARD: Options = Options {
        retention_ms: 0,
        duplicate_policy: Some(DuplicatePolicy::Block),
        ignored_ms: 0,
        ignored_difference: 0.0,
        chunk_bytes: 4096,
        is_compressed: true,
    };

    pub fn is_valid_chunk_size(bytes: i64) -> bool {
        (48..=1 << 20).contains(&bytes) && bytes % 8 == 0
    }
}

/// The `ts-` directives.
#[derive(Debug)]
pub struct Defaults {
    pub options: Options,
    /// The rules of a series that is created by its first sample.
    pub rules: Vec<DefaultRule>,
}

static STANDARD: Defaults = Defaults { options: Options::STANDARD, rules: Vec::new() };

impl Defaults {
    pub(crate) fn of<'a>(keys: &'a Keys) -> &'a Defaults {
        keys.keyspace.settings.extensions.get().unwrap_or(&STANDARD)
    }

    pub(crate) fn duplicate_policy(&self) -> DuplicatePolicy {
        self.options.duplicate_policy.unwrap_or(DuplicatePolicy::Block)
    }
}

const AGGREGATION_LABEL: &str = "aggregation";
const BUCKET_LABEL: &str = "time_bucket";

/// One item of `ts-compaction-policy`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct DefaultRule {
    pub(crate) aggregator: Aggregator,
    pub(crate) buckets: Buckets,
    pub(crate) retention_ms: u64,
}

impl DefaultRule {
    /// Parses items of the form `aggregator:duration:retention[:alignment]`, separated by `;`.
    pub fn parse_all(text: &[u8]) -> Option<Vec<DefaultRule>> {
        let items = str::from_utf8(text).ok()?.split(';').filter(|item| !item.is_empty());
        items.map(DefaultRule::parse).collect()
    }

    fn parse(item: &str) -> Option<DefaultRule> {
        let mut parts = item.split(':');
        let aggregator = Aggregator::named(parts.next()?.as_bytes())?;
        let duration_ms = parse_duration(parts.next()?).filter(|ms| *ms > 0)?;
        let retention_ms = parse_duration(parts.next()?)?;
        let alignment = parts.next().map_or(Some(0), parse_duration)?;
        let buckets = Buckets { duration_ms, alignment };
        parts.next().is_none().then_some(DefaultRule { aggregator, buckets, retention_ms })
    }

    /// Returns the labels that a destination has besides those of its source.
    pub(crate) fn labels(&self) -> [(&'static str, String); 2] {
        let aggregation = self.aggregator.name().to_ascii_uppercase();
        [(AGGREGATION_LABEL, aggregation), (BUCKET_LABEL, self.buckets.duration_ms.to_string())]
    }

    /// Returns the filters of a query that finds the destinations of all default rules.
    pub fn filters() -> [String; 2] {
        let names = Vec::from_iter(Aggregator::all().map(Aggregator::name));
        let names = names.join(",").to_ascii_uppercase();
        [format!("{AGGREGATION_LABEL}=({names})"), format!("{BUCKET_LABEL}!=")]
    }

    /// Returns the name of the rule's destination, such as `key_MAX_60000`.
    pub(crate) fn destination(&self, source: &[u8]) -> Box<[u8]> {
        let Buckets { duration_ms, alignment } = self.buckets;
        let mut suffix = format!("_{}_{duration_ms}", self.aggregator.name().to_ascii_uppercase());
        if alignment > 0 {
            suffix += &format!("_{alignment}");
        }
        [source, suffix.as_bytes()].concat().into()
    }
}

/// Parses milliseconds, which need a unit unless they are 0.
fn parse_duration(text: &str) -> Option<u64> {
    const UNITS: [(char, i64); 5] =
        [('m', 1), ('s', 1000), ('M', 60_000), ('h', 3_600_000), ('d', 86_400_000)];
    if text == "0" {
        return Some(0);
    }
    let (digits, unit_ms) =
        UNITS.iter().find_map(|(unit, ms)| Some((text.strip_suffix(*unit)?, *ms)))?;
    digits.parse::<i64>().ok()?.checked_mul(unit_ms)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compaction_policy_names_its_destinations() {
        let rules = DefaultRule::parse_all(b"max:1M:1h;twa:2s:0:500m;").unwrap();
        let names = Vec::from_iter(rules.iter().map(|rule| rule.destination(b"key").into_vec()));
        assert_eq!(names, [&b"key_MAX_60000"[..], b"key_TWA_2000_500"]);
        assert_eq!(rules[0].retention_ms, 3_600_000);
        for invalid in
            ["max:1M", "max:0m:1h", "top:1M:1h", "max:60:1h", "max:-1M:0", "max:1M:0:0:0"]
        {
            assert_eq!(DefaultRule::parse_all(invalid.as_bytes()), None, "{invalid}");
        }
    }

    #[test]
    fn a_number_replaces_nan_unless_they_would_be_compared_or_added() {
        let merged = |old, new| POLICIES.map(|(_, policy)| policy.merge(old, new));
        assert_eq!(merged(1.0, 2.0), [None, Some(2.0), Some(1.0), Some(1.0), Some(2.0), Some(3.0)]);
        assert_eq!(merged(f64::NAN, 2.0), [None, Some(2.0), Some(2.0), None, None, None]);
        assert_eq!(merged(2.0, f64::NAN), [None, Some(2.0), Some(2.0), None, None, None]);
    }
}
