//! XCLAIM and XAUTOCLAIM, which transfer pending entries to another consumer.
//!
//! A pending entry whose stream entry was deleted cannot be claimed, and is removed from the
//! pending list instead. That is propagated as an XCLAIM, which has the same result on replicas.

use ringfort_collections::Stream;
use ringfort_collections::stream::{Group, Pending, StreamId};
use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_store::Key;

use super::propagation::{self, Claim};
use super::{
    count_group_changes, edit, group_changed, ids, no_group, read, release, reply, seen_consumer,
};
use crate::cost;
use crate::handlers::context::Cx;

const XCLAIM_MIN_IDLE: Error = Error::new("ERR Invalid min-idle-time argument for XCLAIM");
const XAUTOCLAIM_MIN_IDLE: Error = Error::new("ERR Invalid min-idle-time argument for XAUTOCLAIM");
const COUNT: Error = Error::new("ERR COUNT must be > 0");

/// The number of entries that XAUTOCLAIM claims without a COUNT option.
const COUNT_DEFAULT: i64 = 100;
const COUNT_MAX: i64 = i64::MAX / 16;
const ATTEMPTS_PER_CLAIM: usize = 10;

/// The parsed arguments of XCLAIM.
#[derive(Default)]
struct XclaimOptions {
    ids: Vec<StreamId>,
    /// The `min-idle-time` of XCLAIM: the minimum time since a pending entry's last delivery, in
    /// milliseconds.
    min_idle: i64,
    delivered_at: i64,
    deliveries: Option<u64>,
    force: bool,
    just_id: bool,
    last_id: StreamId,
}

impl XclaimOptions {
    /// Parses the arguments of XCLAIM after the consumer name.
    fn parse(args: &Args, now: i64) -> Result<XclaimOptions, Error> {
        let min_idle = number::parse_integer(args.at(4)).ok_or(XCLAIM_MIN_IDLE)?.max(0);
        let ids: Vec<_> = args.from(5).iter().map_while(|text| ids::strict(text).ok()).collect();
        let mut at = 5 + ids.len();
        let mut options = XclaimOptions { ids, min_idle, delivered_at: now, ..Default::default() };
        while at < args.len() {
            match args.get(at + 1) {
                _ if args.is(at, "force") => options.force = true,
                _ if args.is(at, "justid") => options.just_id = true,
                Some(value) if options.valued(args, at, value, now)? => at += 1,
                _ => {
                    let option = String::from_utf8_lossy(args.at(at));
                    return Err(Error::text(format!("ERR Unrecognized XCLAIM option '{option}'")));
                }
            }
            at += 1;
        }
        Ok(options)
    }

    /// Parses the XCLAIM option at position `at`, which is followed by `value`. Returns `false` if
    /// it is not a known option that takes a value.
    fn valued(&mut self, args: &Args, at: usize, value: &[u8], now: i64) -> Result<bool, Error> {
        let integer = |name: &str| {
            number::parse_integer(value).ok_or_else(|| {
                Error::text(format!("ERR Invalid {name} option argument for XCLAIM"))
            })
        };
        // Replace a negative or future time with the current time. The client's clock may be ahead.
        let possible = |time: i64| if (0..=now).contains(&time) { time } else { now };
        if args.is(at, "idle") {
            self.delivered_at = possible(now.wrapping_sub(integer("IDLE")?));
        } else if args.is(at, "time") {
            self.delivered_at = possible(integer("TIME")?);
        } else if args.is(at, "retrycount") {
            self.deliveries = u64::try_from(integer("RETRYCOUNT")?).ok();
        } else if args.is(at, "lastid") {
            self.last_id = ids::strict(value)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

/// The changes that XCLAIM or XAUTOCLAIM made to a consumer group, which must be propagated.
#[derive(Default)]
struct Changes {
    /// Whether XCLAIM or XAUTOCLAIM created the claiming consumer.
    created: bool,
    claims: Vec<Claim>,
    /// The released entries that were dropped because they are deleted. They have no consumer for
    /// an XCLAIM to name.
    dropped: Vec<StreamId>,
    /// The consumer group's last delivered ID and read count, to be propagated separately. `None`
    /// unless XCLAIM's LASTID advanced the ID and no propagated XCLAIM carries it.
    progress: Option<(StreamId, Option<u64>)>,
}

/// Implements `XCLAIM key group consumer min-idle-time id [id …] [IDLE ms | TIME ms]
/// [RETRYCOUNT n] [FORCE] [JUSTID] [LASTID id]`.
pub fn xclaim(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let (name, now) = (args.at(2), cx.keys.now);
    check_group(cx, &key, name)?;
    cost::check(args.len(), cost::EDIT)?;
    let options = XclaimOptions::parse(args, now)?;
    if release::is_propagated_release(&cx.keys, args) {
        release::apply_propagated(&mut cx.keys, &key, name, options.ids, options.deliveries)?;
        cx.reply.array(0);
        return Ok(());
    }
    let reply = &mut cx.reply;
    let changes = edit(&mut cx.keys, &key, |stream| {
        let Stream { log, groups, .. } = stream;
        let mut changes = Changes::default();
        let Some(mut group) = groups.get_mut(name) else {
            reply.array(0);
            return changes;
        };
        if options.last_id > group.last_delivered_id {
            group.last_delivered_id = options.last_id;
            changes.progress = Some((options.last_id, group.entries_read));
        }
        let consumer = seen_consumer(&mut group, args.at(3), now, &mut changes.created);
        let deferred = reply.deferred();
        let mut written = 0;
        for &id in &options.ids {
            let old = group.pending(id).copied();
            let Some(entry) = log.get(id) else {
                if let Some(old) = old {
                    drop_deleted(&mut group, id, old, &mut changes);
                    changes.progress = changes.progress.filter(|_| old.is_released());
                }
                continue;
            };
            let is_idle = old.is_none_or(|old| old.is_idle(options.min_idle, now));
            if !is_idle || old.is_none() && !options.force {
                continue;
            }
            let delivered = old.map_or(1, |old| old.deliveries);
            let deliveries = match options.deliveries {
                Some(count) => count,
                None if options.just_id => delivered,
                None => old.map_or(2, |old| old.next_deliveries()),
            };
            let pending = Pending { delivered_at: options.delivered_at, deliveries, consumer };
            claim(&mut group, id, pending, now, &mut changes);
            changes.progress = None;
            if options.just_id {
                reply::id(reply, id)
            } else {
                reply::entry(reply, &entry)
            }
            written += 1;
        }
        reply.finish_array(deferred, written);
        changes
    })?;
    publish(&mut cx.keys, &key, args, changes.unwrap_or_default());
    Ok(())
}

/// Implements `XAUTOCLAIM key group consumer min-idle-time start [COUNT n] [JUSTID]`.
pub fn xautoclaim(cx: &mut Cx, args: &Args) -> CommandResult {
    let min_idle = number::parse_integer(args.at(4)).ok_or(XAUTOCLAIM_MIN_IDLE)?.max(0);
    let start = ids::start(args.at(5))?;
    let (mut count, mut just_id) = (COUNT_DEFAULT, false);
    let mut at = 6;
    while at < args.len() {
        if args.is(at, "count") && at + 1 < args.len() {
            let given = number::parse_integer(args.at(at + 1));
            count = given.filter(|count| (1..=COUNT_MAX).contains(count)).ok_or(COUNT)?;
            at += 2;
        } else if args.is(at, "justid") {
            just_id = true;
            at += 1;
        } else {
            return Err(Error::SYNTAX);
        }
    }
    let key = cx.keys.key(args.at(1));
    let (name, now) = (args.at(2), cx.keys.now);
    let pending = check_group(cx, &key, name)?;
    cost::check(pending.min((count as usize).saturating_mul(2)), cost::EDIT)?;
    let reply = &mut cx.reply;
    let changes = edit(&mut cx.keys, &key, |stream| {
        let mut changes = Changes::default();
        let Some(mut group) = stream.groups.get_mut(name) else {
            write_scan(reply, StreamId::MIN, &[], &[], just_id, stream);
            return changes;
        };
        let consumer = seen_consumer(&mut group, args.at(3), now, &mut changes.created);
        let (mut claimed, mut deleted) = (Vec::new(), Vec::new());
        let mut next = Some(start);
        let mut attempts = (count as usize).saturating_mul(ATTEMPTS_PER_CLAIM);
        while let Some(from) = next
            && attempts > 0
            && claimed.len() + deleted.len() < count as usize
        {
            let first = group.pending_in(from..=StreamId::MAX).next();
            let Some((id, old)) = first.map(|(id, pending)| (id, *pending)) else {
                next = None;
                break;
            };
            attempts -= 1;
            next = id.next();
            if !stream.log.contains(id) {
                drop_deleted(&mut group, id, old, &mut changes);
                deleted.push(id);
            } else if old.is_idle(min_idle, now) {
                let deliveries = if just_id { old.deliveries } else { old.next_deliveries() };
                let pending = Pending { delivered_at: now, deliveries, consumer };
                claim(&mut group, id, pending, now, &mut changes);
                claimed.push(id);
            }
        }
        let cursor = next.and_then(|from| group.pending_in(from..=StreamId::MAX).next());
        let cursor = cursor.map_or(StreamId::MIN, |(id, _)| id);
        drop(group);
        write_scan(reply, cursor, &claimed, &deleted, just_id, stream);
        changes
    })?;
    publish(&mut cx.keys, &key, args, changes.unwrap_or_default());
    Ok(())
}

/// Writes the XAUTOCLAIM reply: the next cursor, the claimed entries and the IDs of deleted
/// entries.
fn write_scan(
    reply: &mut Reply,
    cursor: StreamId,
    claimed: &[StreamId],
    deleted: &[StreamId],
    just_id: bool,
    stream: &Stream,
) {
    reply.array(3);
    reply::id(reply, cursor);
    reply.array_of(claimed, |reply, &id| match stream.log.get(id) {
        Some(entry) if !just_id => reply::entry(reply, &entry),
        _ => reply::id(reply, id),
    });
    reply.array_of(deleted.iter().copied(), reply::id);
}

fn check_group(cx: &mut Cx, key: &Key, name: &[u8]) -> Result<usize, Error> {
    let group = read(&mut cx.keys, key)?.and_then(|stream| stream.groups.get(name));
    group.map(Group::pending_len).ok_or_else(|| no_group(key.bytes, name))
}

fn claim(group: &mut Group, id: StreamId, pending: Pending, now: i64, changes: &mut Changes) {
    group.set_pending(id, pending);
    group.consumer_active(pending.consumer, now);
    changes.claims.push(Claim::of(group, id, pending));
}

fn drop_deleted(group: &mut Group, id: StreamId, old: Pending, changes: &mut Changes) {
    match old.is_released() {
        true => changes.dropped.push(id),
        false => changes.claims.push(Claim::of(group, id, old)),
    }
    group.acknowledge(id);
}

fn publish(keys: &mut Keys, key: &Key, args: &Args, changes: Changes) {
    let (group, consumer) = (args.at(2), args.at(3));
    if changes.created {
        group_changed(keys, key, "xgroup-createconsumer");
        // The XCLAIMs propagated for deleted entries name their previous owners, so they may not
        // create this consumer on replicas.
        if !changes.claims.iter().any(|claim| claim.creates(consumer)) {
            propagation::consumer_created(keys, key, group, consumer);
        }
    }
    count_group_changes(keys, key, changes.claims.len() + changes.dropped.len());
    propagation::with_ids(keys, &[b"XACK", key.bytes, group], &changes.dropped);
    propagation::claims(keys, key, group, &changes.claims);
    if let Some((last_delivered_id, entries_read)) = changes.progress {
        count_group_changes(keys, key, 1);
        propagation::progress(keys, key, group, last_delivered_id, entries_read);
    }
}
