//! SAVE, BGSAVE, BGREWRITEAOF and LASTSAVE. The first three return the text of their reply.
//! `inside` says that the command is part of a transaction, which a snapshot has to wait for.

use std::sync::Arc;

use ringfort_engine::scripts::BUSY_EVAL;
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_server::conditions::until;
use ringfort_server::holds::Actions;
use ringfort_server::{Handle, lock};

use crate::append_only::rewrite::start_rewrite;
use crate::snapshot::save::start_save;
use crate::{Context, PersistenceShared, snapshot};

type Status = Result<&'static str, Error>;

fn check_not_saving(cx: &impl Context) -> Result<(), Error> {
    match lock(&cx.persistence().shared.snapshot).saves.report().since_ms {
        Some(_) => Err(Error::new("ERR Background save already in progress")),
        None => Ok(()),
    }
}

/// Handles SAVE, which returns once the file is on disk.
pub async fn save(cx: &Handle<impl Context>) -> Status {
    check_not_saving(&*cx.borrow())?;
    snapshot::save(cx).await.map(|()| "OK").map_err(|error| Error::text(format!("ERR {error}")))
}

/// Handles `BGSAVE [SCHEDULE]`. If the save starts at once, this returns after its snapshot point.
pub async fn background_save(cx: &Handle<impl Context>, args: &Args<'_>, inside: bool) -> Status {
    let schedule = match args.len() {
        1 => false,
        2 if args.is(1, "schedule") => true,
        _ => return Err(Error::SYNTAX),
    };
    check_not_saving(&*cx.borrow())?;
    let shared = Arc::clone(&cx.borrow().persistence().shared);
    if !inside && start_save(&mut *cx.borrow_mut()) {
        // An operator may save as a precaution, and then change or delete keys. The file must not
        // have those writes, so the reply waits for the snapshot point.
        let before = lock(&shared.snapshot).snapshots;
        let has_begun =
            move |shared: &PersistenceShared| lock(&shared.snapshot).snapshots != before;
        let awaited = Arc::clone(&shared);
        let is_busy =
            |shared: &PersistenceShared| shared.history.restrictions.forbid(Actions::SCRIPT_KEYS);
        until(cx, move |_| has_begun(&awaited) || is_busy(&awaited)).await;
        if !has_begun(&shared) {
            snapshot::cancel_background_save(&mut *cx.borrow_mut());
            return Err(BUSY_EVAL);
        }
        return Ok("Background saving started");
    }
    // Another snapshot, such as a full sync, is running. The save can only be scheduled after it.
    if !schedule && !inside {
        return Err(Error::new(
            "ERR Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in order to \
             schedule a BGSAVE whenever possible.",
        ));
    }
    shared.schedule_save();
    Ok("Background saving scheduled")
}

/// Handles BGSAVE CANCEL. It leaves the snapshots of SAVE, full syncs and AOF rewrites running.
pub fn cancel_background_save(cx: &mut impl Context) -> Status {
    if snapshot::cancel_background_save(cx) {
        Ok("Background saving cancelled")
    } else if lock(&cx.persistence().shared.snapshot).saves.take_scheduled() {
        Ok("Scheduled background saving cancelled")
    } else {
        Err(Error::new("ERR Background saving is currently not in progress or scheduled"))
    }
}

/// Handles BGREWRITEAOF: starts a rewrite, or schedules one if it cannot start at once.
pub fn background_rewrite(cx: &mut impl Context, inside: bool) -> Status {
    if cx.persistence().shared.append_only.rewrite_report().since_ms.is_some() {
        return Err(Error::new("ERR Background append only file rewriting already in progress"));
    }
    if !inside && start_rewrite(cx) {
        return Ok("Background append only file rewriting started");
    }
    lock(&cx.persistence().shared.append_only.rewrites).schedule(true);
    Ok("Background append only file rewriting scheduled")
}

/// Returns the Unix time of the last save or, as in Redis, of startup if there has been none.
pub fn last_save_s(cx: &impl Context) -> i64 {
    lock(&cx.persistence().shared.snapshot).saves.report().last_save_s
}
