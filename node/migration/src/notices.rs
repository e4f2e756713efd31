//! Writes and parses the CLUSTER SYNCSLOTS commands with which a primary announces its slot
//! migrations to its replicas. The crate's documentation lists them.

use std::collections::BTreeMap;

use ringfort_cluster::id::NodeId;
use ringfort_cluster::slots::{SlotSet, parse_slot};
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::slot::Slot;

use crate::Context;

/// A primary's announcement of a slot migration to its replicas. If neither `arrives` nor `leaves`
/// is set, the migration has ended.
pub(crate) struct MigrationNotice {
    pub name: NodeId,
    pub slots: SlotSet,
    pub arrives: bool,
    pub leaves: bool,
}

/// Parses the CLUSTER SYNCSLOTS command with which a Valkey or Ringfort primary announces the start
/// or end of a slot migration to its replicas.
pub(super) fn parse_event(args: &Args<'_>) -> Result<MigrationNotice, Error> {
    let (name, _, slots) = parse_move(&args.from(3))?;
    let arrives = args.is(2, "establish");
    let leaves = args.is(2, "leave");
    Ok(MigrationNotice { name, slots, arrives, leaves })
}

/// Whether a primary's CLUSTER SYNCSLOTS announces that an import is complete.
pub(super) fn reports_success(args: &Args<'_>) -> bool {
    args.is(2, "finish") && args.is(3, "state") && args.is(4, "success")
}

/// Parses the slot migration announcement that a primary with Redis 8.4 or later sends at each
/// state change: `CONF ASM-TASK name:source:target:import|migrate:state:first-last
/// …`. Returns `None` for anything else. Source: redis `src/cluster_asm.c`, `asmTaskSerialize`.
pub(super) fn parse_task(args: &Args<'_>) -> Option<MigrationNotice> {
    let task = args.get(4)?;
    if !args.is(3, "asm-task") {
        return None;
    }
    let task = std::str::from_utf8(task).ok()?;
    let parts: Vec<&str> = task.split(':').collect();
    let &[name, _, _, operation, state, ranges, ..] = &parts[..] else { return None };
    let slot = |text: &str| parse_slot(text.as_bytes()).ok();
    let mut slots = SlotSet::default();
    for range in ranges.split(' ') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let numbers = slot(first)?.number()..=slot(last)?.number();
        numbers.filter_map(Slot::new).for_each(|slot| slots.insert(slot));
    }
    let is_running = !["completed", "failed", "canceled"].contains(&state);
    let arrives = is_running && operation == "import";
    let leaves = is_running && operation == "migrate";
    Some(MigrationNotice { name: NodeId::parse(name.as_bytes())?, slots, arrives, leaves })
}

/// Parses the options of CLUSTER SYNCSLOTS, `[SOURCE id] NAME name [SLOTSRANGE first last …]`, in
/// any order, ignoring others. Returns the slot migration's name, source node and slots.
pub(super) fn parse_move(args: &Args<'_>) -> Result<(NodeId, Option<NodeId>, SlotSet), Error> {
    let mut name = None;
    let mut source = None;
    let mut slots = SlotSet::default();
    let id = |at: usize| args.get(at).and_then(NodeId::parse).ok_or(Error::SYNTAX);
    let mut at = 0;
    while at < args.len() {
        if args.is(at, "slotsrange") {
            at += 1;
            while let (Some(first), Some(last)) = (args.get(at), args.get(at + 1))
                && let (Ok(first), Ok(last)) = (parse_slot(first), parse_slot(last))
            {
                let range = (first.number()..=last.number()).filter_map(Slot::new);
                range.for_each(|slot| slots.insert(slot));
                at += 2;
            }
            continue;
        }
        if args.is(at, "name") {
            name = Some(id(at + 1)?);
        } else if args.is(at, "source") {
            source = Some(id(at + 1)?);
        }
        at += 2;
    }
    Ok((name.ok_or(Error::SYNTAX)?, source, slots))
}

/// Announces to the replicas that the outgoing migration `name` of `slots` is starting, and
/// remembers to announce its end.
pub fn tell_replicas_of_leave(cx: &mut impl Context, name: NodeId, slots: SlotSet) {
    tell_replicas_of_move(cx, b"LEAVE", name, &slots);
    cx.migrations_mut().announced.insert(name, slots);
}

/// Announces to the replicas the end of the outgoing slot migrations whose slots are all in
/// `slots`. Call this once their keys are deleted.
pub fn announce_slots_left(cx: &mut impl Context, slots: &SlotSet) {
    let announced = std::mem::take(&mut cx.migrations_mut().announced).into_iter();
    let (left, others): (BTreeMap<_, _>, _) =
        announced.partition(|(_, moved)| moved.without(slots).is_empty());
    cx.migrations_mut().announced = others;
    for name in left.into_keys() {
        tell_replicas_of_move(cx, b"LEFT", name, &SlotSet::default());
    }
}

/// Announces to the replicas the end of the outgoing slot migration `name` if this node keeps
/// its slots after all.
pub fn announce_export_cancelled(cx: &mut impl Context, name: NodeId) {
    let announced = cx.migrations_mut().announced.get(&name).cloned();
    if let Some(slots) = announced.filter(|slots| cx.keeps(slots)) {
        announce_slots_left(cx, &slots);
    }
}

/// Announces to the replicas the `event` of migration `name`: ESTABLISH, LEAVE or LEFT.
pub(super) fn tell_replicas_of_move(
    cx: &mut impl Context,
    event: &[u8],
    name: NodeId,
    slots: &SlotSet,
) {
    let ranges = slots.ranges().flat_map(|(first, last)| [first, last]);
    let ranges: Vec<String> = ranges.map(|slot| slot.number().to_string()).collect();
    let mut words = vec![&b"CLUSTER"[..], b"SYNCSLOTS", event, b"NAME"];
    words.extend([name.as_bytes(), &b"SLOTSRANGE"[..]]);
    words.extend(ranges.iter().map(String::as_bytes));
    cx.log_notice(&OwnedArgs::new(words).args());
}

/// Announces to the replicas that the import `name` has ended.
pub(super) fn tell_replicas_of_end(cx: &mut impl Context, name: NodeId, is_success: bool) {
    let state: &[u8] = if is_success { b"SUCCESS" } else { b"FAILED" };
    let words = [&b"CLUSTER"[..], b"SYNCSLOTS", b"FINISH", b"STATE", state, b"NAME"];
    let words = words.into_iter().chain([&name.as_bytes()[..]]);
    cx.log_notice(&OwnedArgs::new(words).args());
}
