//! Whether sentinels monitor this node, which it learns from their hellos.
//!
//! The node must know that right after a restart, even if it saves no data. So a small file exists
//! while it is monitored. The file has the node's replication ID and the tag of its group, by which
//! the sentinels recognise it.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use ringfort_cluster::sentinel::{CHANNEL, Hello, group_tag};
use ringfort_config::{Config, disk};
use ringfort_net::clock::monotonic_us;
use ringfort_replication::identity::Replid;
use ringfort_server::lock;
use ringfort_server::tasks::blocking_io;

use crate::synchronous::service;
use crate::{Context, restart};

/// After this long without a hello, the sentinels are considered removed.
const SILENCE_MS_MAX: u64 = 3_600_000;

/// After this long without a hello from the sentinel in the tag, another one takes its place.
const TAG_SILENCE_MS_MAX: u64 = 10_000;

/// The content of the file.
#[derive(Clone, PartialEq, Eq)]
struct Marker {
    replid: Replid,
    tag: String,
}

pub(super) struct Monitoring {
    /// Until when the node counts as monitored, in monotonic milliseconds.
    until_ms: AtomicU64,
    /// The file's ID at startup.
    pub(super) restart_replid: Option<Replid>,
    /// The [`group_tag`] of a recent hello, and when it was last heard.
    tag: Mutex<(String, u64)>,
    /// The content last written to the file, or `None` if it was removed.
    stored: Mutex<Option<Marker>>,
    is_storing: AtomicBool,
}

impl Monitoring {
    /// Reads the file. A missing or damaged one means that the node was not monitored.
    pub(super) fn open(config: &Config) -> Monitoring {
        let text = std::fs::read_to_string(path(config)).unwrap_or_default();
        let mut lines = text.lines();
        let replid = lines.next().and_then(|line| Replid::parse(line.as_bytes()));
        let tag = replid.and(lines.next()).unwrap_or_default().to_owned();
        let now_ms = monotonic_us() / 1000;
        let until_ms = replid.map_or(0, |_| now_ms + SILENCE_MS_MAX);
        Monitoring {
            until_ms: until_ms.into(),
            restart_replid: replid,
            stored: replid.map(|replid| Marker { replid, tag: tag.clone() }).into(),
            tag: (tag, now_ms).into(),
            is_storing: false.into(),
        }
    }

    pub(super) fn group_tag(&self) -> Option<String> {
        let (tag, _) = lock(&self.tag).clone();
        (self.is_monitored() && !tag.is_empty()).then_some(tag)
    }

    fn note_hello(&self, hello: &Hello, now_ms: u64) {
        let heard = group_tag(&hello.id, &hello.primary);
        let (tag, heard_ms) = &mut *lock(&self.tag);
        if tag.is_empty() || *tag == heard || now_ms > *heard_ms + TAG_SILENCE_MS_MAX {
            *tag = heard;
            *heard_ms = now_ms;
        }
        self.until_ms.store(now_ms + SILENCE_MS_MAX, Relaxed);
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
    cx.replication().shared.monitoring.note_hello(&hello, cx.now().mono_ms());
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
    let replid = match &*stored {
        // A restarted node has a random ID until it leads or follows the group again.
        Some(marker) if !has_shared_history(cx) => marker.replid,
        _ => shared.history.identity().replid(),
    };
    let tag = monitoring.group_tag().unwrap_or_default();
    let wanted = monitoring.is_monitored().then_some(Marker { replid, tag });
    if wanted == *stored || monitoring.is_storing.swap(true, Relaxed) {
        return;
    }
    stored.clone_from(&wanted);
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

fn store(path: &Path, marker: Option<Marker>) -> io::Result<()> {
    let Some(Marker { replid, tag }) = marker else { return std::fs::remove_file(path) };
    // Written in place, so that a crash leaves one of the two versions, and no temporary file.
    let mut file = std::fs::File::options().create(true).write(true).truncate(false).open(path)?;
    let text = format!("{replid}\n{tag}\n");
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    file.sync_all()?;
    disk::sync_directory_of(path)
}
