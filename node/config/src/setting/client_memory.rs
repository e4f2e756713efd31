//! `maxmemory-clients`: bytes, or a percentage of `maxmemory`.

use super::number::{memory_in_file, parse_memory, parse_percent};
use crate::directive::{Reason, RewriteLine, Setting, ValueSyntax};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientMemory {
    /// A `maxmemory-clients` limit in bytes; 0 means no limit.
    Bytes(u64),
    PercentOfMaxmemory(u8),
}

impl ClientMemory {
    /// Returns `maxmemory-clients` in bytes, or 0 for no limit. A percentage is taken of
    /// `maxmemory_bytes`. A limit is raised to at least 128 KiB, because with less no client could
    /// stay connected, not even to change it.
    pub fn limit_bytes(self, maxmemory_bytes: u64) -> u64 {
        const LEAST: u64 = 128 << 10;
        let bytes = match self {
            ClientMemory::Bytes(bytes) => bytes,
            ClientMemory::PercentOfMaxmemory(percent) => {
                (u128::from(maxmemory_bytes) * u128::from(percent) / 100) as u64
            }
        };
        if bytes == 0 { 0 } else { bytes.max(LEAST) }
    }
}

impl Default for ClientMemory {
    fn default() -> Self {
        ClientMemory::Bytes(0)
    }
}

impl Setting for ClientMemory {
    fn parse(_: &Self, _: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
        let word = &words[0];
        let Some(bytes) = parse_memory(word) else {
            let digits = word.strip_suffix(b"%").unwrap_or_default();
            return parse_percent(digits).map(ClientMemory::PercentOfMaxmemory);
        };
        if bytes > i64::MAX.into() {
            return Err(format!("argument must be between -100 and {} inclusive", i64::MAX).into());
        }
        Ok(ClientMemory::Bytes(bytes as u64))
    }

    fn show(&self, _: &ValueSyntax) -> Vec<u8> {
        match self {
            // Both 0% and 0 bytes mean no limit, and both are shown as 0.
            ClientMemory::Bytes(0) | ClientMemory::PercentOfMaxmemory(0) => b"0".to_vec(),
            ClientMemory::Bytes(bytes) => bytes.to_string().into_bytes(),
            ClientMemory::PercentOfMaxmemory(percent) => format!("{percent}%").into_bytes(),
        }
    }

    fn lines(&self, kind: &ValueSyntax, name: &str, default: &Self) -> Vec<RewriteLine> {
        let value = match self {
            ClientMemory::Bytes(bytes) => memory_in_file(i128::from(*bytes)).into_bytes(),
            ClientMemory::PercentOfMaxmemory(_) => self.show(kind),
        };
        vec![RewriteLine::new(name, &value, self != default)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(word: &str) -> Result<ClientMemory, Reason> {
        ClientMemory::parse(&ClientMemory::default(), &ValueSyntax::Own, &[word.into()])
    }

    #[test]
    fn parses_percentages_and_bytes() {
        assert_eq!(parse("20%"), Ok(ClientMemory::PercentOfMaxmemory(20)));
        assert_eq!(parse("1mb"), Ok(ClientMemory::Bytes(1 << 20)));
        assert_eq!(ClientMemory::PercentOfMaxmemory(20).limit_bytes(10 << 20), 2 << 20);
        assert_eq!(ClientMemory::PercentOfMaxmemory(20).limit_bytes(0), 0);
        assert_eq!(ClientMemory::Bytes(1).limit_bytes(0), 128 << 10);
        assert_eq!(parse("120%"), Err("percentage argument must be less or equal to 100".into()));
        assert_eq!(parse("-3"), Err("argument must be a memory or percent value".into()));
    }
}
