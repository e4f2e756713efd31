//! Selects series by their labels.

use ringfort_resp::error::Error;
use ringfort_store::{Descriptor, Hasher, LabelHash};

const INVALID: Error = Error::syntax("ERR TSDB: failed parsing labels");

/// A step of a query tests all conditions on thousands of series.
const CONDITIONS_MAX: usize = 256;

/// Conditions that must all hold.
#[derive(Debug, Default)]
pub struct Filter(Vec<Condition>);

#[derive(Debug, PartialEq)]
struct Condition {
    name: Box<[u8]>,
    /// In ascending order. `None` matches any value.
    values: Option<Vec<Box<[u8]>>>,
    /// Whether a series must have such a label, or must not.
    is_required: bool,
}

impl Filter {
    /// Parses conditions, one of which must require a value.
    pub fn parse<'a>(words: impl Iterator<Item = &'a [u8]>) -> Result<Filter, Error> {
        let filter = Filter(words.map(Condition::parse).collect::<Option<_>>().ok_or(INVALID)?);
        if filter.0.len() > CONDITIONS_MAX {
            return Err(Error::syntax("ERR TSDB: a query can have at most 256 filters"));
        }
        if filter.required_values().next().is_none() {
            return Err(Error::syntax("ERR TSDB: please provide at least one matcher"));
        }
        Ok(filter)
    }

    pub fn matches(&self, descriptor: &Descriptor) -> bool {
        self.0.iter().all(|condition| condition.holds_for(descriptor))
    }

    /// Returns the conditions that the label index can look up.
    pub fn hashes(&self, hasher: &Hasher) -> Vec<Vec<LabelHash>> {
        let hashes = |(name, values): (&[u8], &[Box<[u8]>])| {
            let distinct = values.chunk_by(|one, other| one == other);
            distinct.map(|equal| LabelHash::of(hasher, (name, &equal[0]))).collect()
        };
        self.required_values().map(hashes).collect()
    }

    fn required_values(&self) -> impl Iterator<Item = (&[u8], &[Box<[u8]>])> {
        let required = self.0.iter().filter(|condition| condition.is_required);
        required.filter_map(|condition| Some((&*condition.name, condition.values.as_deref()?)))
    }
}

impl Condition {
    /// Parses `name=value`, `name=(value,…)` or `name=`, or one of those with `!=`.
    fn parse(word: &[u8]) -> Option<Condition> {
        let equals_at = word.iter().position(|byte| *byte == b'=')?;
        let before = &word[..equals_at];
        let is_negated = before.ends_with(b"!");
        let name =
            Some(&before[..equals_at - usize::from(is_negated)]).filter(|it| !it.is_empty())?;
        let mut values: Option<Vec<Box<[u8]>>> = match &word[equals_at + 1..] {
            [] => None,
            b"()" => Some(Vec::new()),
            [b'(', list @ .., b')'] => {
                Some(list.split(|byte| *byte == b',').map(Box::from).collect())
            }
            [b'(', ..] => return None,
            value => Some(vec![value.into()]),
        };
        if values.iter().flatten().any(|value| value.is_empty()) {
            return None;
        }
        values.iter_mut().for_each(|values| values.sort_unstable());
        // Without a value, `=` asks for the label's absence.
        Some(Condition { name: name.into(), is_required: is_negated == values.is_none(), values })
    }

    fn holds_for(&self, descriptor: &Descriptor) -> bool {
        let is_listed = |value: &[u8]| {
            self.values
                .as_ref()
                .is_none_or(|all| all.binary_search_by(|it| (**it).cmp(value)).is_ok())
        };
        descriptor.labels().any(|(name, value)| *name == *self.name && is_listed(value))
            == self.is_required
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_negated_value_also_matches_a_missing_label() {
        let descriptor = Descriptor::new(b"key", &[], [(&b"a"[..], &b"x=1"[..])]);
        let holds =
            |word: &str| Condition::parse(word.as_bytes()).map(|it| it.holds_for(&descriptor));
        for word in ["a=x=1", "a=(z,x=1)", "a!=", "a!=y", "b=", "b!=x", "b!=(x,y)", "a!=()"] {
            assert_eq!(holds(word), Some(true), "{word}");
        }
        for word in ["a=x", "a=", "a!=x=1", "a!=(x=1)", "b!=", "b=x", "a=()"] {
            assert_eq!(holds(word), Some(false), "{word}");
        }
        for word in ["a", "=x", "!=x", "a=(x", "a=(x,)"] {
            assert_eq!(holds(word), None, "{word}");
        }
    }
}
