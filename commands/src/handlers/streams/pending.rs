//! XACK and XPENDING, which acknowledge and list pending entries.

use std::ops::RangeInclusive;

use ringfort_collections::stream::{Group, Pending, StreamId};
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;

use super::{count_group_changes, edit, ids, no_group, read, reply};
use crate::cost;
use crate::handlers::context::Cx;

/// Implements `XACK key group id [id …]`.
pub fn xack(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let name = args.at(2);
    let group = read(&mut cx.keys, &key)?.and_then(|stream| stream.groups.get(name));
    let Some(group) = group else {
        cx.reply.int(0);
        return Ok(());
    };
    cost::check(args.len(), cost::EDIT)?;
    let mut ids = args.from(3).iter().map(ids::strict).collect::<Result<Vec<StreamId>, Error>>()?;
    ids.retain(|id| group.pending(*id).is_some());
    let mut acknowledged = 0;
    if !ids.is_empty() {
        let count = edit(&mut cx.keys, &key, |stream| {
            let Some(mut group) = stream.groups.get_mut(name) else { return 0 };
            ids.into_iter().filter(|id| group.acknowledge(*id)).count()
        })?;
        acknowledged = count.unwrap_or(0);
        count_group_changes(&mut cx.keys, &key, acknowledged);
        cx.keys.propagate_verbatim(args);
    }
    cx.reply.int(acknowledged as i64);
    Ok(())
}

/// The filters in the extended form of XPENDING.
struct Filters<'a> {
    range: RangeInclusive<StreamId>,
    count: usize,
    /// The IDLE filter of XPENDING: the minimum time since a pending entry's last delivery, in
    /// milliseconds.
    min_idle: i64,
    consumer: Option<&'a [u8]>,
}

impl<'a> Filters<'a> {
    /// Parses XPENDING's `[IDLE ms] start end count [consumer]`. Returns `None` for the summary
    /// form, which has no filters.
    fn parse(args: &Args<'a>) -> Result<Option<Filters<'a>>, Error> {
        match args.len() {
            3 => return Ok(None),
            6..=9 => {}
            _ => return Err(Error::SYNTAX),
        }
        let (mut min_idle, mut at) = (0, 3);
        if args.is(3, "idle") {
            min_idle = number::integer(args.at(4))?;
            if args.len() < 8 {
                return Err(Error::SYNTAX);
            }
            at = 5;
        }
        let count = usize::try_from(number::integer(args.at(at + 2))?).unwrap_or(0);
        let range = ids::start(args.at(at))?..=ids::end(args.at(at + 1))?;
        Ok(Some(Filters { range, count, min_idle, consumer: args.get(at + 3) }))
    }
}

/// Implements `XPENDING key group [[IDLE ms] start end count [consumer]]`.
pub fn xpending(cx: &mut Cx, args: &Args) -> CommandResult {
    let filters = Filters::parse(args)?;
    let key = cx.keys.key(args.at(1));
    let (now, name) = (cx.keys.now, args.at(2));
    let group = read(&mut cx.keys, &key)?.and_then(|stream| stream.groups.get(name));
    let group = group.ok_or_else(|| no_group(key.bytes, name))?;
    let visited = match &filters {
        None => group.consumers_len(),
        Some(Filters { min_idle: ..=0, count, .. }) => group.pending_len().min(*count),
        Some(_) => group.pending_len(),
    };
    cost::check(visited, cost::LOOKUP)?;
    match filters {
        None => summary(&mut cx.reply, group),
        Some(filters) => list(&mut cx.reply, group, filters, now),
    }
    Ok(())
}

fn summary(reply: &mut Reply, group: &Group) {
    reply.array(4);
    reply.int(group.pending_len() as i64);
    let mut all = group.pending_in(StreamId::MIN..=StreamId::MAX);
    let Some((first, _)) = all.next() else {
        reply.null();
        reply.null();
        reply.null_array();
        return;
    };
    let last = all.next_back().map_or(first, |(id, _)| id);
    reply::id(reply, first);
    reply::id(reply, last);
    let deferred = reply.deferred();
    let mut count = 0;
    for (_, consumer) in group.consumers().filter(|(_, consumer)| consumer.pending_len() > 0) {
        reply.array(2);
        reply.bulk(consumer.name());
        reply.bulk_int(consumer.pending_len() as i64);
        count += 1;
    }
    reply.finish_array(deferred, count);
}

fn list(reply: &mut Reply, group: &Group, filters: Filters, now: i64) {
    let Filters { range, count, min_idle, consumer } = filters;
    let is_idle = |(_, pending): &(StreamId, &Pending)| pending.is_idle(min_idle, now);
    let deferred = reply.deferred();
    let mut written = 0;
    let write = |(id, pending): (StreamId, &Pending)| {
        reply.array(4);
        reply::id(reply, id);
        reply.bulk(group.owner_name(pending));
        let idle = now.saturating_sub(pending.delivered_at).max(0);
        reply.int(if pending.is_released() { -1 } else { idle });
        reply.int(pending.deliveries as i64);
        written += 1;
    };
    match consumer.map(|name| group.find_consumer(name)) {
        None => group.pending_in(range).filter(is_idle).take(count).for_each(write),
        Some(Some(id)) => group.pending_of(id, range).filter(is_idle).take(count).for_each(write),
        Some(None) => {}
    }
    reply.finish_array(deferred, written);
}
