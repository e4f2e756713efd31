//! Serializes a stream, in one call or incrementally.
//!
//! Both use a [`Cursor`], which records its position by key: the last node or pending entry
//! written, and the current group and consumer. Resuming therefore costs one tree lookup, wherever
//! the last slice ended.
//!
//! Deliberately absent: the type byte, and the destination of the slices.

use std::borrow::Cow;
use std::ops::Bound;

use ringfort_collections::Stream;
use ringfort_collections::stream::{
    Consumer, ConsumerId, Group, Pending, Producer, Producers, StreamId,
};

use super::{ENTRIES_READ_UNKNOWN, NEVER};
use crate::DropSome;
use crate::rdb::slices::Slices;
use crate::rdb::value::{Format, type_byte};
use crate::rdb::{length, string};

/// Appends a stream's whole RDB encoding to `out`, without the type byte.
pub fn write(out: &mut Vec<u8>, stream: &Stream, format: Format) {
    let stream = storable(Cow::Borrowed(stream), format);
    let is_done = Cursor::default().write_some(out, &stream, format, usize::MAX);
    debug_assert!(is_done);
}

/// Returns the stream without released entries, if `format` cannot store them.
fn storable(mut stream: Cow<'_, Stream>, format: Format) -> Cow<'_, Stream> {
    if stream.groups.has_released() && super::type_byte(&stream, format) < type_byte::STREAM_5 {
        stream.to_mut().groups.for_each_mut(|_, group| group.adopt_released());
    }
    stream
}

/// Serializes a clone of a stream incrementally, while the original keeps changing.
#[derive(Debug)]
pub struct StreamSlices {
    stream: Stream,
    format: Format,
    cursor: Cursor,
}

impl StreamSlices {
    pub fn new(stream: Stream, format: Format) -> Self {
        let stream = storable(Cow::Owned(stream), format).into_owned();
        StreamSlices { stream, format, cursor: Cursor::default() }
    }
}

impl Slices for StreamSlices {
    /// Serializes the next part of a stream, of about `bytes_max` bytes, and returns whether the
    /// stream is complete. A part ends after a node, a pending entry, a producer, or the header of
    /// a group or consumer.
    fn write_some(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> bool {
        self.cursor.write_some(out, &self.stream, self.format, bytes_max)
    }
}

impl DropSome for StreamSlices {
    fn drop_some(&mut self, budget: usize) -> bool {
        self.stream.drop_some(budget)
    }
}

/// The progress of serializing a stream. It must be used with the same stream each time.
#[derive(Debug)]
struct Cursor {
    place: WritePhase,
    /// The name of the consumer group being serialized or last serialized, as an exclusive lower
    /// bound for the next one.
    group: Bound<Box<[u8]>>,
    /// The name of the last producer that was serialized.
    producer: Bound<Box<[u8]>>,
}

/// The point at which the incremental RDB serialization of a stream resumes: its nodes, or a part
/// of a consumer group.
#[derive(Clone, Copy, Debug)]
enum WritePhase {
    Start,
    /// Serialize the stream's nodes from this key onwards, then its counters.
    Nodes(Bound<StreamId>),
    /// Serialize the stream's next consumer group after [`Cursor::group`].
    Group,
    /// Serialize the consumer group's pending entries from this ID onwards, then the number of
    /// consumers.
    Pending(Bound<StreamId>),
    /// Serialize the group's next consumer after this one, or the first for `None`.
    Consumer(Option<ConsumerId>),
    /// Serialize this consumer's pending IDs, from the bound onwards.
    Ids(ConsumerId, Bound<StreamId>),
    /// Serialize the group's released entries, from this position in their queue onwards.
    Released(Bound<ConsumerId>),
    /// Serialize the producers after [`Cursor::producer`], then their counters.
    Producers,
    End,
}

impl Default for Cursor {
    fn default() -> Self {
        Cursor { place: WritePhase::Start, group: Bound::Unbounded, producer: Bound::Unbounded }
    }
}

impl Cursor {
    /// Appends about `bytes_max` more bytes of the RDB encoding of `stream` to `out`, and returns
    /// whether the stream is complete. See [`Slices::write_some`].
    fn write_some(
        &mut self,
        out: &mut Vec<u8>,
        stream: &Stream,
        format: Format,
        bytes_max: usize,
    ) -> bool {
        let type_byte = super::type_byte(stream, format);
        let is_extended = type_byte == type_byte::STREAM_5;
        let unused = Producers::default();
        let producers = stream.producers.as_deref().unwrap_or(&unused);
        let full = out.len().saturating_add(bytes_max.max(1));
        loop {
            self.place = match self.place {
                WritePhase::Start => {
                    length::write(out, stream.log.nodes_len() as u64);
                    WritePhase::Nodes(Bound::Unbounded)
                }
                WritePhase::Nodes(start) => {
                    for (key, node) in stream.log.nodes_from(start) {
                        if out.len() >= full {
                            return false;
                        }
                        string::write_plain(out, &key.to_bytes());
                        string::write(out, node, format.compress);
                        self.place = WritePhase::Nodes(Bound::Excluded(key));
                    }
                    if out.len() >= full {
                        return false;
                    }
                    write_counters(out, stream, type_byte);
                    WritePhase::Group
                }
                WritePhase::Group => {
                    let start = self.group.as_ref().map(|name| &name[..]);
                    let Some((name, group)) = stream.groups.iter_from(start).next() else {
                        if !is_extended {
                            return true;
                        }
                        length::write(out, producers.limits().duration_seconds);
                        length::write(out, producers.limits().records_max);
                        length::write(out, producers.count() as u64);
                        self.place = WritePhase::Producers;
                        continue;
                    };
                    if out.len() >= full {
                        return false;
                    }
                    string::write(out, name, format.compress);
                    write_group_head(out, group, type_byte);
                    self.group = Bound::Excluded(name.into());
                    WritePhase::Pending(Bound::Unbounded)
                }
                WritePhase::Pending(start) => {
                    let group = self.group(stream);
                    for (id, pending) in group.pending_in((start, Bound::Unbounded)) {
                        if out.len() >= full {
                            return false;
                        }
                        write_pending(out, id, pending);
                        self.place = WritePhase::Pending(Bound::Excluded(id));
                    }
                    if out.len() >= full {
                        return false;
                    }
                    length::write(out, group.consumers_len() as u64);
                    WritePhase::Consumer(None)
                }
                WritePhase::Consumer(last) => {
                    let group = self.group(stream);
                    let start = last.map_or(Bound::Unbounded, |last| {
                        Bound::Excluded(group.consumer(last).name())
                    });
                    match group.consumers_from(start).next() {
                        None if is_extended => {
                            length::write(out, group.released_len() as u64);
                            WritePhase::Released(Bound::Unbounded)
                        }
                        None => WritePhase::Group,
                        Some(_) if out.len() >= full => return false,
                        Some((id, consumer)) => {
                            string::write(out, consumer.name(), format.compress);
                            write_consumer_head(out, consumer, type_byte);
                            WritePhase::Ids(id, Bound::Unbounded)
                        }
                    }
                }
                WritePhase::Ids(consumer, start) => {
                    let ids = self.group(stream).consumer(consumer);
                    for id in ids.pending_ids_in((start, Bound::Unbounded)) {
                        if out.len() >= full {
                            return false;
                        }
                        out.extend_from_slice(&id.to_bytes());
                        self.place = WritePhase::Ids(consumer, Bound::Excluded(id));
                    }
                    WritePhase::Consumer(Some(consumer))
                }
                WritePhase::Released(start) => {
                    for (position, id) in self.group(stream).released_from(start) {
                        if out.len() >= full {
                            return false;
                        }
                        out.extend_from_slice(&id.to_bytes());
                        self.place = WritePhase::Released(Bound::Excluded(position));
                    }
                    WritePhase::Group
                }
                WritePhase::Producers => {
                    let start = self.producer.clone();
                    for (name, producer) in
                        producers.iter_from(start.as_ref().map(|name| &name[..]))
                    {
                        if out.len() >= full {
                            return false;
                        }
                        write_producer(out, name, producer, format);
                        self.producer = Bound::Excluded(name.into());
                    }
                    length::write(out, producers.added);
                    length::write(out, producers.duplicates);
                    WritePhase::End
                }
                WritePhase::End => return true,
            };
        }
    }

    /// Returns the consumer group of `stream` that is being serialized. Panics if none has been
    /// started.
    fn group<'s>(&self, stream: &'s Stream) -> &'s Group {
        match &self.group {
            Bound::Excluded(name) => stream.groups.get(name).expect("the current group exists"),
            _ => unreachable!("a group's name is written before its contents"),
        }
    }
}

/// Writes the stream's length, last ID and counters, and the number of groups.
fn write_counters(out: &mut Vec<u8>, stream: &Stream, type_byte: u8) {
    let log = &stream.log;
    length::write(out, log.len());
    write_id(out, log.last_id);
    if type_byte >= type_byte::STREAM_2 {
        write_id(out, log.first_id());
        write_id(out, log.max_deleted_id);
        length::write(out, log.entries_added);
    }
    length::write(out, stream.groups.len() as u64);
}

/// Writes a consumer group's last delivered ID, its `entries_read` counter if the RDB type has one,
/// and its number of pending entries. These follow its name.
fn write_group_head(out: &mut Vec<u8>, group: &Group, type_byte: u8) {
    write_id(out, group.last_delivered_id);
    if type_byte >= type_byte::STREAM_2 {
        length::write(out, group.entries_read.unwrap_or(ENTRIES_READ_UNKNOWN));
    }
    length::write(out, group.pending_len() as u64);
}

fn write_pending(out: &mut Vec<u8>, id: StreamId, pending: &Pending) {
    out.extend_from_slice(&id.to_bytes());
    out.extend_from_slice(&pending.delivered_at.to_le_bytes());
    length::write(out, pending.deliveries);
}

/// Writes a stream consumer's seen time, its active time if the RDB type has one, and its number of
/// pending IDs. These follow its name.
fn write_consumer_head(out: &mut Vec<u8>, consumer: &Consumer, type_byte: u8) {
    out.extend_from_slice(&consumer.seen_at.to_le_bytes());
    if type_byte >= type_byte::STREAM_3 {
        out.extend_from_slice(&consumer.active_at.unwrap_or(NEVER).to_le_bytes());
    }
    length::write(out, consumer.pending_len() as u64);
}

fn write_producer(out: &mut Vec<u8>, name: &[u8], producer: &Producer, format: Format) {
    string::write(out, name, format.compress);
    length::write(out, producer.records().len() as u64);
    for (iid, id) in producer.records() {
        string::write(out, iid, format.compress);
        write_id(out, id);
    }
}

fn write_id(out: &mut Vec<u8>, id: StreamId) {
    length::write(out, id.ms);
    length::write(out, id.seq);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringfort_collections::stream::{NewId, NodeLimits, Trim, TrimThreshold};

    use super::*;

    const LIMITS: NodeLimits = NodeLimits { bytes: 200, entries: 7 };
    /// An upper bound on the serialized size of a stream node, a pending entry, or a group or
    /// consumer header in these tests.
    const PIECE_BYTES_MAX: usize = 400;

    #[derive(Clone, Debug)]
    enum Step {
        Append(usize),
        Delete(u64),
        Trim(u64),
        Deliver(&'static [u8], &'static [u8], u64, u64),
        Acknowledge(&'static [u8], u64, u64),
        RemoveConsumer(&'static [u8], &'static [u8]),
        RemoveGroup(&'static [u8]),
        Release(&'static [u8], u64),
        Record(&'static [u8], &'static [u8]),
    }

    /// Generates group and consumer names, including the empty name, which sorts first.
    fn name() -> impl Strategy<Value = &'static [u8]> {
        prop::sample::select(vec![&b""[..], b"11", b"a", b"name"])
    }

    fn step() -> impl Strategy<Value = Step> {
        let id = || 0u64..300;
        prop_oneof![
            9 => (0usize..150).prop_map(Step::Append),
            3 => id().prop_map(Step::Delete),
            1 => id().prop_map(Step::Trim),
            6 => (name(), name(), id(), 0u64..150)
                .prop_map(|(group, consumer, id, count)| Step::Deliver(group, consumer, id, count)),
            3 => (name(), id(), 0u64..150)
                .prop_map(|(group, id, count)| Step::Acknowledge(group, id, count)),
            1 => (name(), name()).prop_map(|(group, name)| Step::RemoveConsumer(group, name)),
            1 => name().prop_map(Step::RemoveGroup),
            3 => (name(), id()).prop_map(|(group, id)| Step::Release(group, id)),
            2 => (name(), name()).prop_map(|(producer, iid)| Step::Record(producer, iid)),
        ]
    }

    fn apply(stream: &mut Stream, step: &Step) {
        let id = |ms| StreamId::new(ms, 0);
        match *step {
            Step::Append(len) => {
                let new = NewId::Exact(id(stream.log.last_id.ms + 1));
                let value = vec![b'x'; len];
                let pair = [&b"field"[..], &value].into_iter();
                stream.log.append(new, pair, &LIMITS).unwrap();
            }
            Step::Delete(ms) => {
                stream.log.delete(id(ms));
            }
            Step::Trim(count) => {
                let trim =
                    Trim { keep: TrimThreshold::Newest(count), approximate: false, limit: 0 };
                stream.log.trim(&trim);
            }
            Step::Deliver(name, consumer, from, count) => {
                stream.groups.insert(name, Group::new(id(from), Some(count)));
                let mut group = stream.groups.get_mut(name).unwrap();
                let found = group.find_consumer(consumer);
                let consumer = found.unwrap_or_else(|| group.create_consumer(consumer, 9).unwrap());
                for ms in from..from + count {
                    let pending = Pending { delivered_at: 5, deliveries: count, consumer };
                    group.set_pending(id(ms), pending);
                    group.consumer_active(consumer, ms as i64);
                }
            }
            Step::Acknowledge(name, from, count) => {
                let Some(mut group) = stream.groups.get_mut(name) else { return };
                (from..from + count).for_each(|ms| {
                    group.acknowledge(id(ms));
                });
            }
            Step::RemoveConsumer(name, consumer) => {
                let Some(mut group) = stream.groups.get_mut(name) else { return };
                group.remove_consumer(consumer);
            }
            Step::RemoveGroup(name) => {
                stream.groups.remove(name);
            }
            Step::Release(name, ms) => {
                let Some(mut group) = stream.groups.get_mut(name) else { return };
                group.release(id(ms), 1);
            }
            Step::Record(producer, iid) => {
                stream.producers.get_or_insert_default().record(producer, iid, stream.log.last_id);
            }
        }
    }

    proptest! {
        #[test]
        fn slices_match_a_single_write_despite_concurrent_changes(
            steps in prop::collection::vec(step(), 0..120),
            slices_bytes_max in prop::collection::vec(
                prop_oneof![0usize..60, 0usize..2000, Just(usize::MAX)], 1..9),
            version in prop::sample::select(vec![9, 10, 11, 14]),
            compress: bool,
        ) {
            let format = Format { version, compress };
            let (before, later) = steps.split_at(steps.len() / 2);
            let mut later = later.iter().cycle();
            let mut stream = Stream::default();
            before.iter().for_each(|step| apply(&mut stream, step));
            let mut expected = Vec::new();
            write(&mut expected, &stream, format);
            let mut slices = StreamSlices::new(stream.clone(), format);
            let mut out = vec![1, 2, 3];
            for bytes_max in slices_bytes_max.into_iter().cycle() {
                let start = out.len();
                let is_done = slices.write_some(&mut out, bytes_max);
                let bytes = out.len() - start;
                prop_assert!(bytes > 0 && bytes < bytes_max.saturating_add(PIECE_BYTES_MAX));
                prop_assert!(is_done || bytes >= bytes_max);
                if is_done {
                    break;
                }
                if let Some(step) = later.next() {
                    apply(&mut stream, step);
                }
            }
            prop_assert_eq!(&out[3..], &expected[..]);
            prop_assert!(slices.write_some(&mut out, 1));
            prop_assert_eq!(out.len(), expected.len() + 3);
            while slices.drop_some(10) {}
        }
    }
}
