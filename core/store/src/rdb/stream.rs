//! The RDB encodings of streams: the nodes as stored in memory, the counters, and the consumer
//! groups with their pending entries.
//!
//! ```text
//! nodes: count | key (16 bytes, as a string) node (a string) ...
//! length | last id | [first id | greatest deleted id | entries added]                 since type
//! 19 groups: count | name | last delivered id | [entries read] ...                       since
//! type 19
//!     pending: count | id (16 bytes) delivery time (8 bytes) deliveries ...
//!     consumers: count | name | seen time | [active time] | pending: count | id ...   since type 21
//!     released by XNACK: count | id (16 bytes) ...                                    since type 27
//! deduplication limits: seconds | messages                                            since type
//! 26 producers: count | name | messages: count | name | id ... messages tracked in total |
//! duplicates detected ```
//!
//! IDs are two lengths unless marked as 16 bytes. Times are little-endian milliseconds.
//!
//! Type 27 is written only for streams that need it, and type 26 never. Older types omit the
//! producers, and give released entries to a consumer with an empty name.
//!
//! Source: files and payloads of the servers named in the tests; `src/rdb.c` of Redis 8.8.

mod producers;
mod writer;

use ringfort_collections::Stream;
use ringfort_collections::stream::{ConsumerId, Group, StreamId};
pub use writer::{StreamSlices, write};

use self::producers::ProducersDecoder;
use super::decoder::{Repeat, once};
use super::input::{DecodeError, Input};
use super::value::{Format, type_byte};
use super::version::{REDIS_14, VALKEY_80};
use super::{length, string};
use crate::{Collection, LargeValue};

/// The sentinel that an RDB stores for a stream consumer group whose `entries_read` counter is
/// unknown.
const ENTRIES_READ_UNKNOWN: u64 = u64::MAX;

/// The sentinel that an RDB stores as the active time of a stream consumer that never received an
/// entry.
const NEVER: i64 = -1;

/// Returns the RDB type that [`write()`] uses for a stream in this format.
pub fn type_byte(stream: &Stream, format: Format) -> u8 {
    match format.version {
        ..10 => type_byte::STREAM,
        10 => type_byte::STREAM_2,
        REDIS_14..VALKEY_80 if stream.is_extended() => type_byte::STREAM_5,
        _ => type_byte::STREAM_3,
    }
}

/// A decoder for a stream in an RDB that can resume when more input arrives.
#[derive(Default)]
pub(super) struct StreamDecoder {
    stream: Stream,
    nodes: Repeat,
    /// The highest ID in the nodes that were discarded, if there were any.
    discarded_to: Option<StreamId>,
    /// Set once the length, the last ID and the counters have been read.
    counters: Option<()>,
    groups: Repeat,
    group: Option<GroupDecoder>,
    producers: ProducersDecoder,
}

impl StreamDecoder {
    pub(super) fn resume(
        &mut self,
        type_byte: u8,
        input: &mut Input,
    ) -> Result<Collection, DecodeError> {
        let stream = &mut self.stream;
        self.nodes.run(input, |input| parse_node(input, stream, self.discarded_to))?;
        once(&mut self.counters, input, |input| {
            parse_counters(type_byte, input, stream, self.discarded_to)
        })?;
        self.groups.run(input, |input| {
            once(&mut self.group, input, |input| GroupDecoder::begin(type_byte, input, stream))?
                .resume(type_byte, input)?;
            let GroupDecoder { start, name, group, .. } =
                self.group.take().expect("the group decoder was just created");
            if !stream.groups.insert(&name, group) {
                return Err(Input::malformed(start, "duplicate consumer group name"));
            }
            Ok(())
        })?;
        if type_byte >= type_byte::STREAM_4 {
            stream.producers = self.producers.resume(input)?;
        }
        Ok(Collection::Large(LargeValue::Stream(Box::new(std::mem::take(stream)))))
    }

    /// Frees the nodes decoded so far. The groups are kept, because their names must differ, and
    /// their consumers are validated against their pending entries.
    pub(super) fn discard_elements(&mut self) {
        let log = std::mem::take(&mut self.stream.log);
        let last_key = log.nodes().map(|(key, _)| key).max();
        self.discarded_to = self.discarded_to.max(last_key).max(log.last_live_id());
    }
}

fn parse_node(
    input: &mut Input,
    stream: &mut Stream,
    discarded_to: Option<StreamId>,
) -> Result<(), DecodeError> {
    let at = input.position();
    let key = string::parse_bytes(input)?;
    let key: [u8; 16] =
        (*key).try_into().map_err(|_| Input::malformed(at, "stream node key is not a valid ID"))?;
    let node = string::parse_bytes(input)?.into_owned();
    let key = StreamId::from_bytes(key);
    if Some(key) <= discarded_to || stream.log.push_node(key, node).is_err() {
        return Err(Input::malformed(at, "corrupt stream node"));
    }
    Ok(())
}

/// Reads the stream's length, last ID and counters. A non-zero length without entries is an error,
/// unless the caller dropped the nodes (`discarded_to`). It only assigns fields, so it can
/// be retried after incomplete input.
fn parse_counters(
    type_byte: u8,
    input: &mut Input,
    stream: &mut Stream,
    discarded_to: Option<StreamId>,
) -> Result<(), DecodeError> {
    let log = &mut stream.log;
    let at = input.position();
    let len = length::parse_plain(input)?;
    if len > 0 && log.is_empty() && discarded_to.is_none() {
        return Err(Input::malformed(at, "stream has a non-zero length but no entries"));
    }
    let at = input.position();
    log.last_id = parse_id(input)?;
    if log.last_live_id().max(discarded_to).is_some_and(|id| id > log.last_id) {
        return Err(Input::malformed(at, "stream has entries after its last ID"));
    }
    if type_byte >= type_byte::STREAM_2 {
        // Skip the first ID, which follows from the entries.
        parse_id(input)?;
        log.max_deleted_id = parse_id(input)?;
        log.entries_added = length::parse_plain(input)?;
    } else {
        log.entries_added = log.len();
    }
    Ok(())
}

/// A decoder for a stream consumer group in an RDB that can resume when more input arrives.
struct GroupDecoder {
    start: usize,
    name: Vec<u8>,
    group: Group,
    pending_start: usize,
    pending: Repeat,
    /// The number of a consumer group's pending entries that have been assigned to any of its
    /// consumers so far, while it is decoded from an RDB.
    assigned: usize,
    consumers: Repeat,
    /// The stream consumer being decoded from an RDB, and the progress through its pending entries.
    consumer: Option<(ConsumerId, Repeat)>,
    released: Repeat,
}

impl GroupDecoder {
    fn begin(type_byte: u8, input: &mut Input, stream: &Stream) -> Result<Self, DecodeError> {
        let start = input.position();
        let name = string::parse_bytes(input)?.into_owned();
        let last_delivered_id = parse_id(input)?;
        let entries_read = if type_byte >= type_byte::STREAM_2 {
            let count = length::parse_plain(input)?;
            // Redis reads such a large count as negative, which means unknown.
            (count <= i64::MAX as u64).then_some(count)
        } else {
            stream.log.entries_up_to(last_delivered_id)
        };
        Ok(GroupDecoder {
            start,
            name,
            group: Group::new(last_delivered_id, entries_read),
            pending_start: input.position(),
            pending: Repeat::default(),
            assigned: 0,
            consumers: Repeat::default(),
            consumer: None,
            released: Repeat::default(),
        })
    }

    fn resume(&mut self, type_byte: u8, input: &mut Input) -> Result<(), DecodeError> {
        let GroupDecoder { group, assigned, .. } = self;
        self.pending.run(input, |input| parse_pending(input, group))?;
        let mut assign = |input: &mut Input, group: &mut Group, consumer, reason| {
            let at = input.position();
            let id = StreamId::from_bytes(input.array()?);
            let is_assigned = match consumer {
                Some(consumer) => group.assign_pending(id, consumer),
                None => group.assign_released(id),
            };
            if !is_assigned {
                return Err(Input::malformed(at, reason));
            }
            *assigned += 1;
            Ok(())
        };
        self.consumers.run(input, |input| {
            let (consumer, ids) = once(&mut self.consumer, input, |input| {
                Ok((parse_consumer(type_byte, input, group)?, Repeat::default()))
            })?;
            let reason = "consumer's pending entry is missing from its group or already assigned";
            ids.run(input, |input| assign(input, group, Some(*consumer), reason))?;
            self.consumer = None;
            Ok(())
        })?;
        if type_byte >= type_byte::STREAM_5 {
            let reason = "XNACKed entry is missing from its group or already assigned";
            self.released.run(input, |input| assign(input, group, None, reason))?;
        }
        if self.assigned != self.group.pending_len() {
            let reason = "pending stream entry has no consumer";
            return Err(Input::malformed(self.pending_start, reason));
        }
        Ok(())
    }
}

fn parse_pending(input: &mut Input, group: &mut Group) -> Result<(), DecodeError> {
    let at = input.position();
    let id = StreamId::from_bytes(input.array()?);
    let delivered_at = i64::from_le_bytes(input.array()?);
    let deliveries = length::parse_plain(input)?;
    if !group.add_unassigned_pending(id, delivered_at, deliveries) {
        return Err(Input::malformed(at, "duplicate pending stream entry"));
    }
    Ok(())
}

/// Reads a consumer's name and times, and adds it to the group. Its pending entries follow in the
/// input.
fn parse_consumer(
    type_byte: u8,
    input: &mut Input,
    group: &mut Group,
) -> Result<ConsumerId, DecodeError> {
    let at = input.position();
    let name = string::parse_bytes(input)?;
    let seen_at = i64::from_le_bytes(input.array()?);
    let active_at =
        if type_byte >= type_byte::STREAM_3 { i64::from_le_bytes(input.array()?) } else { seen_at };
    let consumer = group
        .create_consumer(&name, seen_at)
        .ok_or_else(|| Input::malformed(at, "duplicate consumer name in a group"))?;
    if active_at != NEVER {
        group.consumer_active(consumer, active_at);
    }
    Ok(consumer)
}

fn parse_id(input: &mut Input) -> Result<StreamId, DecodeError> {
    Ok(StreamId { ms: length::parse_plain(input)?, seq: length::parse_plain(input)? })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringfort_collections::Limits;
    use ringfort_collections::stream::Pending;
    use ringfort_collections::stream::{Consumer, NewId, NodeLimits};

    use super::*;
    use crate::Hasher;
    use crate::rdb::DecodeContext;
    use crate::rdb::decoder::testing::parse;

    const TYPE_19: &str = "\
        011000000000000000010000000000000001404d4d0000001f00030101010201816102816202000102010001000101018178\
        02050103010101dfff020201817902050100010201dfff0201018163020701060102010301dfff02010102010501ff030400\
        010102000402c00c030081ffffffffffffffff0000016704000402000000000000000100000000000000010068e5cf8b0100\
        00412c000000000000000300000000000000000168e5cf8b0100000202036f6e65700dfb0da2010000020000000000000001\
        0000000000000001000000000000000300000000000000000374776f700dfb0da201000000";
    const TYPE_21: &str = "\
        011000000000000000010000000000000001404d4d0000001f00030101010201816102816202000102010001000101018178\
        02050103010101dfff020201817902050100010201dfff0201018163020701060102010301dfff02010102010501ff030400\
        010102000402c00c030081ffffffffffffffff0000016704000402000000000000000100000000000000010068e5cf8b0100\
        00412c000000000000000300000000000000000168e5cf8b0100000202036f6e656d0efb0da20100006d0efb0da201000002\
        00000000000000010000000000000001000000000000000300000000000000000374776f6d0efb0da2010000ffffffffffff\
        ffff00";

    /// A stream's RDB type 27 encoding in hex, from a DUMP payload of redis-server 8.8 after
    /// idempotent XADDs and an XNACK of entry 1-1.
    const TYPE_27: &str = "\
        011000000000000000010000000000000001404b4b0000001900040100010101816602000102010001000182763103040102\
        01010100018276320304010201020100018276330304010201f43baa68a0a201000009dfff02827634030401ff0481000001\
        a2a068aa3c000101000004010167020102020000000000000001000000000000000100000000000000000100000000000000\
        02000000000000000100db309ba20100000101026d6524aa68a0a201000024aa68a0a2010000010000000000000002000000\
        0000000001010000000000000001000000000000000140644064010870726f647563657201076d65737361676581000001a2\
        a068aa3c000101";
    /// A stream's RDB type 26 encoding in hex, from a DUMP payload of redis-server 8.6 after
    /// idempotent XADDs.
    const TYPE_26: &str = "\
        011000000000000000010000000000000001404b4b0000001900040100010101816602000102010001000182763103040102\
        01010100018276320304010201020100018276330304010201f4d3a868a0a201000009dfff02827634030401ff0481000001\
        a2a068a8d4000101000004010167020102020000000000000001000000000000000100db309ba20100000100000000000000\
        02000000000000000100db309ba20100000101026d6594a868a0a201000094a868a0a2010000020000000000000001000000\
        00000000010000000000000002000000000000000140644064010870726f647563657201076d65737361676581000001a2a0\
        68a8d4000101";

    const PLAIN: Format = Format { version: 11, compress: false };

    fn bytes_of(hex: &str) -> Vec<u8> {
        let digits = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("digits");
        (0..hex.len()).step_by(2).map(digits).collect()
    }

    fn loaded(type_byte: u8, bytes: &[u8]) -> Result<Box<Stream>, DecodeError> {
        let builder =
            DecodeContext { hasher: Hasher::new([1, 2, 3, 4]), limits: Limits::default() };
        match parse(type_byte, &mut Input::new(bytes), &builder)? {
            Collection::Large(LargeValue::Stream(stream)) => Ok(stream),
            other => panic!("expected a stream: {other:?}"),
        }
    }

    fn written(stream: &Stream, format: Format) -> Vec<u8> {
        let mut out = Vec::new();
        write(&mut out, stream, format);
        out
    }

    /// Formats each pending entry of a stream as a line with its group, consumer, ID, delivery time
    /// and delivery count, for comparison in tests.
    fn pending_of_all(stream: &Stream) -> Vec<String> {
        let of_group = |(name, group): (&[u8], &Group)| {
            let of_consumer = |(id, consumer): (_, &Consumer)| {
                group
                    .pending_of(id, ..)
                    .map(|(id, pending)| {
                        let Pending { delivered_at, deliveries, .. } = pending;
                        let name = name.escape_ascii();
                        let consumer = consumer.name().escape_ascii();
                        format!("{name} {consumer}: {id} {delivered_at} {deliveries}")
                    })
                    .collect::<Vec<_>>()
            };
            group.consumers().flat_map(of_consumer).collect::<Vec<_>>()
        };
        stream.groups.iter().flat_map(of_group).collect()
    }

    /// Checks that streams load from DUMP payloads and serialize back to the same bytes. The
    /// payloads come from redis-server 7.0.15 and Valkey 9.1 after the same commands, without
    /// `rdbcompression`.
    #[test]
    fn redis_and_valkey_streams_round_trip_exactly() {
        for (type_byte, version, hex) in [(19, 10, TYPE_19), (21, 11, TYPE_21)] {
            let bytes = bytes_of(hex);
            let stream = loaded(type_byte, &bytes).unwrap();
            assert_eq!(type_byte, super::type_byte(&stream, Format { version, ..PLAIN }));
            assert_eq!(written(&stream, Format { version, ..PLAIN }), bytes);
            let log = &stream.log;
            assert_eq!((log.len(), log.last_id), (3, StreamId::new(4, 0)));
            assert_eq!((log.entries_added, log.max_deleted_id), (4, StreamId::new(2, 0)));
            let group = stream.groups.get(b"g").unwrap();
            assert_eq!(group.pending(StreamId::new(1, 1)).unwrap().deliveries, 300);
            assert_eq!(group.pending_len(), 2);
            let two = group.consumer(group.find_consumer(b"two").unwrap());
            // Older types store no active time, so the seen time is used.
            assert_eq!(two.active_at.is_none(), type_byte == 21);
            assert_eq!(stream.groups.get(b"12").unwrap().entries_read, None);
        }
    }

    #[test]
    fn streams_of_redis_8_6_and_8_8_are_read() {
        for (type_byte, hex) in [(26, TYPE_26), (27, TYPE_27)] {
            let bytes = bytes_of(hex);
            let stream = loaded(type_byte, &bytes).unwrap();
            assert_eq!((stream.log.len(), stream.log.entries_added), (4, 4));
            assert_eq!(stream.groups.has_released(), type_byte == 27);
            if type_byte == 27 {
                assert_eq!(written(&stream, Format { version: 14, ..PLAIN }), bytes);
            }
            let found = stream.producers.as_ref().unwrap().find(b"producer", b"message", 0);
            assert_eq!(found, Some(stream.log.last_id));
            // In an older type, a released entry has a nameless consumer and can be claimed at
            // once.
            let stream = loaded(21, &written(&stream, PLAIN)).unwrap();
            let first = if type_byte == 27 { "g : 1-1 0 1" } else { "g me: 1-1 1797900000000 1" };
            let mut pending = pending_of_all(&stream);
            pending.sort();
            assert_eq!(pending, [first, "g me: 2-1 1797900000000 1"]);
            assert!(loaded(type_byte, &written(&stream, PLAIN)).is_err());
            for end in 0..bytes.len() {
                let cut = loaded(type_byte, &bytes[..end]);
                assert!(matches!(cut, Err(DecodeError::CutShort { needs }) if needs > end));
            }
        }
    }

    #[test]
    fn counters_missing_from_old_types_are_derived() {
        let stream = loaded(21, &bytes_of(TYPE_21)).unwrap();
        let old = Format { version: 9, ..PLAIN };
        assert_eq!(super::type_byte(&stream, old), 15);
        let again = loaded(15, &written(&stream, old)).unwrap();
        assert_eq!((again.log.len(), again.log.entries_added), (3, 3));
        assert_eq!(again.log.first_id(), StreamId::new(1, 1));
        assert_eq!(again.groups.get(b"g").unwrap().entries_read, Some(3));
        assert_eq!(again.groups.get(b"12").unwrap().entries_read, None);
    }

    #[test]
    fn inconsistent_streams_are_rejected() {
        let good = bytes_of(TYPE_21);
        for end in 0..good.len() {
            let cut = loaded(21, &good[..end]);
            assert!(matches!(cut, Err(DecodeError::CutShort { needs }) if needs > end));
        }
        // A length without nodes and false counts are errors. An empty stream is valid.
        let refusal = |bytes: &[u8]| loaded(21, bytes).unwrap_err().to_string();
        assert_eq!(refusal(&[0, 1, 0, 0]), "stream has a non-zero length but no entries");
        assert_eq!(refusal(&[1, 1, 0]), "stream node key is not a valid ID");
        let empty = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(loaded(21, &empty).unwrap().len(), 0);
        let lying = [[0x81, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff].as_slice(), &[0xff]].concat();
        assert!(matches!(loaded(21, &lying), Err(DecodeError::CutShort { .. })));
        let groups = [&empty[..9], &lying[..]].concat();
        assert!(matches!(loaded(21, &groups), Err(DecodeError::CutShort { .. })));
    }

    proptest! {
        #[test]
        fn stream_round_trips(
            entries in prop::collection::vec((1u64..9, prop::collection::vec(any::<u8>(), 0..40)), 0..60),
            deleted in prop::collection::vec(0usize..60, 0..9),
            delivered in prop::collection::vec((0usize..60, 0u8..3, any::<i64>(), any::<u64>()), 0..30),
            version in 9u16..12,
            compress: bool,
        ) {
            let mut stream = Stream::default();
            let limits = NodeLimits { bytes: 500, entries: 7 };
            let mut ids = vec![StreamId::new(5, 5)];
            for (step, value) in &entries {
                let id = StreamId::new(stream.log.last_id.ms + step, *step);
                stream.log.append(NewId::Exact(id), [&b"f"[..], value].into_iter(), &limits).unwrap();
                ids.push(id);
            }
            for at in deleted {
                stream.log.delete(ids[at % ids.len()]);
            }
            stream.groups.insert(b"first", Group::new(ids[0], None));
            stream.groups.insert(b"77", Group::new(ids[ids.len() / 2], Some(5)));
            if let Some(mut group) = stream.groups.get_mut(b"77") {
                for (at, name, delivered_at, deliveries) in delivered {
                    let name = [b'a' + name];
                    let found = group.find_consumer(&name);
                    let consumer = found.unwrap_or_else(|| group.create_consumer(&name, 9).unwrap());
                    let pending = Pending { delivered_at, deliveries, consumer };
                    group.set_pending(ids[at % ids.len()], pending);
                }
            }
            let format = Format { version, compress };
            let out = written(&stream, format);
            let again = loaded(super::type_byte(&stream, format), &out).unwrap();
            prop_assert!(again.log.nodes().eq(stream.log.nodes()));
            // Everything round-trips, except the fields that the old type omits.
            if version > 9 {
                prop_assert_eq!(written(&again, format), out);
            } else {
                prop_assert_eq!(again.len(), stream.len());
                prop_assert_eq!(pending_of_all(&again), pending_of_all(&stream));
            }
        }

        #[test]
        fn decoding_never_panics(
            bytes in prop::collection::vec(any::<u8>(), 0..80),
            at: prop::sample::Index,
            changed in prop::collection::vec(any::<u8>(), 1..3),
            type_byte in prop::sample::select(vec![15u8, 19, 21, 26, 27]),
        ) {
            let _ = loaded(type_byte, &bytes);
            for hex in [TYPE_19, TYPE_21, TYPE_26, TYPE_27] {
                let mut bytes = bytes_of(hex);
                let at = at.index(bytes.len() - changed.len());
                bytes[at..at + changed.len()].copy_from_slice(&changed);
                if let Ok(mut stream) = loaded(type_byte, &bytes) {
                    // Any stream that loads must be usable.
                    let all = || StreamId::MIN..=StreamId::MAX;
                    let len = stream.log.range(all()).count();
                    prop_assert_eq!(len, stream.len());
                    prop_assert_eq!(stream.log.range_back(all()).count(), len);
                    let limits = NodeLimits { bytes: 4096, entries: 100 };
                    let id = stream.log.last_id.next().map(NewId::Exact);
                    let pair = [&b"f"[..], b"v"].into_iter();
                    let added = id.is_some_and(|id| stream.log.append(id, pair, &limits).is_ok());
                    prop_assert_eq!(stream.log.range(all()).count(), len + usize::from(added));
                    prop_assert!(loaded(21, &written(&stream, PLAIN)).is_ok());
                }
            }
        }
    }
}
