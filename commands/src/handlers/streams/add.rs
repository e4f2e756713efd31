//! XADD: appends an entry to a stream, and optionally trims the stream.

use ringfort_collections::Growth;
use ringfort_collections::stream::{
    AppendError, NewId, NodeLimits, ProducerLimits, StreamId, TrimPlan,
};
use ringfort_core::keyspace::keys::{Keys, NewCollection};
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error, ErrorKind};
use ringfort_store::Key;

use super::trim_options::{ExactTrim, TrimOptions};
use super::{idempotence, look, propagation, reply, with_stream};
use crate::handlers::context::Cx;

const ZERO: Error = Error::new("ERR The ID specified in XADD must be greater than 0-0");
const EXHAUSTED: Error =
    Error::new("ERR The stream has exhausted the last possible ID, unable to add more items");
const NOT_AFTER_LAST: Error =
    Error::new("ERR The ID specified in XADD is equal or smaller than the target stream top item");
const NOT_AUTOMATIC: Error =
    Error::new("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs")
        .with_kind(ErrorKind::PrimaryOnlySyntax);
const TOO_LARGE: Error = Error::new("ERR Elements are too large to be stored");

/// Implements `XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO pid | IDMP pid iid]
/// [MAXLEN | MINID [= | ~] threshold [LIMIT n]] * | id field value [field value …]`.
pub fn xadd(cx: &mut Cx, args: &Args) -> CommandResult {
    let (options, new_id) = TrimOptions::of_xadd(args, cx.keys.now)?;
    let is_automatic = matches!(new_id, NewId::Auto { .. });
    // Redis propagates the option together with the generated ID.
    if options.message.is_some() && !is_automatic && !cx.keys.caller.is_primary {
        return Err(NOT_AUTOMATIC);
    }
    let limits = cx.keys.keyspace.settings.limits;
    let trim = options.trim(cx.keys.caller.is_primary, limits.stream_node_max_entries)?;
    let pairs = args.from(options.id_at + 1);
    if pairs.is_empty() || pairs.len() % 2 == 1 {
        return Err(Error::arity("xadd"));
    }
    if new_id == NewId::Exact(StreamId::MIN) {
        return Err(ZERO);
    }
    let key = cx.keys.key(args.at(1));
    if options.no_create && look(&mut cx.keys, &key)?.is_none() {
        cx.reply.null();
        return Ok(());
    }
    let message = options.message.map(|message| (message.producer, message.iid(&pairs)));
    if let Some((producer, iid)) = &message
        && is_automatic
        && let Some(original) = idempotence::check_duplicate(&mut cx.keys, &key, producer, iid)?
    {
        reply::id(&mut cx.reply, original);
        return Ok(());
    }
    let limits = NodeLimits {
        bytes: limits.stream_node_max_bytes,
        entries: limits.stream_node_max_entries as u64,
    };
    let is_propagating = cx.keys.keyspace.propagated.enabled;
    let message = message.as_ref().map(|(producer, iid)| (*producer, &iid[..]));
    let (configured, mut adopted) = (cx.keys.keyspace.settings.producer_limits, None);
    let edited = cx.keys.edit_or_create(&key, NewCollection::Stream, Growth::NONE, |entry, _| {
        with_stream(entry, |stream| {
            let log = &mut stream.log;
            if log.last_id == StreamId::MAX {
                return Err(EXHAUSTED);
            }
            if let Some(trim) = &trim {
                super::check_trim(log, trim, options.references)?;
            }
            let id = log.append(new_id, pairs.iter(), &limits).map_err(|error| match error {
                AppendError::NotAfterLast => NOT_AFTER_LAST,
                AppendError::TooLarge => TOO_LARGE,
            })?;
            if let Some(producers) = &mut stream.producers {
                producers.expire_some(id.ms);
            }
            adopted = message.and_then(|it| idempotence::record(stream, configured, it, id));
            let references = options.references.unwrap_or_default();
            let trimmed = trim.map(|trim| stream.trim(&trim, references)).unwrap_or_default();
            let settled = if is_propagating { options.settle(&stream.log) } else { None };
            Ok((id, trimmed, settled))
        })
    });
    let (id, trimmed, settled) = edited?.result?;
    reply::id(&mut cx.reply, id);
    cx.keys.changed(&key, EventClasses::STREAM, "xadd");
    if trimmed.removed() > 0 {
        cx.keys.notify(&key, EventClasses::STREAM, "xtrim");
    }
    if is_propagating && options.has_newer_option() {
        propagate_effects(&mut cx.keys, &key, id, &pairs, message, adopted, &trimmed);
    } else if is_propagating {
        let id = (!matches!(new_id, NewId::Exact(_))).then_some((options.id_at, id));
        propagate(&mut cx.keys, args, id, settled);
    }
    Ok(())
}

/// Propagates an XADD with options that Redis 7.0 lacks: a plain XADD, the record of `message` (its
/// producer and IID) with the limits that the stream has `adopted` for it, and the trim.
fn propagate_effects(
    keys: &mut Keys,
    key: &Key,
    id: StreamId,
    pairs: &Args,
    message: Option<(&[u8], &[u8])>,
    adopted: Option<ProducerLimits>,
    trimmed: &TrimPlan,
) {
    let text = id.to_string();
    keys.propagate_list(&[b"XADD", key.bytes, text.as_bytes()], pairs.iter());
    if let Some(message) = message {
        // An optional command is cheaper outside a transaction. It precedes the trim, because Redis
        // requires the entry to exist.
        idempotence::propagate_record(keys, key, adopted, message, id);
    }
    propagation::trim(keys, key, trimmed);
}

/// Propagates XADD or XTRIM in a deterministic form. `id` is the position of the ID argument and
/// the generated ID to put there, or `None` if the client gave a full ID. `settled` is the exact
/// threshold that replaces an approximate (`~`) trim.
pub(super) fn propagate(
    keys: &mut Keys,
    args: &Args,
    id: Option<(usize, StreamId)>,
    settled: Option<ExactTrim>,
) {
    if id.is_none() && settled.is_none() {
        return keys.propagate_verbatim(args);
    }
    let id = id.map(|(at, id)| (at, id.to_string()));
    let part = |at| match &id {
        Some((id_at, id)) if at == *id_at => id.as_bytes(),
        _ => settled.as_ref().and_then(|settled| settled.part(at)).unwrap_or(args.at(at)),
    };
    keys.propagate(&(0..args.len()).map(part).collect::<Vec<_>>());
}
