//! Writes stream IDs and entries to replies.

use ringfort_collections::stream::{Entry, StreamId};
use ringfort_resp::Reply;

pub(super) fn id(reply: &mut Reply, id: StreamId) {
    id.with_text(|text| reply.bulk(text));
}

/// Writes a stream entry as a two-element array: its ID, and a flat array of its fields and values.
pub(super) fn entry(reply: &mut Reply, entry: &Entry) {
    reply.array(2);
    id_and_fields(reply, entry);
}

/// Writes an entry for XREADGROUP with CLAIM, which adds its idle time in milliseconds and the
/// number of its earlier deliveries.
pub(super) fn claimed_entry(reply: &mut Reply, entry: &Entry, idle_ms: i64, deliveries: u64) {
    reply.array(4);
    id_and_fields(reply, entry);
    reply.int(idle_ms);
    reply.int(deliveries as i64);
}

fn id_and_fields(reply: &mut Reply, entry: &Entry) {
    id(reply, entry.id);
    reply.array(entry.len() * 2);
    for (field, value) in entry.fields() {
        reply.element(field);
        reply.element(value);
    }
}

/// Writes an array of up to `count` stream entries, or of all of them if `count` is 0.
pub(super) fn entries<'e>(
    reply: &mut Reply,
    entries: impl Iterator<Item = Entry<'e>> + Clone,
    count: usize,
) {
    let entries = entries.take(limit(count));
    if reply.is_streamed() {
        reply.array(entries.clone().count());
        return entries.for_each(|each| entry(reply, &each));
    }
    let deferred = reply.deferred();
    let mut written = 0;
    for each in entries {
        entry(reply, &each);
        written += 1;
    }
    reply.finish_array(deferred, written);
}

/// Converts a COUNT argument, where 0 means no limit, to a maximum number of elements.
pub(super) fn limit(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}
