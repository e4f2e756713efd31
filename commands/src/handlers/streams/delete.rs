//! XDEL, XDELEX and XACKDEL: delete stream entries by ID.
//!
//! The last two are propagated as XACK and XDEL.

use std::collections::BTreeMap;

use ringfort_collections::Stream;
use ringfort_collections::stream::{References, StreamId};
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;

use super::trim_options::references_of;
use super::{count_group_changes, edit, ids, look, propagation};
use crate::cost;
use crate::handlers::context::Cx;

/// The result of XDELEX or XACKDEL for one ID, as its reply shows it.
#[derive(Clone, Copy)]
enum DeleteOutcome {
    NotFound = -1,
    Deleted = 1,
    /// ACKED was given, and a group still refers to the entry.
    Kept = 2,
}

/// The changes that XDELEX or XACKDEL made to a stream.
#[derive(Default)]
struct Deletions {
    deleted: Vec<StreamId>,
    acknowledged: BTreeMap<Box<[u8]>, Vec<StreamId>>,
}

/// Implements `XDEL key id [id …]`.
pub fn xdel(cx: &mut Cx, args: &Args) -> CommandResult {
    cost::check(args.len(), cost::EDIT)?;
    let key = cx.keys.key(args.at(1));
    if look(&mut cx.keys, &key)?.is_none() {
        cx.reply.int(0);
        return Ok(());
    }
    let ids = args.from(2).iter().map(ids::strict).collect::<Result<Vec<StreamId>, Error>>()?;
    let deleted = edit(&mut cx.keys, &key, |stream| {
        ids.into_iter().filter(|id| stream.log.delete(*id)).count()
    })?;
    let deleted = deleted.unwrap_or(0);
    if deleted > 0 {
        cx.keys.changed_many(&key, EventClasses::STREAM, "xdel", deleted as u64);
        cx.keys.propagate_verbatim(args);
    }
    cx.reply.int(deleted as i64);
    Ok(())
}

/// Implements `XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id …]`.
pub fn xdelex(cx: &mut Cx, args: &Args) -> CommandResult {
    delete_listed(cx, args, None)
}

/// Implements `XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id …]`.
pub fn xackdel(cx: &mut Cx, args: &Args) -> CommandResult {
    delete_listed(cx, args, Some(args.at(2)))
}

/// Runs XDELEX, or XACKDEL if a `group` is given.
fn delete_listed(cx: &mut Cx, args: &Args, group: Option<&[u8]>) -> CommandResult {
    cost::check(args.len(), cost::EDIT)?;
    let key = cx.keys.key(args.at(1));
    let stream = look(&mut cx.keys, &key)?;
    let (references, texts) = parse_options(&args.from(2 + usize::from(group.is_some())))?;
    if stream.is_none_or(|stream| group.is_some_and(|name| stream.groups.get(name).is_none())) {
        cx.reply.array_of(texts.iter(), |reply, _| reply.int(DeleteOutcome::NotFound as i64));
        return Ok(());
    }
    let ids = texts.iter().map(ids::strict).collect::<Result<Vec<StreamId>, Error>>()?;
    let (reply, mut changes) = (&mut cx.reply, Deletions::default());
    edit(&mut cx.keys, &key, |stream| {
        reply.array_of(ids, |reply, id| {
            reply.int(changes.delete(stream, id, group, references) as i64)
        });
    })?;
    let (keys, Deletions { deleted, acknowledged }) = (&mut cx.keys, changes);
    for (name, ids) in acknowledged {
        count_group_changes(keys, &key, ids.len());
        propagation::with_ids(keys, &[b"XACK", key.bytes, &name], &ids);
    }
    if !deleted.is_empty() {
        keys.changed_many(&key, EventClasses::STREAM, "xdel", deleted.len() as u64);
        propagation::with_ids(keys, &[b"XDEL", key.bytes], &deleted);
    }
    Ok(())
}

/// Parses `[KEEPREF | DELREF | ACKED] IDS numids id [id …]`, in any order. The IDs stay unparsed.
fn parse_options<'a>(args: &Args<'a>) -> Result<(References, Args<'a>), Error> {
    const COUNT: Error = Error::new("ERR Number of IDs must be a positive integer");
    const MISMATCH: Error =
        Error::new("ERR The `numids` parameter must match the number of arguments");
    let (mut references, mut texts, mut at) = (None, None, 0);
    while at < args.len() {
        if let (None, Some(given)) = (references, references_of(args, at)) {
            references = Some(given);
            at += 1;
            continue;
        }
        let count = args.get(at + 1).filter(|_| args.is(at, "ids")).ok_or(Error::SYNTAX)?;
        let count = number::parse_integer(count).filter(|count| *count > 0).ok_or(COUNT)? as usize;
        if count > args.len() - at - 2 {
            return Err(MISMATCH);
        }
        texts = Some(args.from(at + 2).first(count));
        at += 2 + count;
    }
    Ok((references.unwrap_or_default(), texts.ok_or(Error::SYNTAX)?))
}

impl Deletions {
    /// Deletes one entry as `references` says. If a `group` is given, the entry must be pending in
    /// it, and is acknowledged first.
    fn delete(
        &mut self,
        stream: &mut Stream,
        id: StreamId,
        group: Option<&[u8]>,
        references: References,
    ) -> DeleteOutcome {
        if let Some(name) = group {
            if !stream.groups.get_mut(name).is_some_and(|mut group| group.acknowledge(id)) {
                return DeleteOutcome::NotFound;
            }
            self.acknowledged.entry(name.into()).or_default().push(id);
        }
        match references {
            References::Acknowledged if stream.groups.refer_to(id) => return DeleteOutcome::Kept,
            References::Acknowledged | References::Keep => {}
            References::Delete => stream.groups.for_each_mut(|name, group| {
                if group.acknowledge(id) {
                    self.acknowledged.entry(name.into()).or_default().push(id);
                }
            }),
        }
        let existed = stream.log.delete(id);
        self.deleted.extend(existed.then_some(id));
        if existed || group.is_some() { DeleteOutcome::Deleted } else { DeleteOutcome::NotFound }
    }
}
