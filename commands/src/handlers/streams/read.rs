//! XREAD and XREADGROUP.
//!
//! With BLOCK, a command that finds no entries blocks its client. Even then, XREADGROUP creates its
//! consumer and updates the consumer's last-seen time.

use ringfort_collections::Stream;
use ringfort_collections::stream::{ConsumerId, EntryLog, Group, Pending, StreamId};
use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::Reply;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::{CommandResult, Error, ErrorKind};
use ringfort_store::Key;

use super::check_entries;
use super::propagation::{self, Claim};
use super::read_options::{self, GroupReadStart, XreadOptions};
use super::{count_group_changes, edit, group_changed, reply, seen_consumer, stream_of};
use crate::cost;
use crate::handlers::context::{Cx, TimeoutReply};
use crate::table::{Command, WaitsFor};

/// Implements `XREAD [COUNT n] [BLOCK ms] STREAMS key … id …`.
pub fn xread(cx: &mut Cx, args: &Args) -> CommandResult {
    let options = XreadOptions::parse(args, false, cx.keys.now)?;
    let mut wanted = Vec::new();
    for (name, text) in options.streams() {
        let key = cx.keys.key(name);
        let stream = super::read(&mut cx.keys, &key)?;
        let after = read_options::of_xread(text, stream.map(|stream| &stream.log))?;
        if stream.is_some_and(|stream| has_after(&stream.log, after)) {
            wanted.push((key, after));
        }
    }
    if wanted.is_empty() {
        return nothing(cx, &options);
    }
    begin_streams(&mut cx.reply, wanted.len());
    for (key, after) in wanted {
        begin_stream(&mut cx.reply, &key);
        match cx.keys.peek(&key).and_then(|entry| stream_of(entry.value())) {
            Some(stream) => {
                let start = after.next().unwrap_or(StreamId::MAX);
                let count = reply::limit(options.count);
                check_entries(&stream.log, start..=StreamId::MAX, count, cost::LOOKUP)?;
                let entries = stream.log.range(start..=StreamId::MAX);
                reply::entries(&mut cx.reply, entries, options.count);
            }
            None => cx.reply.array(0),
        }
    }
    Ok(())
}

/// Implements `XREADGROUP GROUP group consumer [COUNT n] [BLOCK ms] [CLAIM ms] [NOACK] STREAMS key
/// … id …`.
pub fn xreadgroup(cx: &mut Cx, args: &Args) -> CommandResult {
    let options = XreadOptions::parse(args, true, cx.keys.now)?;
    let (group, consumer) = options.group.expect("the parser requires GROUP for XREADGROUP");
    let mut streams = Vec::new();
    let mut has_any = false;
    let claim_until = options.claim.map(|min_idle| cx.keys.now.saturating_sub(min_idle));
    for (name, text) in options.streams() {
        let key = cx.keys.key(name);
        if claim_until.is_some() {
            index_delivery_times(&mut cx.keys, &key, group)?;
        }
        let stream = super::read(&mut cx.keys, &key)?;
        let found = stream.and_then(|stream| Some((&stream.log, stream.groups.get(group)?)));
        let (log, found) = found.ok_or_else(|| no_group(name, group))?;
        let wanted = read_options::of_xreadgroup(text)?;
        if is_served(log, found, wanted, claim_until) {
            has_any = true;
            let count = reply::limit(options.count);
            if wanted == GroupReadStart::New {
                check_entries(log, found.last_delivered_id..=StreamId::MAX, count, cost::EDIT)?;
            }
            if wanted != GroupReadStart::New || claim_until.is_some() {
                cost::check(found.pending_len().min(count), cost::EDIT)?;
            }
        }
        streams.push((key, wanted));
    }
    let reader =
        Reader { group, consumer, count: options.count, no_ack: options.no_ack, claim_until };
    if !has_any {
        for (key, wanted) in streams {
            reader.read(cx, &key, wanted)?;
        }
        return nothing(cx, &options);
    }
    let deferred = cx.reply.deferred();
    let mut served = 0;
    for (key, wanted) in streams {
        served += usize::from(reader.read(cx, &key, wanted)?);
    }
    match cx.reply.is_resp3() {
        true => cx.reply.finish_map(deferred, served),
        false => cx.reply.finish_array(deferred, served),
    }
    Ok(())
}

/// Handles an XREAD or XREADGROUP that found no entries: blocks if BLOCK was given, and otherwise
/// replies with a null array.
fn nothing(cx: &mut Cx, options: &XreadOptions) -> CommandResult {
    match options.block {
        Some(deadline) => cx.wait(deadline, TimeoutReply::NullArray),
        None => cx.reply.null_array(),
    }
    Ok(())
}

/// Writes the header of an XREAD reply for `count` streams: a map in RESP3, or an array of pairs in
/// RESP2.
fn begin_streams(reply: &mut Reply, count: usize) {
    if reply.is_resp3() { reply.map(count) } else { reply.array(count) }
}

fn begin_stream(reply: &mut Reply, key: &Key) {
    if !reply.is_resp3() {
        reply.array(2);
    }
    reply.bulk(key.bytes);
}

fn has_after(log: &EntryLog, id: StreamId) -> bool {
    // Cheap check first: `last_id` is an upper bound for the last undeleted entry, and usually
    // equals it.
    log.last_id > id
        && id.next().is_some_and(|start| log.range(start..=StreamId::MAX).next().is_some())
}

/// Whether XREADGROUP has a reply for a stream. For `claim_until`, see [`Reader::claim_until`].
fn is_served(
    log: &EntryLog,
    group: &Group,
    wanted: GroupReadStart,
    claim_until: Option<i64>,
) -> bool {
    wanted != GroupReadStart::New
        || has_after(log, group.last_delivered_id)
        || claim_until.is_some_and(|time| group.delivered_until(time).any(|id| log.contains(id)))
}

/// Prepares the group for finding its idle entries, if the stream and the group exist.
fn index_delivery_times(keys: &mut Keys, key: &Key, group: &[u8]) -> CommandResult {
    let stream = keys.peek(key).and_then(|entry| stream_of(entry.value()));
    if stream.and_then(|it| it.groups.get(group)).is_some_and(|it| !it.has_delivery_time_index()) {
        edit(keys, key, |it| it.groups.get_mut(group).map(|mut it| it.index_delivery_times()))?;
    }
    Ok(())
}

fn no_group(key: &[u8], group: &[u8]) -> Error {
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    Error::text(format!(
        "NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP option"
    ))
    .with_kind(ErrorKind::State)
}

/// The group, consumer and options of an XREADGROUP call.
struct Reader<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
    count: usize,
    no_ack: bool,
    /// With CLAIM: pending entries that were last delivered up to this time are taken over.
    claim_until: Option<i64>,
}

/// The changes that XREADGROUP made to one stream.
#[derive(Default)]
struct Changes {
    /// Whether XREADGROUP included the stream in its reply.
    served: bool,
    /// Whether XREADGROUP created the reading consumer.
    created: bool,
    /// The consumer group's new last delivered ID and `entries-read` counter (`None` if unknown),
    /// if XREADGROUP delivered new entries.
    progress: Option<(StreamId, Option<u64>)>,
    /// Whether XREADGROUP took over idle entries.
    has_claimed: bool,
    claims: Vec<Claim>,
}

/// The delivery of one stream's entries to a consumer.
struct Delivery<'a, 'r> {
    reply: &'a mut Reply<'r>,
    log: &'a EntryLog,
    group: &'a mut Group,
    consumer: ConsumerId,
    now: i64,
    /// Collects the changes to pending entries, if they are propagated.
    claims: Option<&'a mut Vec<Claim>>,
}

impl Delivery<'_, '_> {
    fn set_pending(&mut self, id: StreamId, deliveries: u64) {
        let pending = Pending { delivered_at: self.now, deliveries, consumer: self.consumer };
        self.group.set_pending(id, pending);
        self.group.consumer_active(self.consumer, self.now);
        if let Some(claims) = &mut self.claims {
            claims.push(Claim::of(self.group, id, pending));
        }
    }
}

impl Reader<'_> {
    /// Runs XREADGROUP on the stream at `key`: replies with its new entries or the consumer's
    /// pending ones, as `wanted` says. Creates the consumer if needed, updates its last-seen time,
    /// and propagates the group's changes. Returns `false`, leaving the stream out of the reply, if
    /// new entries were wanted and there are none.
    fn read(&self, cx: &mut Cx, key: &Key, wanted: GroupReadStart) -> Result<bool, Error> {
        let (now, is_propagating) = (cx.keys.now, cx.keys.keyspace.propagated.enabled);
        let reply = &mut cx.reply;
        let changes = edit(&mut cx.keys, key, |stream| {
            let Stream { log, groups, .. } = stream;
            let mut changes = Changes::default();
            let Some(mut group) = groups.get_mut(self.group) else { return changes };
            let consumer = seen_consumer(&mut group, self.consumer, now, &mut changes.created);
            // Check again, because a stream that is listed twice may have no new entries the second
            // time.
            changes.served = is_served(log, &group, wanted, self.claim_until);
            if !changes.served {
                return changes;
            }
            begin_stream(reply, key);
            match wanted {
                GroupReadStart::After(id) => {
                    self.history(reply, log, &mut group, consumer, id, now)
                }
                GroupReadStart::New => {
                    let deferred = reply.deferred();
                    let mut delivery = Delivery {
                        reply,
                        log,
                        group: &mut group,
                        consumer,
                        now,
                        claims: is_propagating.then_some(&mut changes.claims),
                    };
                    let claimed = self.claim_idle(&mut delivery);
                    let new = self.deliver(&mut delivery, reply::limit(self.count) - claimed);
                    reply.finish_array(deferred, claimed + new);
                    changes.has_claimed = claimed > 0;
                    changes.progress =
                        (new > 0).then_some((group.last_delivered_id, group.entries_read));
                }
            }
            changes
        })?;
        let changes = changes.unwrap_or_default();
        self.publish(&mut cx.keys, key, &changes);
        Ok(changes.served)
    }

    /// Runs the CLAIM option: replies with idle pending entries, longest idle first, and assigns
    /// them to the consumer. Returns their number. As in Redis, deleted entries stay as they are.
    fn claim_idle(&self, delivery: &mut Delivery) -> usize {
        let Some(time) = self.claim_until else { return 0 };
        let log = delivery.log;
        let idle = delivery.group.delivered_until(time).filter_map(|id| log.get(id));
        let entries: Vec<_> = idle.take(reply::limit(self.count)).collect();
        for entry in &entries {
            let old = *delivery.group.pending(entry.id).expect("an idle entry is pending");
            let idle_ms = delivery.now.saturating_sub(old.delivered_at);
            reply::claimed_entry(delivery.reply, entry, idle_ms, old.deliveries);
            delivery.set_pending(entry.id, old.next_deliveries());
        }
        entries.len()
    }

    /// Runs XREADGROUP with `>`: replies with up to `count` entries after the group's last
    /// delivered ID, advances that ID, and returns their number. Unless NOACK is set, they become
    /// pending.
    fn deliver(&self, delivery: &mut Delivery, count: usize) -> usize {
        let Some(start) = delivery.group.last_delivered_id.next() else { return 0 };
        let (log, mut written) = (delivery.log, 0);
        for entry in log.range(start..=StreamId::MAX).take(count) {
            delivery.group.advance(entry.id, log);
            match self.claim_until {
                Some(_) => reply::claimed_entry(delivery.reply, &entry, 0, 0),
                None => reply::entry(delivery.reply, &entry),
            }
            written += 1;
            if !self.no_ack {
                delivery.set_pending(entry.id, 1);
            }
        }
        written
    }

    /// Runs XREADGROUP with an explicit ID: replies with the consumer's pending entries after
    /// `after`, up to COUNT, with null for the fields of a deleted entry. As in Redis, this updates
    /// their delivery time and count locally but is not propagated.
    fn history(
        &self,
        reply: &mut Reply,
        log: &EntryLog,
        group: &mut Group,
        consumer: ConsumerId,
        after: StreamId,
        now: i64,
    ) {
        let start = after.next().unwrap_or(StreamId::MAX);
        let pending: Vec<(StreamId, u64)> = group
            .pending_of(consumer, start..=StreamId::MAX)
            .map(|(id, pending)| (id, pending.next_deliveries()))
            .take(reply::limit(self.count))
            .collect();
        reply.array(pending.len());
        for (id, deliveries) in pending {
            match log.get(id) {
                Some(entry) => {
                    reply::entry(reply, &entry);
                    group.set_delivery(id, now, deliveries);
                }
                None => {
                    reply.array(2);
                    reply::id(reply, id);
                    reply.null_array();
                }
            }
        }
    }

    fn publish(&self, keys: &mut Keys, key: &Key, changes: &Changes) {
        if changes.created {
            group_changed(keys, key, "xgroup-createconsumer");
            // Otherwise, a propagated XCLAIM creates the consumer on replicas.
            if changes.claims.is_empty() {
                propagation::consumer_created(keys, key, self.group, self.consumer);
            }
        }
        count_group_changes(keys, key, usize::from(changes.has_claimed));
        propagation::claims(keys, key, self.group, &changes.claims);
        if let Some((last_delivered_id, entries_read)) = changes.progress {
            count_group_changes(keys, key, 1);
            propagation::progress(keys, key, self.group, last_delivered_id, entries_read);
        } else if changes.served {
            // Rereading pending entries changes their delivery time and count.
            keys.invalidate(key);
        }
    }
}

/// Returns whether a blocked XREAD or XREADGROUP can now reply for `key`, with entries or with an
/// error. XREADGROUP fails if the key or group was deleted. XREAD keeps waiting for the stream to
/// exist.
pub fn is_ready(command: &Command, keys: &mut Keys, key: &Key) -> bool {
    let is_group = command.spec.waits_for == WaitsFor::EntriesForGroup;
    let Ok(options) = XreadOptions::parse(&command.args, is_group, keys.now) else { return true };
    // A stream may be listed several times, with different IDs.
    let mut ids = options.streams().filter(|(name, _)| *name == key.bytes).map(|(_, text)| text);
    let claim_until = options.claim.map(|min_idle| keys.now.saturating_sub(min_idle));
    // The stream may have been replaced since the client blocked.
    if let (Some(_), Some((group, _))) = (claim_until, options.group)
        && index_delivery_times(keys, key, group).is_err()
    {
        return true;
    }
    let stream = keys.peek(key).and_then(|entry| stream_of(entry.value()));
    ids.any(|text| match options.group {
        None => stream.is_some_and(|stream| {
            let after = read_options::of_xread(text, Some(&stream.log));
            after.is_ok_and(|after| has_after(&stream.log, after))
        }),
        Some((group, _)) => {
            let found = stream.and_then(|stream| Some((&stream.log, stream.groups.get(group)?)));
            found.is_none_or(|(log, group)| {
                let wanted = read_options::of_xreadgroup(text);
                wanted.map_or(true, |wanted| is_served(log, group, wanted, claim_until))
            })
        }
    })
}

/// Returns whether the XREADGROUP `args` has the CLAIM option.
pub fn claims_idle_entries(args: &Args) -> bool {
    XreadOptions::parse(args, true, 0).is_ok_and(|options| options.claim.is_some())
}

/// Returns the XREAD arguments with each `$` replaced by the stream's current last ID. A blocked
/// client then waits for the entries added after it blocked.
pub fn resolve_last_ids(keys: &mut Keys, args: &Args) -> OwnedArgs {
    let Ok(options) = XreadOptions::parse(args, false, keys.now) else {
        return OwnedArgs::from(*args);
    };
    let first_id = args.len() - options.streams().count();
    let mut settled = OwnedArgs::new(args.iter().take(first_id));
    for (name, text) in options.streams() {
        if text != b"$" {
            settled.push(text);
            continue;
        }
        let key = keys.key(name);
        let stream = keys.peek(&key).and_then(|entry| stream_of(entry.value()));
        let last_id = stream.map_or(StreamId::MIN, |stream| stream.log.last_id);
        last_id.with_text(|text| settled.push(text));
    }
    settled
}
