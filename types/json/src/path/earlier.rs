//! Finds the writes whose paths a Redis before 8.8 may have evaluated differently.
//!
//! Those releases also differ from each other, even within one series, so such a write is refused
//! instead of imitated. It changes nothing, and ends the stream that it is part of.
//!
//! Source: RedisJSON's history from 2.4 to 8.8, and the behaviour of 2.8.3, as recorded in
//! `commands/type-tests`.

use ringfort_resp::error::{CommandResult, Error};
use ringfort_sort::ColdSort;

use super::search::{Hop, Match, Search};
use crate::value::DEPTH_MAX;

/// Refuses a write of an earlier Redis, whose result there may differ from the one here.
pub const UNCERTAIN: Error =
    Error::syntax("ERR the result of this JSON write differs between the releases of Redis");

/// Where the write of an earlier Redis comes from.
#[derive(Clone, Copy, PartialEq)]
pub enum EarlierSource {
    /// The replication stream.
    Primary,
    /// An AOF, which may also hold writes that Ringfort has appended.
    File,
}

impl EarlierSource {
    /// Before 8.6, a write keeps the backslashes of the names in its path.
    pub(super) fn check_escapes(self, path: &str) -> CommandResult {
        // Earlier releases of Ringfort have appended such names, in single quotation marks, to
        // the AOFs that they took over from Redis.
        let may_be_ours = self == EarlierSource::File && !path.contains("[\"");
        if path.contains('\\') && !may_be_ours { Err(UNCERTAIN) } else { Ok(()) }
    }
}

/// Before 8.6, a document can be nested more deeply than Ringfort's.
pub fn check_depth(search: &Search, depth: usize) -> CommandResult {
    if depth > DEPTH_MAX && search.earlier_source().is_some() { Err(UNCERTAIN) } else { Ok(()) }
}

/// The order of changes matters if one value is selected twice, or contains another.
pub(super) fn check_disjoint(matches: &[Match]) -> CommandResult {
    check_no_prefix(matches.iter().map(|found| spelling(&found.hops, b",")))
}

/// JSON.SET, JSON.MERGE and JSON.DEL skip the values that are inside another. Before 8.4, they
/// compare texts for that, and so take the element 10 for a part of the element 1.
pub fn check_distinct_spellings(matches: &[Match]) -> CommandResult {
    check_no_prefix(matches.iter().map(|found| spelling(&found.hops, b"")))
}

/// Joins the names and indexes with commas, and appends `end`.
fn spelling(hops: &[Hop], end: &[u8]) -> Vec<u8> {
    let mut text = Vec::new();
    for hop in hops {
        text.push(b',');
        match hop {
            Hop::Index(index) => text.extend_from_slice(index.to_string().as_bytes()),
            Hop::Name(name) => text.extend_from_slice(name),
        }
    }
    text.extend_from_slice(end);
    text
}

fn check_no_prefix(texts: impl ExactSizeIterator<Item = Vec<u8>>) -> CommandResult {
    if texts.len() < 2 {
        return Ok(());
    }
    let mut texts: Vec<Vec<u8>> = texts.collect();
    texts.cold_sort();
    let has_prefix = texts.windows(2).any(|pair| pair[1].starts_with(&pair[0]));
    if has_prefix { Err(UNCERTAIN) } else { Ok(()) }
}
