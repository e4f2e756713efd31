//! Cursors across shards.
//!
//! If no step needs all rows, a shard with many matches returns a cursor of its own instead of its
//! rows. Each read of the client's cursor then asks those shards for one page each.

use ringfort_resp::error::Error;
use ringfort_resp::{Protocol, Reply, Value as Resp};

use super::{INVALID_REPLY, ShardReply, merged_parts, wire};
use crate::budget::Budget;
use crate::cursors::{Cursor, Page, ShardCursor};
use crate::request::Request;
use crate::value::Part;

/// Returns the client's cursor for the replies of the shards at `addresses`.
pub fn open(
    request: &Request,
    replies: &[ShardReply],
    addresses: &[String],
    budget: &mut Budget,
) -> Result<Cursor, Error> {
    let parts = merged_parts(request, replies, &[], budget)?;
    let mut cursor = request.merged_cursor(parts, budget)?.ok_or(INVALID_REPLY)?;
    cursor.on_shards = shard_cursors(replies, addresses);
    Ok(cursor)
}

/// Returns the cursors that the shards at `addresses` have opened for these replies.
pub fn shard_cursors(replies: &[ShardReply], addresses: &[String]) -> Vec<ShardCursor> {
    let cursors = replies.iter().zip(addresses).filter_map(|(reply, address)| {
        Some(ShardCursor { address: address.clone(), id: reply.cursor? })
    });
    cursors.collect()
}

/// Returns a shard's next `count` rows. Their total is the number that filters have removed.
pub fn read(mut cursor: Cursor, count: usize, budget: &mut Budget) -> Result<Page, Error> {
    let total_before = cursor.rows.total;
    let rows = cursor.rows.take(count, budget)?;
    let has_more = rows.len() == count;
    let mut out = Vec::new();
    let reply = &mut Reply::new(&mut out, Protocol::Resp2);
    reply.array(2);
    wire::write_parts(reply, &[Part { total: total_before - cursor.rows.total, rows }]);
    Ok(Page::new(out, if has_more { Some(cursor) } else { None }))
}

/// Adds the results of [`read`] to the client's cursor, one for each of its shards.
pub fn add(cursor: &mut Cursor, pages: &[Resp], budget: &mut Budget) -> Result<(), Error> {
    for (shard, page) in std::mem::take(&mut cursor.on_shards).into_iter().zip(pages) {
        let [parts, Resp::Integer(id)] = page.members() else { return Err(INVALID_REPLY) };
        let part = parts.members().first().and_then(wire::read_part);
        let (removed, rows) = part.ok_or(INVALID_REPLY)?;
        cursor.rows.total = cursor.rows.total.saturating_sub(removed);
        for row in rows {
            let row = wire::read_row(row).ok_or(INVALID_REPLY)?;
            budget.hold(row.memory_bytes())?;
            cursor.rows.push_input(row);
        }
        if *id != 0 {
            cursor.on_shards.push(shard);
        }
    }
    Ok(())
}
