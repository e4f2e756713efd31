//! Idempotent XADD: its options IDMP and IDMPAUTO, XCFGSET and XIDMPRECORD.
//!
//! The state is in [`Producers`]. Redis before 8.6 has no form for it, so XCFGSET and XIDMPRECORD
//! are propagated as optional commands, which such a replica skips.

use std::borrow::Cow;

use ringfort_collections::stream::{ProducerLimits, Producers, Stream, StreamId};
use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error, ErrorKind};
use ringfort_resp::text::number;
use ringfort_store::Key;
use xxhash_rust::xxh3::Xxh3;

use super::{count_group_changes, edit, ids, look};
use crate::handlers::context::Cx;

/// The IDMP or IDMPAUTO option of XADD.
#[derive(Clone, Copy, Debug)]
pub(super) struct Message<'a> {
    pub producer: &'a [u8],
    /// The idempotent ID, or `None` to derive it from the entry.
    iid: Option<&'a [u8]>,
}

impl<'a> Message<'a> {
    /// Parses the option at `at`, and returns it with the position after it. Returns `None` for
    /// another argument. `earlier` is the command's previous such option.
    pub fn parse(
        args: &Args<'a>,
        at: usize,
        earlier: Option<Message>,
    ) -> Result<Option<(Message<'a>, usize)>, Error> {
        let (name, iid) = match args.len() - 1 - at {
            1.. if args.is(at, "idmpauto") => ("IDMPAUTO", None),
            2.. if args.is(at, "idmp") => ("IDMP", Some(args.at(at + 2))),
            _ => return Ok(None),
        };
        let producer = args.at(at + 1);
        let fault = if earlier.is_some() {
            "IDMP/IDMPAUTO specified multiple times".to_owned()
        } else if producer.is_empty() {
            format!("{name} requires a non-empty producer ID")
        } else if iid.is_some_and(<[u8]>::is_empty) {
            format!("{name} requires a non-empty idempotent ID")
        } else {
            return Ok(Some((Message { producer, iid }, at + 2 + usize::from(iid.is_some()))));
        };
        Err(Error::text(format!("ERR syntax error, {fault}")).with_kind(ErrorKind::Syntax))
    }

    /// Returns the idempotent ID of the message whose fields and values are `pairs`.
    pub fn iid(&self, pairs: &Args) -> Cow<'a, [u8]> {
        self.iid.map_or_else(|| content_hash(pairs).to_le_bytes().to_vec().into(), Cow::Borrowed)
    }
}

/// Hashes an entry's fields and values, ignoring the order of the pairs. The result equals that of
/// Redis 8.8, so that a retry is still recognized after a failover between the two.
fn content_hash(pairs: &Args) -> u128 {
    let (mut sums, mut xors) = ([0u64; 2], [0u64; 2]);
    let mut hasher = Xxh3::new();
    for at in (0..pairs.len()).step_by(2) {
        hasher.reset();
        hasher.update(pairs.at(at));
        hasher.update(&(pairs.at(at).len() as u64).to_le_bytes());
        hasher.update(pairs.at(at + 1));
        let hash = hasher.digest128();
        for (half, part) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
            sums[half] = sums[half].wrapping_add(part);
            xors[half] ^= part;
        }
    }
    let [low, high] = [0, 1].map(|half| sums[half] ^ xors[1 - half].rotate_left(1));
    u128::from(high) << 64 | u128::from(low)
}

/// Returns the ID of the entry that a message has already become, and counts the duplicate.
pub(super) fn check_duplicate(
    keys: &mut Keys,
    key: &Key,
    producer: &[u8],
    iid: &[u8],
) -> Result<Option<StreamId>, Error> {
    let now_ms = keys.now.max(0) as u64;
    let found = edit(keys, key, |stream| {
        let producers = stream.producers.as_mut()?;
        let original = producers.find(producer, iid, now_ms)?;
        producers.duplicates = producers.duplicates.saturating_add(1);
        Some(original)
    })?
    .flatten();
    if found.is_some() {
        keys.invalidate(key);
    }
    // Redis propagates `*` only for a duplicate. It is one even if its record has expired since.
    Ok(found.or(keys.caller.is_primary.then_some(StreamId::MIN)))
}

/// Records that a producer's message `iid` became the entry `id`. If that is the stream's first such
/// message, it adopts the `configured` limits. Returns them if replicas must be told.
pub(super) fn record(
    stream: &mut Stream,
    configured: ProducerLimits,
    (producer, iid): (&[u8], &[u8]),
    id: StreamId,
) -> Option<ProducerLimits> {
    let is_first = stream.producers.is_none();
    let producers = stream.producers.get_or_insert_with(|| Box::new(Producers::new(configured)));
    producers.record(producer, iid, id);
    (is_first && configured != ProducerLimits::DEFAULT).then_some(configured)
}

/// Propagates a [`record`], after the limits that it has returned.
pub(super) fn propagate_record(
    keys: &mut Keys,
    key: &Key,
    adopted: Option<ProducerLimits>,
    (producer, iid): (&[u8], &[u8]),
    id: StreamId,
) {
    if let Some(limits) = adopted {
        propagate_limits(keys, key, limits);
    }
    keys.propagate_optional(&[b"XIDMPRECORD", key.bytes, producer, iid, id.to_string().as_bytes()]);
}

/// Propagates both limits, because a replica's configured ones may differ.
fn propagate_limits(keys: &mut Keys, key: &Key, limits: ProducerLimits) {
    let [duration, size] = [limits.duration_seconds, limits.records_max].map(|it| it.to_string());
    let (duration, size) = (duration.as_bytes(), size.as_bytes());
    keys.propagate_optional(&[
        b"XCFGSET",
        key.bytes,
        b"IDMP-DURATION",
        duration,
        b"IDMP-MAXSIZE",
        size,
    ]);
}

/// Implements `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE n]`. A change discards all
/// records.
pub fn xcfgset(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let configured = cx.keys.keyspace.settings.producer_limits;
    let stream = look(&mut cx.keys, &key)?.ok_or(Error::NO_SUCH_KEY)?;
    let old = stream.producers.as_ref().map_or(configured, |it| it.limits());
    let limits = parse_limits(args, old)?;
    if limits != old {
        edit(&mut cx.keys, &key, |stream| {
            let mut new = Producers::new(limits);
            if let Some(old) = &stream.producers {
                (new.added, new.duplicates) = (old.added, old.duplicates);
            }
            let is_implied = new.is_unused() && limits == configured;
            stream.producers = (!is_implied).then(|| Box::new(new));
        })?;
        count_group_changes(&mut cx.keys, &key, 1);
        propagate_limits(&mut cx.keys, &key, limits);
    }
    cx.reply.ok();
    Ok(())
}

fn parse_limits(args: &Args, old: ProducerLimits) -> Result<ProducerLimits, Error> {
    if args.len() == 2 {
        return Err(Error::new("ERR At least one parameter must be specified"));
    }
    let (mut duration, mut size) = (None, None);
    for at in (2..args.len()).step_by(2) {
        let text = args.get(at + 1).ok_or(Error::SYNTAX)?;
        let (limit, name, max, unit) = if args.is(at, "idmp-duration") {
            (&mut duration, "IDMP-DURATION", ProducerLimits::MAX.duration_seconds, "seconds")
        } else if args.is(at, "idmp-maxsize") {
            (&mut size, "IDMP-MAXSIZE", ProducerLimits::MAX.records_max, "entries")
        } else {
            return Err(Error::SYNTAX);
        };
        if limit.is_some() {
            return Err(Error::text(format!("ERR {name} specified multiple times")));
        }
        *limit = u64::try_from(number::integer(text)?).ok().filter(|it| (1..=max).contains(it));
        if limit.is_none() {
            return Err(Error::text(format!("ERR {name} must be between 1 and {max} {unit}")));
        }
    }
    Ok(ProducerLimits {
        duration_seconds: duration.unwrap_or(old.duration_seconds),
        records_max: size.unwrap_or(old.records_max),
    })
}

/// Implements `XIDMPRECORD key pid iid id`, which records the message that an entry came from.
pub fn xidmprecord(cx: &mut Cx, args: &Args) -> CommandResult {
    let (producer, iid, id) = (args.at(2), args.at(3), ids::strict(args.at(4))?);
    if producer.is_empty() {
        return Err(Error::new("ERR producer ID must be non-empty"));
    }
    if iid.is_empty() {
        return Err(Error::new("ERR idempotent ID must be non-empty"));
    }
    let key = cx.keys.key(args.at(1));
    let (now_ms, is_primary) = (cx.keys.now.max(0) as u64, cx.keys.caller.is_primary);
    let stream = look(&mut cx.keys, &key)?.ok_or(Error::NO_SUCH_KEY)?;
    // The primary has checked its record, by its own clock.
    if !is_primary && !stream.log.contains(id) {
        return Err(Error::new("ERR No such message in stream"));
    }
    let producers = stream.producers.as_ref().filter(|_| !is_primary);
    match producers.and_then(|producers| producers.find(producer, iid, now_ms)) {
        Some(known) if known == id => {}
        Some(_) => {
            return Err(Error::new(
                "ERR IID already exists for this producer with a different stream ID",
            ));
        }
        None => {
            let (configured, message) =
                (cx.keys.keyspace.settings.producer_limits, (producer, iid));
            let adopted = edit(&mut cx.keys, &key, |it| record(it, configured, message, id))?;
            count_group_changes(&mut cx.keys, &key, 1);
            propagate_record(&mut cx.keys, &key, adopted.flatten(), message, id);
        }
    }
    cx.reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use ringfort_resp::args::OwnedArgs;

    use super::*;

    /// The expected values come from DUMP payloads of redis-server 8.8.
    #[test]
    fn automatic_iids_match_redis() {
        for (pairs, expected) in [
            ("a 1", 0x034b44ffc743320ce2cb07999104fc02_u128),
            ("a 1 a 1", 0x7cd8847868842eaf3c2706c3f301a55b),
            ("ab c de fgh", 0x3e7300ca0296b74ff1efc39f964734dc),
            ("de fgh ab c", 0x3e7300ca0296b74ff1efc39f964734dc),
        ] {
            let args = OwnedArgs::new(pairs.split(' ').map(str::as_bytes));
            assert_eq!(content_hash(&args.args()).swap_bytes(), expected, "{pairs}");
        }
    }
}
