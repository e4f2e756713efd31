//! Key names for loads, and filling a server with them.

use std::io::Write;

use crate::client::{Client, Reply, encode_command};
use crate::error::Failure;

/// The number of commands per pipeline when a benchmark sets or reads back its keys. It is small
/// enough to avoid a deadlock on full socket buffers.
const BATCH: u64 = 500;

/// The number of digits at the end of a redis-benchmark key.
pub const BENCHMARK_KEY_DIGITS: usize = 12;

/// The format of a benchmark's key names: `key:` and a number that is zero-padded to a fixed width.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum KeyShape {
    /// `key:000000000042`, as used by `redis-benchmark -r`.
    Benchmark,
    /// `key:0000042` (11 bytes), used to measure memory per key.
    Short,
}

impl KeyShape {
    pub fn write(self, number: u64, out: &mut Vec<u8>) {
        // Writing to a Vec cannot fail.
        let _ = match self {
            KeyShape::Benchmark => write!(out, "key:{number:0BENCHMARK_KEY_DIGITS$}"),
            KeyShape::Short => write!(out, "key:{number:07}"),
        };
    }
}

/// Sets the keys numbered `0..count` to values of `value_bytes`, and checks the result with DBSIZE.
pub fn fill(
    client: &mut Client,
    shape: KeyShape,
    count: u64,
    value_bytes: usize,
) -> Result<(), Failure> {
    let failed = || Failure::io("filling a server with keys");
    let value = vec![b'x'; value_bytes];
    let mut request = Vec::new();
    let mut key = Vec::new();
    let mut next = 0;
    while next < count {
        let end = (next + BATCH).min(count);
        request.clear();
        for number in next..end {
            key.clear();
            shape.write(number, &mut key);
            encode_command(&mut request, &[b"SET", &key, &value]);
        }
        client.send(&request).map_err(failed())?;
        for _ in next..end {
            match client.reply().map_err(failed())? {
                Reply::Simple(text) if text == "OK" => {}
                other => return Err(Failure::Setup(format!("SET returned {other:?}"))),
            }
        }
        next = end;
    }
    match client.command(&[b"DBSIZE"]).map_err(failed())? {
        Reply::Integer(size) if size == count as i64 => Ok(()),
        other => {
            Err(Failure::Setup(format!("DBSIZE after setting {count} keys returned {other:?}")))
        }
    }
}

/// Reads the keys numbered `0..count`, and checks that each value is `value_bytes` long.
pub fn read_back(
    client: &mut Client,
    shape: KeyShape,
    count: u64,
    value_bytes: usize,
) -> Result<(), Failure> {
    let failed = || Failure::io("reading keys back");
    let mut request = Vec::new();
    let mut key = Vec::new();
    let mut next = 0;
    while next < count {
        let end = (next + BATCH).min(count);
        request.clear();
        for number in next..end {
            key.clear();
            shape.write(number, &mut key);
            encode_command(&mut request, &[b"GET", &key]);
        }
        client.send(&request).map_err(failed())?;
        for _ in next..end {
            match client.reply().map_err(failed())? {
                Reply::Bulk(Some(value)) if value.len() == value_bytes => {}
                other => return Err(Failure::Setup(format!("GET returned {other:?}"))),
            }
        }
        next = end;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(shape: KeyShape, number: u64, expected: &str) {
        let mut out = Vec::new();
        shape.write(number, &mut out);
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn key_numbers_are_padded_to_a_fixed_length() {
        check(KeyShape::Benchmark, 42, "key:000000000042");
        check(KeyShape::Short, 999_999, "key:0999999");
    }
}
