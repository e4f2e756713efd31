//! Whether sentinels monitor this node, which it learns from their hellos.
//!
//! The node must know that right after a restart, even if it saves no data. So a small file exists
//! while it is monitored. The file has the node's replication ID, by which the sentinels recognise
//! it if its data has none.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use ringfort_cluster::sentinel::{CHANNEL, Hello};
use ringfort_config::{Config, disk};
use ringfort_net::clock::monotonic_us;
use ringfort_replication::identity::Replid;
use ringfort_server::lock;
use ringfort_server::tasks::blocking_io;

use crate::synchronous::service;
use crate::{Context, restart};

/// After this long without a hello, the sentinels are considered removed.
const SILENCE_MS_MAX: u64 = 3_600_000;

pub(super) struct Monitoring {
    /// Until when the node counts as monitored, in monotonic milliseconds.
    until_ms: AtomicU64,
    /// The file's ID at startup.
    pub(super) restart_replid: Option<Replid>,
    /// The ID that was last given to the file, or `None` for its removal.
    stored: Mutex<Option<Replid>>,
    is_storing: AtomicBool,
}

impl Monitoring {
    /// Reads the file. A missing or damaged one means that the node was not monitored.
    pub(super) fn open(config: &Config) -> Monitoring {
        let text = std::fs::read(path(config)).unwrap_or_default();
        let replid = Replid::parse(text.trim_ascii());
        let until_ms = replid.map_or(0, |_| monotonic_us() / 1000 + SILENCE_MS_MAX);
        Monitoring {
            until_ms: until_ms.into(),
            restart_replid: replid,
            stored: replid.into(),
            is_storing: false.into(),
        }
    }

    pub(super) fn is_monitored(&self) -> bool {
        let until_ms = self.until_ms.load(Relaxed);
        until_ms != 0 && monotonic_us() / 1000 < until_ms
    }
}

/// Handles a message that a client has published, which may be a sentinel's hello.
pub fn note_published(cx: &mut impl Context, channel: &[u8], message: &[u8]) {
    if channel != CHANNEL.as_bytes() {
        return;
    }
    let Some(hello) = Hello::read(message) else { return };
    let until_ms = cx.now().mono_ms() + SILENCE_MS_MAX;
    cx.replication().shared.monitoring.until_ms.store(until_ms, Relaxed);
    restart::note_hello(cx);
    service::note_hello(cx, &hello);
}

/// Nodes may share a directory, so the name has the port.
fn path(config: &Config) -> PathBuf {
    format!("sentinel-{}.replid", config.port_or_other(false)).into()
}

/// Writes or removes the file in the background, if it is outdated. Runs on worker 0.
pub(super) fn update_file(cx: &mut impl Context) {
    let shared = Arc::clone(&cx.replication().shared);
    let monitoring = &shared.monitoring;
    let mut stored = lock(&monitoring.stored);
    let wanted = match monitoring.is_monitored() {
        false => None,
        // A restarted node has a random ID until it leads or follows the group again.
        true if stored.is_some() && !has_shared_history(cx) => *stored,
        true => Some(shared.history.identity().replid()),
    };
    if wanted == *stored || monitoring.is_storing.swap(true, Relaxed) {
        return;
    }
    *stored = wanted;
    drop(stored);
    let path = path(cx.config());
    let handle = cx.task_handle();
    cx.spawn(async move {
        let name = path.display().to_string();
        if let Err(error) = blocking_io(&handle, move || store(&path, wanted)).await {
            ringfort_server::warning!(
                "Cannot update {name}: {error}. After a restart, this node may accept writes before its \
                 sentinels have checked its data"
            );
        }
        shared.monitoring.is_storing.store(false, Relaxed);
    });
}

fn has_shared_history(cx: &impl Context) -> bool {
    let shared = &cx.replication().shared;
    let is_up = shared.follower().is_up();
    is_up || !shared.online().is_empty()
}

fn store(path: &Path, replid: Option<Replid>) -> io::Result<()> {
    let Some(replid) = replid else { return std::fs::remove_file(path) };
    // The length never changes, so a crash leaves one of the two IDs, and no temporary file.
    let mut file = std::fs::File::options().create(true).write(true).truncate(false).open(path)?;
    let line = format!("{replid}\n");
    file.write_all(line.as_bytes())?;
    file.set_len(line.len() as u64)?;
    file.sync_all()?;
    disk::sync_directory_of(path)
}
