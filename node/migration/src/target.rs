//! The target of a slot migration: stores imported keys separately until this node owns their
//! slots.

use std::rc::Rc;

use ringfort_cluster::id::NodeId;
use ringfort_cluster::machine::MigrationStage;
use ringfort_cluster::slots::SlotSet;
use ringfort_commands::migration::{ImportPosition, SlotImporter};
use ringfort_commands::table::Command;
use ringfort_core::keyspace::keys::Keys;
use ringfort_engine::cold::{self, NotLoaded};
use ringfort_engine::locks::{lock, write_importing_slots};
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::slot::Slot;
use ringfort_resp::text::number;
use ringfort_server::Handle;
use ringfort_server::conditions::until_on;
use ringfort_server::holds::Actions;
use ringfort_server::tasks::{call_on, next_iteration, on_all_workers, task_on_worker};
use ringfort_store::number_set::NumberSet;

pub use crate::notices::announce_slots_left;
use crate::notices::{
    parse_event, parse_move, parse_task, reports_success, tell_replicas_of_end,
    tell_replicas_of_move,
};
use crate::{Context, tell_control};

/// The maximum milliseconds that the target of a slot migration waits for its replicas to
/// acknowledge the imported keys.
const REPLICAS_MS: u64 = 500;

/// Handles CLUSTER SYNCSLOTS, from a migration's source or from this node's primary. The parent
/// module describes the protocol. Returns the number to reply with, or `None` for OK.
pub async fn sync_slots<C: Context>(
    cx: &Handle<C>,
    is_from_primary: bool,
    args: &Args<'_>,
) -> Result<Option<usize>, Error> {
    if is_from_primary {
        let notice = if args.is(2, "conf") { parse_task(args) } else { Some(parse_event(args)?) };
        let Some(notice) = notice else {
            // Redis primaries send other configuration too, which a replica can ignore.
            return Ok(None);
        };
        // The keys of a running import are hidden, because another node still owns their slots.
        let hidden = if notice.arrives { Some(notice.slots.clone()) } else { None };
        let shown = cx.borrow_mut().migrations_mut().note_at_primary(notice).unwrap_or_default();
        if reports_success(args) {
            let slots = shown.clone();
            tell_control(&mut *cx.borrow_mut(), move |control| control.import_streamed(&slots));
        }
        on_all_workers(cx, move |cx| match &hidden {
            Some(slots) => cx.set_hidden(slots, true),
            None => cx.set_hidden(&shown, false),
        })
        .await;
        return Ok(None);
    }
    if args.is(2, "establish") {
        let (name, source, slots) = parse_move(&args.from(3))?;
        let source = source.ok_or(Error::SYNTAX)?;
        begin(cx, name, source, slots).await?;
        return Ok(Some(cx.borrow().workers()));
    }
    let name = args.get(3).and_then(NodeId::parse).ok_or(Error::SYNTAX)?;
    if args.is(2, "run") && args.len() == 6 {
        let owner = usize::try_from(number::integer(args.at(4))?).ok();
        let owner = owner.filter(|owner| *owner < cx.borrow().workers());
        let commands = args.at(5).to_vec();
        cx.borrow_mut().make_room_for_import().map_err(|_| OUT_OF_MEMORY)?;
        let import = async move |cx: Handle<C>| import_when_loaded(&cx, name, commands).await;
        let read_bytes = task_on_worker(cx, owner.ok_or(Error::SYNTAX)?, import).await?;
        return Ok(if read_bytes > 0 { Some(read_bytes) } else { None });
    } else if args.is(2, "snapshot-eof") && args.len() == 4 {
        tell_control(&mut *cx.borrow_mut(), move |control| {
            control.report_copy_progress(name, MigrationStage::Keeping, 0)
        });
    } else if args.is(2, "ready") && args.len() == 4 {
        finish(cx, name).await?;
    } else {
        return Err(Error::SYNTAX);
    }
    Ok(None)
}

/// Handles CLUSTER SYNCSLOTS ESTABLISH: deletes any old keys of `slots`, and starts the import
/// `name` on every worker.
async fn begin<C: Context>(
    cx: &Handle<C>,
    name: NodeId,
    source: NodeId,
    slots: SlotSet,
) -> Result<(), Error> {
    let control = cx.borrow().control();
    let copy = slots.clone();
    call_on(cx, control, move |control| control.receive_slots(name, source, copy)).await?;
    // Wait until the keys of an earlier attempt are deleted. Replicas could not distinguish them
    // from the new keys.
    let wanted = slots.clone();
    let is_clear = move |cx: &mut C| !cx.migrations_mut().imports.has_any_of(&wanted);
    let workers = cx.borrow().workers();
    for to in 0..workers {
        until_on(cx, to, is_clear.clone()).await;
    }
    C::drop_slots(cx, &slots).await;
    tell_replicas_of_move(&mut *cx.borrow_mut(), b"ESTABLISH", name, &slots);
    // A snapshot point or a change of role must not find the import on only some workers. Both need
    // all stripes, so locking any of them is enough.
    let locked = lock(cx, slots.iter().map(Slot::stripe).collect()).await;
    let begin = move |cx: &mut C| {
        let importer = SlotImporter::new(cx.keyspace_mut());
        let period = cx.period();
        cx.migrations_mut().imports.begin(name, slots.clone(), importer, period);
    };
    locked.on_all_workers(cx, begin).await;
    locked.release(cx);
    // If the migration ended before this, nothing else would delete its keys.
    if call_on(cx, control, move |control| control.is_moving(name)).await {
        return Ok(());
    }
    drop_received(Rc::clone(cx), name).await;
    Err(NO_MOVE)
}

/// Handles CLUSTER SYNCSLOTS READY, with which the source of slot migration `name` says that it has
/// sent everything. Returns once the AOF has the imported keys, and the replicas too unless they
/// take more than [`REPLICAS_MS`]. With synchronous replication, it fails unless they are
/// committed.
async fn finish<C: Context>(cx: &Handle<C>, name: NodeId) -> Result<(), Error> {
    let is_here = move |cx: &mut C| cx.migrations_mut().imports.slots(name).is_some();
    if on_all_workers(cx, is_here).await.contains(&false) {
        return Err(NO_MOVE);
    }
    let period = cx.borrow_mut().migrations_mut().imports.period(name).ok_or(NO_MOVE)?;
    C::confirm(cx, period).await?;
    // Sync first, because the source is about to delete keys that are durable there.
    C::store_log(cx, REPLICAS_MS).await?;
    tell_control(&mut *cx.borrow_mut(), move |control| control.slots_received(name));
    Ok(())
}

const OUT_OF_MEMORY: Error = Error::new("ERR Ran out of memory (OOM) during slot import");
const NO_MOVE: Error = Error::new("ERR No such slot migration");

/// Deletes the keys imported by the failed slot migration `name`, and announces its end to the
/// replicas.
pub async fn drop_received<C: Context>(cx: Handle<C>, name: NodeId) {
    on_all_workers(&cx, move |cx| cx.migrations_mut().imports.fail(name)).await;
    // Delete key by key and propagate it, because replicas store these keys with all others.
    let workers = cx.borrow().workers();
    for owner in 0..workers {
        let drop_some = move |cx: &mut C| {
            let Some(deletions) = cx.migrations_mut().imports.drop_some(name) else {
                cx.capture_imports();
                cx.migrations_mut().imports.remove(name);
                return false;
            };
            cx.log_writes(&deletions);
            true
        };
        let drop_all = async move |cx: Handle<C>| {
            while write_importing_slots(&cx, Actions::SLOT_CLEANUP, drop_some).await {
                next_iteration().await;
            }
        };
        task_on_worker(&cx, owner, drop_all).await;
    }
    tell_replicas_of_end(&mut *cx.borrow_mut(), name, false);
}

/// Runs a batch of the source's commands on this worker's staged keys. Returns the size of the
/// cold values that it has read ahead.
async fn import_when_loaded<C: Context>(
    cx: &Handle<C>,
    name: NodeId,
    commands: Vec<u8>,
) -> Result<usize, Error> {
    let mut position = ImportPosition::default();
    let mut read_bytes = 0;
    cold::when_loaded(async || {
        cold::wait_for_room(cx).await;
        let import = |cx: &mut C| import_batch(cx, name, &commands, &mut position, &mut read_bytes);
        write_importing_slots(cx, Actions::IMPORT, import).await
    })
    .await?;
    Ok(read_bytes)
}

fn import_batch(
    cx: &mut impl Context,
    name: NodeId,
    commands: &[u8],
    position: &mut ImportPosition,
    read_bytes: &mut usize,
) -> Result<(), NotLoaded> {
    let now = cx.now();
    let reads = cx.cold_reads().cloned();
    let accepted = cx.migrations_mut().imports.accept(name, now.mono_ms());
    let (importer, is_due) = accepted.ok_or(NO_MOVE)?;
    let load = |keys: &mut Keys, command: &Command| cold::load_for(reads.as_ref(), keys, command);
    let mut result = importer.run(commands, position, now.wall_ms, load);
    if let Err(NotLoaded::Reading(reads)) = &mut result {
        *read_bytes += reads.add_ahead(importer.values_ahead(commands, position, now.wall_ms));
    }
    let propagated = importer.propagated().take();
    if is_due {
        tell_control(cx, move |control| {
            control.report_copy_progress(name, MigrationStage::Receiving, 0)
        });
    }
    cx.log_writes(&propagated);
    result
}

/// Ends the imports that `is_complete` accepts by their name and slots: announces that to the
/// replicas, and merges the keys into the key space. Call this before any worker serves the slots.
pub async fn complete_imports<C: Context>(
    cx: &Handle<C>,
    is_complete: impl Fn(NodeId, &SlotSet) -> bool,
) {
    let completed = cx.borrow_mut().migrations_mut().imports.matching(is_complete);
    if completed.is_empty() {
        return;
    }
    for (name, _) in &completed {
        tell_replicas_of_end(&mut *cx.borrow_mut(), *name, true);
    }
    let slots = completed.iter().flat_map(|(_, slots)| slots.iter());
    let locked = lock(cx, slots.map(Slot::stripe).collect::<NumberSet>()).await;
    locked.on_all_workers(cx, move |cx| merge(cx, &completed)).await;
    locked.release(cx);
}

/// Merges this worker's running imports, because the node becomes a replica. Their keys are in the
/// log, so the new primary decides what happens to them. All stripes must be locked.
pub fn merge_all_imports(cx: &mut impl Context) {
    let all = cx.migrations_mut().imports.matching(|_, _| true);
    merge(cx, &all);
}

/// Moves the keys of `imports` into the key space. They are hidden until the shard owns their
/// slots.
fn merge(cx: &mut impl Context, imports: &[(NodeId, SlotSet)]) {
    cx.capture_imports();
    for (name, slots) in imports {
        if let Some(importer) = cx.migrations_mut().imports.remove(*name) {
            cx.set_hidden(slots, true);
            importer.settle(cx.keyspace_mut());
        }
    }
}
