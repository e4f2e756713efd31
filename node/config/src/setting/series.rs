//! The numbers of the `ts-` directives that have rules of their own.

use ringfort_resp::text::number::parse_double;
use ringfort_series::options::Options;

use crate::directive::{Reason, Setting, ValueSyntax};

#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct ChunkSize(pub u32);

impl Setting for ChunkSize {
    fn parse(current: &Self, kind: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
        let bytes = u32::parse(&current.0, kind, words)?;
        if !Options::is_valid_chunk_size(bytes.into()) {
            return Err("argument must be a multiple of 8".into());
        }
        Ok(ChunkSize(bytes))
    }

    fn show(&self, kind: &ValueSyntax) -> Vec<u8> {
        self.0.show(kind)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct ValueDifference(pub f64);

impl Setting for ValueDifference {
    fn parse(_: &Self, _: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
        let difference = words.first().and_then(|word| parse_double(word));
        let difference = difference.filter(|it| it.is_finite() && *it >= 0.0);
        difference.map(ValueDifference).ok_or("argument must be a non-negative number".into())
    }

    /// Has Redis's six decimals, or more if CONFIG REWRITE would otherwise change the value.
    fn show(&self, _: &ValueSyntax) -> Vec<u8> {
        let rounded = format!("{:.6}", self.0);
        if rounded.parse() == Ok(self.0) { rounded } else { self.0.to_string() }.into_bytes()
    }
}
