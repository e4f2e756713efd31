//! The registry of long-running scripts, used for BUSY errors, SCRIPT KILL and FUNCTION KILL.

use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64};

use ringfort_commands::table::{Command, Flags, Handler};
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_resp::log_text;
use ringfort_server::conditions::wake_all;
use ringfort_server::holds::{Actions, Cause};
use ringfort_server::{Scheduler, lock};
use ringfort_store::number_set::NumberSet;

use crate::locks::all_stripes;
use crate::node::Node;
use crate::worker::Worker;

pub const BUSY_EVAL: Error = Error::new(
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
);
pub const BUSY_FUNCTION: Error = Error::new(
    "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.",
);

/// The shared state of a script that has run for longer than a time slice.
#[derive(Debug)]
pub struct RunningScript {
    /// The function's name, or the script's SHA-1.
    pub name: String,
    pub is_function: bool,
    pub command: OwnedArgs,
    pub started_ms: u64,
    /// The time since then for which the script has waited for other work, in nanoseconds.
    pub waited_ns: AtomicU64,
    /// The stripes that the script has locked.
    pub stripes: Mutex<NumberSet>,
    /// The script came from this node's primary and cannot be killed.
    pub by_primary: bool,
    /// The script has run for `busy-reply-threshold`, so clients that need its stripes get BUSY.
    pub is_busy: AtomicBool,
    /// SCRIPT KILL or FUNCTION KILL waits for the script's end. Set before it looks the script up.
    pub is_awaited: AtomicBool,
    /// The frozen clock of a script that cannot restart. It may still need any key that expires
    /// later.
    pub keeps_from_ms: AtomicI64,
    pub fate: KillState,
}

/// Records whether a script has written or was killed. The two are exclusive, because a script
/// killed after a write would be left half done.
#[derive(Debug)]
pub struct KillState(AtomicU8);

impl KillState {
    const OPEN: u8 = 0;
    const WRITTEN: u8 = 1;
    const KILLED: u8 = 2;

    pub fn new(has_written: bool) -> KillState {
        KillState(AtomicU8::new(if has_written { KillState::WRITTEN } else { KillState::OPEN }))
    }

    /// Marks the script as having written or as killed, according to `fate`, unless it already is
    /// one of the two. Returns whether its state is now `fate`.
    fn seal(&self, fate: u8) -> bool {
        let sealed = self.0.compare_exchange(KillState::OPEN, fate, Relaxed, Relaxed);
        sealed.is_ok() || sealed == Err(fate)
    }
}

/// The long-running scripts.
pub type Running = Vec<Arc<RunningScript>>;

impl RunningScript {
    /// Returns the script's own running time, which is what Redis would measure.
    pub fn running_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.started_ms + self.waited_ns.load(Relaxed) / 1_000_000)
    }

    /// Whether clients that need the script's stripes get BUSY.
    fn refuses_waiters(&self) -> bool {
        self.is_busy.load(Relaxed)
    }

    /// Returns the BUSY error for clients that need this script's stripes.
    pub fn busy(&self) -> Error {
        if self.is_function { BUSY_FUNCTION } else { BUSY_EVAL }
    }

    /// Kills the script for SCRIPT KILL or, if `functions` is set, FUNCTION KILL. Fails if it or
    /// its transaction has written, or if it came from the primary, or is of the other kind.
    pub fn kill(&self, functions: bool) -> Result<(), Error> {
        if self.by_primary {
            return Err(Error::new(
                "UNKILLABLE The busy script was sent by a master instance in the context of replication and cannot \
                 be killed.",
            ));
        }
        if self.fate.0.load(Relaxed) != KillState::WRITTEN && self.is_function != functions {
            return Err(self.busy());
        }
        match self.fate.seal(KillState::KILLED) {
            true => Ok(()),
            false => Err(Error::new(
                "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either \
                 wait the script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.",
            )),
        }
    }

    pub fn is_killed(&self) -> bool {
        self.fate.0.load(Relaxed) == KillState::KILLED
    }

    /// Marks the script as having written, which makes it unkillable. Call this before each write.
    /// Returns false if it was already killed and must not write.
    pub fn may_write(&self) -> bool {
        self.fate.seal(KillState::WRITTEN)
    }
}

impl<N: Node> Worker<N> {
    /// Returns the time up to which active expiry may delete keys.
    pub(crate) fn expiry_horizon_ms(&self) -> i64 {
        let all = lock(&self.shared().running);
        let frozen = all.iter().map(|running| running.keeps_from_ms.load(Relaxed));
        frozen.fold(self.server().now().wall_ms, i64::min)
    }

    /// Returns whether the script that has locked all stripes, if there is one, has been killed or
    /// interrupted.
    pub fn is_exclusive_script_killed(&self) -> bool {
        let all = lock(&self.shared().running);
        all.iter().any(|running| running.is_killed() && *lock(&running.stripes) == all_stripes())
            || self.units().all().any(|unit| unit.waits_to_end())
    }

    /// Unregisters a script that has ended. `ended` is `None` if it was never registered.
    pub(crate) fn end_running(&mut self, ended: Option<Arc<RunningScript>>) {
        let Some(ended) = ended else { return };
        lock(&self.shared().running).retain(|running| !Arc::ptr_eq(running, &ended));
        self.update_script_holds();
        if ended.is_awaited.load(Relaxed) {
            wake_all(self);
        }
    }

    /// Starts or ends the holds that make commands spare expired keys, and check for busy scripts.
    pub(crate) fn update_script_holds(&self) {
        let all = lock(&self.shared().running);
        let is_frozen = all.iter().any(|running| running.keeps_from_ms.load(Relaxed) != i64::MAX);
        self.shared().restrictions.set(Cause::FrozenClock, is_frozen);
        let is_busy = all.iter().any(|running| running.refuses_waiters());
        self.shared().restrictions.set(Cause::Busy, is_busy);
        if !is_busy {
            self.shared().restrictions.set(Cause::BusyForSentinels, false);
        }
    }

    /// Records that a sentinel has been told BUSY, which it counts as no answer.
    pub(crate) fn note_busy_for_sentinels(&self) {
        // The last busy script cannot end meanwhile.
        let _running = lock(&self.shared().running);
        let restrictions = &self.shared().restrictions;
        restrictions.set(Cause::BusyForSentinels, restrictions.is_set(Cause::Busy));
    }

    /// Returns a BUSY error if the command needs stripes held by a script that has exceeded
    /// `busy-reply-threshold`. Outside a cluster, so does any write: PING gets BUSY too, so the
    /// sentinels may replace this node.
    #[cold]
    pub(crate) fn busy_with_script(&self, command: &Command) -> Option<Error> {
        if command.spec.flags.contains(Flags::ALLOW_BUSY)
            || !self.shared().restrictions.forbid(Actions::SCRIPT_KEYS)
        {
            return None;
        }
        // A script in an AOF is a part of the load, and LOADING tells clients to try again.
        if N::is_data_partial(self) && !command.spec.flags.contains(Flags::LOADING) {
            return None;
        }
        let needs = match command.spec.handler {
            Handler::Keys(_) if command.spec.may_write() && !self.is_clustered() => all_stripes(),
            Handler::Keys(_) if command.has_pattern_keys() || command.keys().len() == 0 => {
                all_stripes()
            }
            Handler::Keys(_) => {
                let locks = self.keyspace().lock_set();
                let stripes = self.stripes_of(command);
                let hashes = command.keys().map(|key| self.keyspace().hasher.hash(key));
                match locks.is_any_locked(&stripes, hashes) || self.is_kept_for_blocked(&stripes) {
                    true => stripes,
                    false => {
                        Some(stripes.without(&locks.shared())).filter(|rest| !rest.is_empty())?
                    }
                }
            }
            _ => all_stripes(),
        };
        self.busy_error_for(&needs)
    }

    /// Returns a BUSY error if a script that has exceeded `busy-reply-threshold` holds any of
    /// `needs`. An empty set matches every such script. So does a stripe that is reserved for a
    /// blocked client, which may be waiting for the script and must not make others wait forever.
    pub(crate) fn busy_error_for(&self, needs: &NumberSet) -> Option<Error> {
        if !self.shared().restrictions.forbid(Actions::SCRIPT_KEYS) {
            return None;
        }
        let all = lock(&self.shared().running);
        let mut busy = all.iter().filter(|running| running.refuses_waiters());
        let matches_any = needs.is_empty() || self.is_kept_for_blocked(needs);
        let has =
            |running: &&Arc<RunningScript>| matches_any || needs.meets(&lock(&running.stripes));
        busy.find(has).map(|running| running.busy())
    }

    pub(super) fn is_kept_for_blocked(&self, stripes: &NumberSet) -> bool {
        let reservations = self.keyspace().lock_set().reservations();
        stripes.iter().any(|stripe| reservations.is_for_blocked_clients(stripe))
    }

    /// Marks a script as busy once it has run for `busy-reply-threshold`. Clients that wait for its
    /// stripes, now or later, get BUSY.
    pub(crate) fn refuse_waiters_of(&mut self, running: &RunningScript) {
        let elapsed_ms = running.running_ms(self.server().now().mono_ms());
        let threshold_ms = self.settings().busy_threshold_ms;
        if threshold_ms == 0 || elapsed_ms < threshold_ms || running.is_busy.swap(true, Relaxed) {
            return;
        }
        self.update_script_holds();
        self.post_all(Worker::wake_lock_queue);
        ringfort_server::warning!(
            "{}: still in execution after {elapsed_ms} milliseconds. You can try killing the \
             script using the {} command. Script name is: {}.",
            log_text::SLOW_SCRIPT,
            if running.is_function { "FUNCTION KILL" } else { "SCRIPT KILL" },
            running.name
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running(has_written: bool) -> RunningScript {
        RunningScript {
            name: String::new(),
            is_function: false,
            command: OwnedArgs::default(),
            started_ms: 0,
            waited_ns: 0.into(),
            stripes: Mutex::default(),
            by_primary: false,
            is_busy: false.into(),
            is_awaited: false.into(),
            keeps_from_ms: i64::MAX.into(),
            fate: KillState::new(has_written),
        }
    }

    /// Regression: a script must not be able to write after it has been killed, even before it
    /// notices the kill.
    #[test]
    fn a_script_is_killed_or_writes_but_never_both() {
        let killed = running(false);
        assert!(killed.kill(true).unwrap_err().0.starts_with("BUSY"));
        assert!(killed.kill(false).is_ok() && killed.kill(false).is_ok());
        assert!(killed.is_killed() && !killed.may_write());

        for writing in [running(false), running(true)] {
            assert!(writing.may_write() && writing.may_write());
            assert!(writing.kill(false).unwrap_err().0.starts_with("UNKILLABLE"));
            assert!(writing.may_write() && !writing.is_killed());
        }
    }
}
