//! Answers a request from several shards: the rules for what each returns, and for when their
//! replies cover all keys exactly once.
//!
//! A shard answers for its **stable** slots, and says which those are. The replies are complete if
//! those slots add up to all, without an overlap. An atomic migration therefore only causes a retry.
//!
//! A slot whose keys migrate one by one is **open**. The coordinator then asks all shards twice, and
//! they list all their matches in such slots. A key that the source has lost by the first round is
//! on the target in the second. One that is listed more than once is counted once.

pub mod pages;
mod wire;

use std::collections::HashSet;
use std::sync::Arc;

use ringfort_resp::error::Error;
use ringfort_resp::slot::SLOTS;
use ringfort_resp::{Protocol, Reply, Value as Resp};
pub use roaring::RoaringBitmap as Slots;

use crate::budget::Budget;
use crate::catalog::Stamp;
use crate::contents::Contents;
use crate::cursors::Page;
use crate::matching::View;
use crate::request::describe::IndexState;
use crate::request::{Answer, Defaults, Extent, Request};
use crate::value::Part;
use crate::words::{Words, bad_value};

/// The reply of a shard whose catalog is not the coordinator's.
pub const OTHER_CATALOG: Error = Error::new("TRYAGAIN the shards' indexes are being updated");

/// The members of a shard's reply, without a cursor.
const REPLY_LEN: usize = 6;

const INVALID_REPLY: Error = Error::new("ERR a shard has sent an invalid reply to a query");

/// Returns the slots 0 to 16,383.
pub fn all_slots() -> Slots {
    let mut slots = Slots::new();
    slots.insert_range(0..SLOTS as u32);
    slots
}

/// What a coordinator sends before a client's command.
#[derive(Clone)]
pub struct Header {
    pub stamp: Stamp,
    pub defaults: Defaults,
    pub open: Slots,
    /// Whether a shard may limit, sort and group the rows of FT.AGGREGATE, or return a cursor.
    pub takes_reduced: bool,
}

/// The slots that a shard has keys of.
#[derive(Clone, Default, PartialEq)]
pub struct Holdings {
    /// It has all their keys.
    pub whole: Slots,
    /// Their keys are migrating, one by one, to another shard or from one.
    pub leaving: Slots,
    pub arriving: Slots,
    /// The addresses of the shards that its keys are migrating to.
    pub targets: Vec<String>,
}

impl Holdings {
    /// Returns the slots that the shard has any keys of.
    pub fn held(&self) -> Slots {
        &self.whole | &self.leaving | &self.arriving
    }

    /// Begins a shard's reply. An array for the stable slots and one for the open slots must follow.
    pub fn begin_reply(&self, reply: &mut Reply, has_cursor: bool) {
        reply.array(REPLY_LEN + usize::from(has_cursor));
        for slots in [&self.whole, &self.leaving, &self.arriving] {
            reply.text(&wire::slots_text(slots));
        }
        reply.array_of(&self.targets, |reply, address| reply.text(address));
    }
}

impl Header {
    /// Ends the list of open slots if the coordinator takes reduced rows. Earlier releases read it
    /// as an empty range, and send all rows.
    const TAKES_REDUCED: &str = "1-0";

    /// Returns the header of a first round, in which no slots are open.
    pub fn new(stamp: Stamp, defaults: Defaults) -> Header {
        Header { stamp, defaults, open: Slots::new(), takes_reduced: true }
    }

    /// Returns the arguments that precede the client's command.
    pub fn words(&self) -> [String; 5] {
        let mut open = wire::slots_text(&self.open);
        if self.takes_reduced {
            if !open.is_empty() {
                open.push(',');
            }
            open.push_str(Header::TAKES_REDUCED);
        }
        let [version, digest] = self.stamp.words();
        let Defaults { dialect, timeout_ms } = self.defaults;
        [version, digest, dialect.to_string(), timeout_ms.to_string(), open]
    }

    /// The inverse of [`Header::words`].
    pub fn parse(words: &mut Words) -> Result<Header, Error> {
        const NAME: &str = "the header";
        let stamp = Stamp::parse(words)?;
        let mut number = || words.text(NAME)?.parse::<u64>().map_err(|_| bad_value(NAME));
        let defaults = Defaults { dialect: number()? as usize, timeout_ms: number()? };
        let ranges = words.text(NAME)?;
        let open = wire::parse_slots(ranges.as_bytes()).ok_or_else(|| bad_value(NAME))?;
        let takes_reduced = ranges.rsplit(',').next() == Some(Header::TAKES_REDUCED);
        Ok(Header { stamp, defaults, open, takes_reduced })
    }
}

/// Writes a shard's reply: its holdings, the parts of its stable slots, and those of the open ones.
/// If it `has_cursor`, the number of that is still missing.
fn write_reply(holdings: &Holdings, stable: &[Part], open: &[Part], has_cursor: bool) -> Vec<u8> {
    let mut out = Vec::new();
    let reply = &mut Reply::new(&mut out, Protocol::Resp2);
    holdings.begin_reply(reply, has_cursor);
    wire::write_parts(reply, stable);
    wire::write_parts(reply, open);
    out
}

/// Returns a shard's reply to a request.
pub fn answer(
    request: &Request,
    contents: &Arc<Contents>,
    now: i64,
    holdings: &Holdings,
    header: &Header,
    budget: &mut Budget,
) -> Result<Answer, Error> {
    let open = &header.open;
    let extent = if header.takes_reduced { Extent::Reduced } else { Extent::Best };
    let stable = View::new(contents, now, &(all_slots() - (&holdings.whole - open)), budget)?;
    // With open slots, the coordinator asks twice, and needs those rows at once.
    if header.takes_reduced
        && open.is_empty()
        && let Some(cursor) = request.shard_cursor(&stable, budget)?
    {
        let parts = [Part::default(), Part { total: cursor.rows.total, rows: Vec::new() }];
        let reply = write_reply(holdings, &parts, &[], true);
        return Ok(Answer::Page(Page::new(reply, Some(cursor))));
    }
    let stable = request.gather(&stable, extent, budget)?;
    let mut listed = Vec::new();
    let held = holdings.held() & open;
    if !held.is_empty() {
        listed =
            request.gather(&View::of_slots(contents, now, &held, budget)?, Extent::All, budget)?;
    }
    Ok(Answer::Complete(write_reply(holdings, &stable, &listed, false)))
}

/// Returns a shard's reply to FT.INFO.
pub fn answer_info(state: IndexState, holdings: &Holdings) -> Vec<u8> {
    write_reply(holdings, &[Part { total: 0, rows: vec![state.into_row()] }], &[], false)
}

/// A shard's reply, whose rows are still encoded.
pub struct ShardReply {
    pub holdings: Holdings,
    stable: Vec<Resp>,
    open: Vec<Resp>,
    /// The number of the shard's cursor, which has the rows of its stable slots.
    cursor: Option<u64>,
}

/// What the holdings of one round say about its replies.
#[derive(Debug, PartialEq)]
pub enum Coverage {
    Complete,
    /// The request must be repeated with these slots open too.
    Opened(Slots),
    /// A slot is missing or repeated: it has changed its owner, or a shard has not answered.
    Incomplete,
}

impl ShardReply {
    pub fn stable(&self) -> &[Resp] {
        &self.stable
    }

    /// Fails if the reply does not have the expected form.
    pub fn parse(reply: Resp) -> Result<ShardReply, Error> {
        let Resp::Array(mut members) = reply else { return Err(INVALID_REPLY) };
        let mut cursor = None;
        if let Some(&Resp::Integer(id)) = members.get(REPLY_LEN) {
            cursor = Some(id as u64);
            members.truncate(REPLY_LEN);
        }
        let Ok([whole, leaving, arriving, targets, Resp::Array(stable), Resp::Array(open)]) =
            <[Resp; REPLY_LEN]>::try_from(members)
        else {
            return Err(INVALID_REPLY);
        };
        let slots = |text: Resp| text.bytes().and_then(wire::parse_slots).ok_or(INVALID_REPLY);
        let targets = targets
            .members()
            .iter()
            .filter_map(|it| String::from_utf8(it.bytes()?.to_vec()).ok())
            .collect();
        Ok(ShardReply {
            holdings: Holdings {
                whole: slots(whole)?,
                leaving: slots(leaving)?,
                arriving: slots(arriving)?,
                targets,
            },
            stable,
            open,
            cursor,
        })
    }
}

/// Checks the replies of a cluster's shards to one round of a request with these `open` slots.
pub fn coverage(replies: &[ShardReply], open: &Slots) -> Coverage {
    let union = |of: fn(&Holdings) -> &Slots| {
        replies.iter().fold(Slots::new(), |all, it| all | of(&it.holdings))
    };
    let whole = union(|holdings| &holdings.whole);
    let leaving = union(|holdings| &holdings.leaving);
    let arriving = union(|holdings| &holdings.arriving);
    if !leaving.is_subset(open) {
        return Coverage::Opened(leaving | open);
    }
    let claims: u64 = replies.iter().map(|it| it.holdings.whole.difference_len(open)).sum();
    let covered = &whole | (leaving & arriving);
    if covered == all_slots() && claims == whole.difference_len(open) {
        Coverage::Complete
    } else {
        Coverage::Incomplete
    }
}

/// Builds the client's reply from the `last` round, and from the open slots of the `earlier` one.
pub fn merge(
    request: &Request,
    last: &[ShardReply],
    earlier: &[ShardReply],
    protocol: Protocol,
    budget: &mut Budget,
) -> Result<Answer, Error> {
    let parts = merged_parts(request, last, earlier, budget)?;
    request.finish(parts, Extent::Best, protocol, budget)
}

fn merged_parts(
    request: &Request,
    last: &[ShardReply],
    earlier: &[ShardReply],
    budget: &mut Budget,
) -> Result<Vec<Part>, Error> {
    let mut parts = Vec::<Part>::new();
    let mut listed = HashSet::new();
    let open = last.iter().chain(earlier).map(|reply| (&reply.open, true));
    for (encoded, is_open) in last.iter().map(|reply| (&reply.stable, false)).chain(open) {
        parts.resize_with(parts.len().max(encoded.len()), Part::default);
        for (number, (part, encoded)) in parts.iter_mut().zip(encoded).enumerate() {
            let (total, rows) = wire::read_part(encoded).ok_or(INVALID_REPLY)?;
            part.total += if is_open && request.counts_rows() { 0 } else { total };
            for row in rows {
                let row = wire::read_row(row).ok_or(INVALID_REPLY)?;
                budget.hold(row.memory_bytes())?;
                if !is_open || listed.insert((number, Arc::clone(&row.key))) {
                    part.total += u64::from(is_open && request.counts_rows());
                    part.rows.push(row);
                }
            }
        }
    }
    Ok(parts)
}

/// Adds up the shards' replies to FT.INFO.
pub fn merge_info(replies: &[ShardReply]) -> Result<IndexState, Error> {
    replies.iter().try_fold(IndexState::default(), |mut state, reply| {
        let rows = reply.stable.first().and_then(wire::read_part).map(|it| it.1);
        state.add(&rows.and_then(<[_]>::first).and_then(wire::read_row).ok_or(INVALID_REPLY)?);
        Ok(state)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_complete_only_if_each_slot_is_covered_once() {
        let slots = |text: &str| wire::parse_slots(text.as_bytes()).unwrap();
        let check = |shards: &[[&str; 3]], open: &str| {
            let replies = shards.iter().map(|shard| {
                let [whole, leaving, arriving] = shard.map(slots);
                ShardReply {
                    holdings: Holdings { whole, leaving, arriving, targets: Vec::new() },
                    stable: Vec::new(),
                    open: Vec::new(),
                    cursor: None,
                }
            });
            coverage(&replies.collect::<Vec<_>>(), &slots(open))
        };
        let source = ["1-9", "0-0", ""];
        let target = ["10-16383", "", "0-0"];
        assert_eq!(check(&[["0-9", "", ""], target], ""), Coverage::Complete);
        assert_eq!(check(&[["0-8", "", ""], target], ""), Coverage::Incomplete);
        assert_eq!(check(&[["0-10", "", ""], target], ""), Coverage::Incomplete);
        assert_eq!(check(&[source, target], ""), Coverage::Opened(slots("0-0")));
        assert_eq!(check(&[source, target], "0-0"), Coverage::Complete);
        assert_eq!(check(&[source, ["0-0,10-16383", "", ""]], "0-0"), Coverage::Complete);
        // The target of the migration has not answered.
        assert_eq!(check(&[source, ["10-16383", "", ""]], "0-0"), Coverage::Incomplete);
    }
}
