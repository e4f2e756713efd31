//! Scripts that have run for long: other clients get BUSY, and SCRIPT KILL and FUNCTION KILL find them here.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8};

use ringfort_core::command_table::{Command, Flags, Handler};
use ringfort_core::error::Error;
use ringfort_core::resp::args::OwnedArgs;
use ringfort_core::store::number_set::NumberSet;
use ringfort_server::{Role, lock};

use crate::data::claims::all_blocks;
use crate::data::core::Core;

pub const BUSY_EVAL: Error = Error::new(
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
);
pub const BUSY_FUNCTION: Error = Error::new(
    "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.",
);

/// A script that has run for longer than a time slice, as all cores see it.
#[derive(Debug)]
pub struct RunningScript {
    /// The function's name, or the script's SHA-1.
    pub name: String,
    pub is_function: bool,
    pub command: OwnedArgs,
    pub started_ms: u64,
    /// The blocks of slots that it has claimed.
    pub blocks: NumberSet,
    /// It came with the stream of this node's primary, and cannot be killed.
    pub by_primary: bool,
    /// It has run for `busy-reply-threshold`, and clients that need its blocks get BUSY.
    pub is_busy: AtomicBool,
    pub fate: Fate,
}

/// Whether a script has written or was killed. Never both: a script that is killed after a write would be left half done.
#[derive(Debug)]
pub struct Fate(AtomicU8);

impl Fate {
    const OPEN: u8 = 0;
    const WRITTEN: u8 = 1;
    const KILLED: u8 = 2;

    pub fn new(has_written: bool) -> Fate {
        Fate(AtomicU8::new(if has_written { Fate::WRITTEN } else { Fate::OPEN }))
    }

    /// Settles the fate if it is open. Returns whether it is `fate` then.
    fn seal(&self, fate: u8) -> bool {
        let sealed = self.0.compare_exchange(Fate::OPEN, fate, Relaxed, Relaxed);
        sealed.is_ok() || sealed == Err(fate)
    }
}

/// At most one for each core.
pub type Running = Vec<Arc<RunningScript>>;

impl RunningScript {
    /// The error for clients that need its blocks.
    pub fn busy(&self) -> Error {
        if self.is_function { BUSY_FUNCTION } else { BUSY_EVAL }
    }

    /// SCRIPT KILL, or FUNCTION KILL.
    pub fn kill(&self, functions: bool) -> Result<(), Error> {
        if self.by_primary {
            return Err(Error::new(
                "UNKILLABLE The busy script was sent by a master instance in the context of replication and cannot \
                 be killed.",
            ));
        }
        if self.fate.0.load(Relaxed) != Fate::WRITTEN && self.is_function != functions {
            return Err(self.busy());
        }
        match self.fate.seal(Fate::KILLED) {
            true => Ok(()),
            false => Err(Error::new(
                "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either \
                 wait the script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.",
            )),
        }
    }

    pub fn is_killed(&self) -> bool {
        self.fate.0.load(Relaxed) == Fate::KILLED
    }

    /// To be asked before each write. `false`: it was killed, and must not.
    pub fn may_write(&self) -> bool {
        self.fate.seal(Fate::WRITTEN)
    }
}

impl Core {
    pub fn note_running(&self, running: Arc<RunningScript>) {
        lock(&self.shared.running).push(running);
    }

    /// Removes a script that has ended; `None`: it was never registered.
    pub fn end_running(&self, ended: Option<Arc<RunningScript>>) {
        let Some(ended) = ended else { return };
        let mut all = lock(&self.shared.running);
        all.retain(|running| !Arc::ptr_eq(running, &ended));
        let is_busy = all.iter().any(|running| running.is_busy.load(Relaxed));
        self.shared.replication.set_busy(is_busy);
    }

    /// The BUSY error of a command that needs blocks of a script which has run for `busy-reply-threshold`.
    #[cold]
    pub fn busy_with_script(&self, command: &Command) -> Option<Error> {
        if command.spec.flags.has(Flags::ALLOW_BUSY) || !self.shared.replication.is_busy() {
            return None;
        }
        let needs = match command.spec.handler {
            Handler::Keys(_) => self.blocks_of(command),
            _ => all_blocks(),
        };
        self.busy_with(&needs)
    }

    /// The same of who needs these blocks.
    pub fn busy_with(&self, needs: &NumberSet) -> Option<Error> {
        let all = lock(&self.shared.running);
        let mut busy = all.iter().filter(|running| running.is_busy.load(Relaxed));
        let has = |running: &&Arc<RunningScript>| needs.is_empty() || needs.meets(&running.blocks);
        busy.find(has).map(|running| running.busy())
    }

    /// Once a script has run for `busy-reply-threshold`: sends BUSY to clients that wait for its blocks, and to those that come
    /// later.
    pub fn refuse_waiters_of(&mut self, running: &RunningScript, elapsed_ms: u64) {
        let threshold_ms = self.config.clients.busy_reply_threshold_ms as u64;
        if threshold_ms == 0 || elapsed_ms < threshold_ms || running.is_busy.swap(true, Relaxed) {
            return;
        }
        self.shared.replication.set_busy(true);
        let (blocks, error) = (running.blocks, running.busy());
        self.post_all(move |core| core.refuse_waiting(blocks, &error));
        crate::warning!(
            "Slow script detected: still in execution after {elapsed_ms} milliseconds. You can try killing the script \
             using the {} command. Script name is: {}.",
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
            blocks: NumberSet::default(),
            by_primary: false,
            is_busy: false.into(),
            fate: Fate::new(has_written),
        }
    }

    /// It was killed between two looks at whether it was, and wrote meanwhile.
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
