//! Definitions of search that clients cannot create.

use super::client::{frame, words};
use super::{Node, Reply};

/// Replaces the node's definitions by that of the command `line`, as another shard would.
pub fn install(node: &Node, line: &str) {
    let catalog = [&b"*3\r\n:1000\r\n:0\r\n"[..], &frame(&words(line))].concat();
    assert_eq!(node.connect().call(&[&b"_FT.INSTALL"[..], &catalog]), Reply::Integer(1));
}

/// Returns an RDB without keys, with two indexes in Redis's format: `prices` with a NUMERIC field,
/// and `areas` with a GEOSHAPE field. The data claims to have this `version`.
pub fn redis_snapshot(version: u64) -> Vec<u8> {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let digit = |letter| DIGITS.iter().position(|it| *it == letter).unwrap() as u64;
    let id = "ft_index0".bytes().fold(0, |id, letter| id << 6 | digit(letter)) << 10 | version;
    let mut rdb = [&b"REDIS0010\xf7\x81"[..], &id.to_be_bytes()].concat();
    let rule = "HASH 1 p: 0 0 0 0 1.0 0 0 0 0";
    for word in
        format!("1 2 prices 0 1 price 0 2 0 0 {rule} areas 0 1 area 0 32 0 0 0 {rule}").split(' ')
    {
        rdb.extend(match (word.parse::<u8>(), word.parse::<f64>()) {
            (Ok(integer), _) => vec![2, integer],
            (_, Ok(double)) => [&[4][..], &double.to_le_bytes()].concat(),
            _ => [&[5, word.len() as u8 + 1][..], word.as_bytes(), b"\0"].concat(),
        });
    }
    rdb.extend(b"\0\xff");
    // CRC-64/Jones, which `ringfort restore` requires.
    let step = |sum: u64, _| (sum >> 1) ^ ((sum & 1) * 0x95ac_9329_ac4b_c9b5);
    let checksum = rdb.iter().fold(0, |sum, byte| (0..8).fold(sum ^ u64::from(*byte), step));
    [&rdb[..], &checksum.to_le_bytes()].concat()
}
