//! XNACK: releases pending entries from their consumers, so that any consumer can claim them.
//!
//! A release is propagated as an XCLAIM that older servers accept: by a consumer with an empty
//! name, with a delivery time of 0. Its `min-idle-time` of -1, which no server propagates otherwise
//! and which they treat as 0, tells Ringfort that it is a release.

use ringfort_collections::stream::{Pending, StreamId};
use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_store::Key;

use super::{count_group_changes, edit, ids, look, no_group, wake_readers};
use crate::cost;
use crate::handlers::context::Cx;

/// The consumer and the `min-idle-time` of an XCLAIM that stands for a release.
const CLAIM_MARK: [&[u8]; 2] = [b"", b"-1"];

/// How a release changes the delivery count.
#[derive(Clone, Copy)]
enum Deliveries {
    /// SILENT: the last delivery does not count.
    Decrement,
    /// FAIL.
    Keep,
    /// FATAL or RETRYCOUNT.
    Set(u64),
}

struct ReleaseOptions {
    ids: Vec<StreamId>,
    deliveries: Deliveries,
    /// Also release entries that exist but are not pending.
    force: bool,
}

impl ReleaseOptions {
    fn parse(args: &Args) -> Result<ReleaseOptions, Error> {
        let modes = [
            ("silent", Deliveries::Decrement),
            ("fail", Deliveries::Keep),
            ("fatal", Deliveries::Set(Pending::DELIVERIES_MAX)),
        ];
        let mode = args.choice(3, &modes);
        let mut deliveries = mode.ok_or(Error::new("ERR mode must be SILENT, FAIL, or FATAL"))?;
        let (mut texts, mut force, mut at) = (None, false, 4);
        while at < args.len() {
            match args.get(at + 1) {
                _ if args.is(at, "force") => {
                    force = true;
                    at += 1;
                }
                Some(count) if args.is(at, "ids") => {
                    let count = number::parse_integer(count).filter(|count| *count > 0);
                    let count = count.ok_or(Error::new("ERR numids must be a positive integer"))?;
                    if count as usize > args.len() - at - 2 {
                        return Err(Error::new("ERR number of IDs doesn't match numids"));
                    }
                    texts = Some(args.from(at + 2).first(count as usize));
                    at += 2 + count as usize;
                }
                Some(count) if args.is(at, "retrycount") => {
                    let count = u64::try_from(number::integer(count)?)
                        .map_err(|_| Error::new("ERR Invalid RETRYCOUNT value, must be >= 0"))?;
                    deliveries = Deliveries::Set(count);
                    at += 2;
                }
                _ => {
                    let option = String::from_utf8_lossy(args.at(at));
                    return Err(Error::text(format!("ERR Unrecognized XNACK option '{option}'")));
                }
            }
        }
        let texts = texts.ok_or(Error::syntax("ERR syntax error, expected IDS keyword"))?;
        let ids = texts.iter().map(ids::strict).collect::<Result<_, _>>()?;
        Ok(ReleaseOptions { ids, deliveries, force })
    }
}

/// Implements `XNACK key group SILENT | FAIL | FATAL IDS numids id [id …] [RETRYCOUNT n] [FORCE]`.
pub fn xnack(cx: &mut Cx, args: &Args) -> CommandResult {
    cost::check(args.len(), cost::EDIT)?;
    let (key, name) = (cx.keys.key(args.at(1)), args.at(2));
    if look(&mut cx.keys, &key)?.and_then(|stream| stream.groups.get(name)).is_none() {
        return Err(no_group(key.bytes, name));
    }
    let released = release(&mut cx.keys, &key, name, &ReleaseOptions::parse(args)?)?;
    cx.reply.int(released as i64);
    Ok(())
}

/// Whether the XCLAIM `args` is a propagated release.
pub(super) fn is_propagated_release(keys: &Keys, args: &Args) -> bool {
    keys.caller.is_primary && [args.at(3), args.at(4)] == CLAIM_MARK
}

/// Applies a propagated release, given the IDs and the RETRYCOUNT of its XCLAIM.
pub(super) fn apply_propagated(
    keys: &mut Keys,
    key: &Key,
    group: &[u8],
    ids: Vec<StreamId>,
    deliveries: Option<u64>,
) -> CommandResult {
    let deliveries = deliveries.map_or(Deliveries::Keep, Deliveries::Set);
    release(keys, key, group, &ReleaseOptions { ids, deliveries, force: true }).map(drop)
}

/// Releases entries of the group `name`, propagates that, and returns their number.
fn release(
    keys: &mut Keys,
    key: &Key,
    name: &[u8],
    options: &ReleaseOptions,
) -> Result<usize, Error> {
    let mut released = Vec::new();
    edit(keys, key, |stream| {
        let Some(mut group) = stream.groups.get_mut(name) else { return };
        for &id in &options.ids {
            let old = match group.pending(id) {
                Some(pending) => pending.deliveries,
                None if options.force && stream.log.contains(id) => 0,
                None => continue,
            };
            let deliveries = match options.deliveries {
                Deliveries::Decrement => old.saturating_sub(1),
                Deliveries::Keep => old,
                Deliveries::Set(count) => count,
            };
            group.release(id, deliveries);
            released.push((id, deliveries));
        }
    })?;
    count_group_changes(keys, key, released.len());
    wake_readers(keys, key);
    keys.keyspace.stats.inexact_stream_writes += released.len() as u64;
    for (id, deliveries) in &released {
        let (id, deliveries) = (id.to_string(), deliveries.to_string());
        let [consumer, min_idle] = CLAIM_MARK;
        keys.propagate(&[
            b"XCLAIM",
            key.bytes,
            name,
            consumer,
            min_idle,
            id.as_bytes(),
            b"TIME",
            b"0",
            b"RETRYCOUNT",
            deliveries.as_bytes(),
            b"FORCE",
            b"JUSTID",
        ]);
    }
    Ok(released.len())
}
