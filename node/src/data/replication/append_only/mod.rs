//! The append-only file: one more reader of the replication log, beside the replicas. So no core writes a record twice, and
//! replicas and the file see one order.
//!
//! | module | what it does |
//! | --- | --- |
//! | `folder` | the files and their manifest |
//! | `checksum` | binds the replication offset in the last file to the content of all files |
//! | `output` | from the log to the file that is open |
//! | `appender` | who writes and syncs, when, and what follows from a failure |
//! | `gather` | one sync for many replies |
//! | `replies` | a core's part: replies that wait until what they tell of is stored |
//! | `rewrite` | BGREWRITEAOF, and the base with which the files begin |
//! | `upkeep` | changes of the configuration, the clock, the end of the node |
//! | `load` | the start, and DEBUG LOADAOF |
//!
//! Whatever changes the data without the log, such as a full sync, has to call [`AppendOnly::close`]: the files then begin anew, with
//! a rewrite or with the snapshot that was received.

mod appender;
pub mod checksum;
mod folder;
mod gather;
mod load;
mod output;
mod replies;
mod rewrite;
mod upkeep;

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, Mutex};

use ringfort_core::error::Error;

pub use appender::Appender;
pub use folder::Folder;
pub use load::{begin, reload};
pub use replies::Kept;
pub use rewrite::{Report, begin_with};
pub use upkeep::{end, is_awaiting_base, reconfigure, store_local_writes, sync, wait_for_base};

use super::{Replication, lock};
use crate::data::admission::restriction;
use crate::data::core::Core;
use output::Output;

/// What all cores share of it.
#[derive(Default)]
pub struct AppendOnly {
    appender: Mutex<Option<Arc<Appender>>>,
    /// Counts the changes of that, under its lock. Each core has a copy of both.
    generation: AtomicU64,
    /// The last reason for which writes were refused.
    failure: Mutex<String>,
    /// Who locks both locks this before [`Replication::snapshot`].
    pub report: Mutex<Report>,
    /// The absolute paths of the files that this process has loaded or written. A rewrite makes
    /// only these obsolete: the data of any other file was never in memory.
    known_files: Arc<Mutex<HashSet<PathBuf>>>,
}

impl AppendOnly {
    /// `None`: no file is written.
    pub fn appender(&self) -> Option<Arc<Appender>> {
        lock(&self.appender).clone()
    }

    /// The offset of the log up to which all is on the disk. `None`: there are no files, or they lack their base.
    pub fn synced(&self) -> Option<u64> {
        self.appender()?.synced()
    }

    /// Bytes of the log that are not written yet.
    pub fn unwritten_bytes(&self) -> u64 {
        self.appender().map_or(0, |appender| appender.unwritten_bytes())
    }

    /// Why writes are refused.
    pub fn error(&self) -> Error {
        Error::text(format!("MISCONF Errors writing to the AOF file: {}", lock(&self.failure)))
    }

    /// Nobody waits for the file any more. It still gets what the log has by now.
    pub fn close(&self, replication: &Replication) -> Option<Arc<Appender>> {
        let mut appender = lock(&self.appender);
        self.generation.fetch_add(1, Release);
        replication.restrict(restriction::UNWRITTEN, false);
        appender.take().inspect(|appender| appender.close())
    }

    fn generation(&self) -> u64 {
        self.generation.load(Acquire)
    }

    /// Refuses writes or takes them again, as the appender does that is in force.
    fn update_restriction(&self, replication: &Replication) {
        let appender = lock(&self.appender);
        let failure = appender.as_ref().and_then(|appender| appender.failure());
        if let Some(failure) = &failure {
            lock(&self.failure).clone_from(failure);
        }
        replication.restrict(restriction::UNWRITTEN, failure.is_some());
    }
}

impl Core {
    /// From here on `output` gets the log, unless the file was closed since `generation`. With all blocks claimed.
    fn open_append_only(&self, output: Output, generation: u64) -> Result<Arc<Appender>, String> {
        let replication = Arc::clone(&self.shared.replication);
        let file = &self.shared.replication.append_only;
        let mut current = lock(&file.appender);
        if file.generation() != generation {
            return Err("given up".to_owned());
        }
        let mailbox = &self.server.mailbox;
        let cores = (0..self.server.cores).map(|core| mailbox.waker_of(core).clone()).collect();
        let log = Arc::clone(&replication.log);
        let tell = move || replication.append_only.update_restriction(&replication);
        let appender = Appender::start(log, output, cores, Box::new(tell));
        let appender = appender.map_err(|error| ringfort_server::os_error_text(&error))?;
        *current = Some(Arc::clone(&appender));
        file.generation.fetch_add(1, Release);
        drop(current);
        self.configure_appender();
        Ok(appender)
    }
}
