//! Splits an input as a socket or a file might deliver it.

use ringfort_store::random::next_random;
use ringfort_store::rdb::crc64;

/// Splits a fuzz input into non-empty chunks of pseudo-random length, to simulate partial reads.
/// The lengths derive from a checksum of the input, so that a failure is reproducible and a fixture
/// is a seed without any framing.
pub fn chunks(input: &[u8]) -> Vec<&[u8]> {
    let mut random = crc64::checksum(1, input);
    let chunk_bytes_max = 1 << (next_random(&mut random) % 9);
    let (mut chunks, mut rest) = (Vec::new(), input);
    while !rest.is_empty() {
        let length = 1 + next_random(&mut random) % chunk_bytes_max;
        let (chunk, after) = rest.split_at(rest.len().min(length as usize));
        chunks.push(chunk);
        rest = after;
    }
    chunks
}
