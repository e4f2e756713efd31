//! The interface for code that uses cold values or adds data, and need not know where those values are.
//!
//! The [drivers](crate::KeyAccess) see only this, and nothing of demotion or the disk's state. None
//! of them depends on the tier's crate.

use ringfort_resp::error::Error;
use ringfort_server::Handle;
use ringfort_server::conditions::until;
// A snapshot reads whole segments, because single reads would be random I/O.
pub use ringfort_tier::{Damaged, Extent, RecordContent, Records, SegmentList};

use crate::key_access::KeyAccess;
pub(crate) use crate::tier::{LoadedValues, ReadsFor, attempt_when_read};
pub use crate::tier::{NotLoaded, Read, ReadAhead, ReadSet, Reads, ResidentEntries, load_for};

/// Repeats `attempt` until it need not wait for a read.
pub async fn when_loaded<T>(
    mut attempt: impl AsyncFnMut() -> Result<T, NotLoaded>,
) -> Result<T, Error> {
    let mut outcome = attempt().await;
    loop {
        match outcome {
            Ok(result) => return Ok(result),
            Err(NotLoaded::Failed(error)) => return Err(error),
            Err(NotLoaded::Reading(mut reads)) => {
                reads.done().await;
                outcome = attempt().await;
            }
        }
    }
}

/// Waits while the node is [short of room](KeyAccess::is_short_of_room). For whatever adds data without
/// a client's command.
pub async fn wait_for_room<W: KeyAccess>(worker: &Handle<W>) {
    until(worker, |worker| !worker.is_short_of_room()).await;
}
