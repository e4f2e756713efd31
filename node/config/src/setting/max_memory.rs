//! `maxmemory`: bytes, or a percentage of the memory that is available to the process.

use super::number::{memory_in_file, parse_percent};
use crate::cgroup;
use crate::directive::{Reason, RewriteLine, Setting, ValueSyntax};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MaxMemory {
    bytes: u64,
    percent: Option<u8>,
}

impl MaxMemory {
    /// Returns `maxmemory` in bytes; 0 means no limit.
    pub fn bytes(self) -> u64 {
        self.bytes
    }

    /// Returns `maxmemory` as a percentage, or `None` if it was given in bytes.
    pub fn percent(self) -> Option<u8> {
        self.percent
    }

    fn from_percent(digits: &[u8], available_bytes: u64) -> Result<MaxMemory, Reason> {
        let percent = parse_percent(digits)?;
        let bytes = (u128::from(available_bytes) * u128::from(percent) / 100) as u64;
        Ok(MaxMemory { bytes, percent: (percent > 0).then_some(percent) })
    }
}

impl Setting for MaxMemory {
    fn parse(_: &Self, kind: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
        match words[0].strip_suffix(b"%") {
            Some(digits) => MaxMemory::from_percent(digits, cgroup::available_memory_bytes()),
            None => Ok(MaxMemory { bytes: u64::parse(&0, kind, words)?, percent: None }),
        }
    }

    /// Formats `maxmemory` for CONFIG GET, always in bytes, because clients parse the reply as a
    /// number.
    fn show(&self, kind: &ValueSyntax) -> Vec<u8> {
        self.bytes.show(kind)
    }

    /// Returns the `maxmemory` line for CONFIG REWRITE. A percentage stays a percentage, so that
    /// the next startup adapts to a resized container.
    fn lines(&self, _: &ValueSyntax, name: &str, default: &Self) -> Vec<RewriteLine> {
        let value = match self.percent {
            Some(percent) => format!("{percent}%"),
            None => memory_in_file(self.bytes.into()),
        };
        vec![RewriteLine::new(name, value.as_bytes(), self != default)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(digits: &str, expected: Result<u64, &'static str>) {
        let parsed = MaxMemory::from_percent(digits.as_bytes(), 256 << 20);
        assert_eq!(parsed.map(MaxMemory::bytes), expected.map_err(Reason::from));
    }

    #[test]
    fn a_percentage_is_a_whole_number_up_to_100() {
        check("75", Ok(192 << 20));
        check("100", Ok(256 << 20));
        check("0", Ok(0));
        check("101", Err("percentage argument must be less or equal to 100"));
        for malformed in ["", "-1", "7.5", "1mb", "75%"] {
            check(malformed, Err("argument must be a memory or percent value"));
        }
    }
}
