//! Gives a series the links that TS.INFO describes, because Redis's DUMP leaves them out.

use ringfort_resp::Value;
use ringfort_store::extension::ExtensionValue;

use crate::aggregator::Aggregator;
use crate::buckets::Buckets;
use crate::rule::Rule;
use crate::series::Series;

/// The source and the rules of one series.
pub struct DescribedLinks {
    source: Option<Vec<u8>>,
    rules: Vec<(Box<[u8]>, Rule)>,
}

impl DescribedLinks {
    /// Parses a RESP2 reply to TS.INFO.
    pub fn parse(info: &Value) -> Option<DescribedLinks> {
        let field = |name: &str| {
            let mut pairs = info.members().chunks_exact(2);
            pairs.find(|pair| pair[0].bytes() == Some(name.as_bytes())).map(|pair| &pair[1])
        };
        let source = field("sourceKey")?.bytes().map(Vec::from);
        let mut rules: Vec<_> =
            field("rules")?.members().iter().map(parse_rule).collect::<Option<_>>()?;
        // Redis reverses their order when it loads a series.
        rules.sort_by(|one, other| one.0.cmp(&other.0));
        Some(DescribedLinks { source, rules })
    }

    pub fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.source.as_deref().into_iter().chain(self.rules.iter().map(|(name, _)| &**name))
    }

    /// Replaces the links of a series, and returns whether that has changed them. The open bucket of
    /// a rule that is new to it is computed from its samples.
    pub fn apply_to(mut self, value: &mut dyn ExtensionValue) -> bool {
        let Some(series) = value.downcast_mut::<Series>() else { return false };
        if self.names().eq(series.description().links()) {
            return false;
        }
        for (name, rule) in &mut self.rules {
            if let Some(own) = series.rule_to(name) {
                *rule = *own;
            } else if let Some(last) = series.samples().last() {
                rule.reopen(&series.retained(), rule.buckets.of(last.time));
            }
        }
        series.set_links(self.source.as_deref(), &self.rules);
        true
    }
}

/// Releases before 1.8 have no alignment.
fn parse_rule(rule: &Value) -> Option<(Box<[u8]>, Rule)> {
    let number = |value: &Value| match value {
        Value::Integer(number) => u64::try_from(*number).ok(),
        _ => None,
    };
    let [destination, duration, aggregator, rest @ ..] = rule.members() else { return None };
    let duration_ms = number(duration).filter(|ms| *ms > 0)?;
    let alignment = rest.first().map_or(Some(0), number)?;
    let aggregator = Aggregator::named(aggregator.bytes()?)?;
    Some((destination.bytes()?.into(), Rule::new(aggregator, Buckets { duration_ms, alignment })))
}
