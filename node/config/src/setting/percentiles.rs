//! `latency-tracking-info-percentiles`: which percentiles INFO latencystats shows.

use ringfort_resp::text::number::parse_double;

use crate::directive::{Reason, RewriteLine, Setting, ValueSyntax};

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Percentiles(pub Vec<f64>);

impl Percentiles {
    /// Formats a percentile for INFO and CONFIG GET: at most six decimals, without trailing zeros.
    pub fn text(percentile: f64) -> String {
        let text = format!("{percentile:.6}");
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    }
}

impl Setting for Percentiles {
    fn parse(_: &Self, _: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
        if matches!(words, [only] if only.is_empty()) {
            return Ok(Percentiles::default());
        }
        let mut percentiles = Vec::with_capacity(words.len());
        for word in words {
            let percentile =
                parse_double(word).ok_or("Invalid latency-tracking-info-percentiles parameters")?;
            if !(0.0..=100.0).contains(&percentile) {
                return Err("latency-tracking-info-percentiles parameters should sit between \
                            [0.0,100.0]"
                    .into());
            }
            percentiles.push(percentile);
        }
        Ok(Percentiles(percentiles))
    }

    fn show(&self, _: &ValueSyntax) -> Vec<u8> {
        let texts: Vec<_> =
            self.0.iter().map(|percentile| Percentiles::text(*percentile)).collect();
        texts.join(" ").into_bytes()
    }

    fn lines(&self, kind: &ValueSyntax, name: &str, default: &Self) -> Vec<RewriteLine> {
        let value = if self.0.is_empty() { b"\"\"".to_vec() } else { self.show(kind) };
        vec![RewriteLine::new(name, &value, self != default)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_lose_their_trailing_zeros() {
        let words: Vec<Vec<u8>> = ["50", "99.990", "0.1"].map(Into::into).to_vec();
        let percentiles =
            Percentiles::parse(&Percentiles::default(), &ValueSyntax::Own, &words).unwrap();
        assert_eq!(percentiles.show(&ValueSyntax::Own), b"50 99.99 0.1");
    }

    #[test]
    fn out_of_range_and_non_numeric_values_are_rejected() {
        for word in ["101", "-1", "x", "nan", "inf"] {
            let words = [word.into()];
            assert!(
                Percentiles::parse(&Percentiles::default(), &ValueSyntax::Own, &words).is_err(),
                "{word}"
            );
        }
    }
}
