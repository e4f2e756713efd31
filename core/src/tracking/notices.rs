//! Pending invalidation notices for a connection, and their encoding as RESP messages.

use std::ops::Range;

use ringfort_collections::key::same_bytes;
use ringfort_resp::{Protocol, Reply};

use super::trackers::ReadPermissions;

/// If more than this many bytes are pending in a CLIENT TRACKING client's queue of invalidations or
/// in its output, the client is told to flush its whole cache instead of being sent more key names.
pub const BACKLOG_BYTES_MAX: usize = 16 << 20;

/// Identifies a connection by its worker and client ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionAddress {
    pub worker: usize,
    /// The connection's CLIENT ID.
    pub client: u64,
}

/// Identifies one event loop iteration of one worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IterationId(u64);

impl IterationId {
    pub fn first_of(worker: usize) -> IterationId {
        IterationId((worker as u64) << 56)
    }

    pub fn next(self) -> IterationId {
        IterationId(self.0 + 1)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Notice<'a> {
    pub kind: NoticeKind,
    pub name: &'a [u8],
    pub is_redirected: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoticeKind {
    /// A client-side caching invalidation for one key that the client has read.
    Key,
    /// A client-side caching invalidation for a key that matches a BCAST prefix of `prefix_bytes`
    /// bytes. Those with the same event loop iteration and prefix are combined into one message.
    Broadcast { iteration: IterationId, database: usize, prefix_bytes: usize },
    /// A client-side caching invalidation of all keys: the client must flush its cache.
    Flush,
    /// Tells a CLIENT TRACKING client that `client`, the connection to which it redirects its
    /// invalidations, has closed.
    RedirectBroken { client: u64 },
}

#[derive(Debug, Default)]
pub struct Notices {
    list: Vec<StoredNotice>,
    names: Vec<u8>,
}

#[derive(Debug)]
struct StoredNotice {
    kind: NoticeKind,
    name: Range<usize>,
    is_redirected: bool,
}

impl Notices {
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns the approximate size of the messages for these pending client-side caching
    /// invalidations, in bytes.
    pub fn bytes(&self) -> usize {
        self.names.len() + size_of_val(&self.list[..])
    }

    /// Replaces all pending client-side caching invalidations with a single one that flushes the
    /// client's whole cache.
    pub fn collapse(&mut self) {
        let is_redirected = self.list.iter().any(|it| it.is_redirected);
        *self = Notices::default();
        self.push(Notice { kind: NoticeKind::Flush, name: b"", is_redirected });
    }

    /// Whether one of the pending CLIENT TRACKING notices reports that `client`, the target of this
    /// connection's REDIRECT, has disconnected.
    pub fn reports_closed_redirect(&self, client: u64) -> bool {
        self.list.iter().any(|it| it.kind == NoticeKind::RedirectBroken { client })
    }

    /// Encodes pending client-side caching invalidations as messages for a client. A key that its
    /// `restricted_user` may not read is sent as a flush of the whole cache.
    pub fn write(
        &self,
        reply: &mut Reply,
        restricted_user: Option<&impl ReadPermissions>,
        is_subscriber_only: bool,
    ) {
        let protocol = reply.protocol();
        let may_read =
            |name: &[u8], database| restricted_user.is_none_or(|it| it.may_read(name, database));
        // In RESP2 only a subscriber can tell a push from a reply.
        let is_heard = |notice: &Notice| {
            protocol == Protocol::Resp3 || notice.is_redirected && is_subscriber_only
        };
        let mut notices = self.iter().filter(is_heard).peekable();
        let mut of_iteration = Vec::new();
        while let Some(Notice { kind, name, .. }) = notices.next() {
            match kind {
                NoticeKind::Key if may_read(name, None) => write_names(reply, [name].into_iter()),
                NoticeKind::Broadcast { database, prefix_bytes, .. }
                    if may_read(name, Some(database)) =>
                {
                    of_iteration.push(BroadcastKey { head: 0, name, prefix_bytes });
                }
                NoticeKind::Key | NoticeKind::Broadcast { .. } | NoticeKind::Flush => {
                    begin_invalidation(reply);
                    reply.null();
                }
                NoticeKind::RedirectBroken { client } => {
                    reply.push(2);
                    reply.text("tracking-redir-broken");
                    reply.int(client as i64);
                }
            }
            if notices.peek().and_then(|next| next.kind.round()) != kind.round() {
                write_by_prefix(reply, &mut of_iteration);
            }
        }
    }

    pub(super) fn push(&mut self, Notice { kind, name, is_redirected }: Notice) {
        if self.bytes() > BACKLOG_BYTES_MAX {
            self.collapse();
        }
        let start = self.names.len();
        self.names.extend_from_slice(name);
        self.list.push(StoredNotice { kind, name: start..self.names.len(), is_redirected });
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Notice<'_>> {
        self.list.iter().map(|it| Notice {
            kind: it.kind,
            name: &self.names[it.name.clone()],
            is_redirected: it.is_redirected,
        })
    }
}

impl NoticeKind {
    fn round(self) -> Option<IterationId> {
        match self {
            NoticeKind::Broadcast { iteration, .. } => Some(iteration),
            _ => None,
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct BroadcastKey<'a> {
    /// A sort key for the key names in a BCAST invalidation: the first eight bytes after the prefix
    /// that all names share. Comparing whole names would dominate the cost of a broadcast.
    head: u64,
    name: &'a [u8],
    prefix_bytes: usize,
}

/// Writes the `keys` for a client in CLIENT TRACKING's BCAST mode as one invalidation message per
/// matched prefix, and empties `keys`. Names are sorted and deduplicated, as in Redis.
fn write_by_prefix(reply: &mut Reply, keys: &mut Vec<BroadcastKey>) {
    let Some(first) = keys.first().map(|key| key.name) else { return };
    let alike = keys.iter().fold(first.len(), |alike, key| {
        first[..alike].iter().zip(key.name).take_while(|(one, other)| one == other).count()
    });
    for key in keys.iter_mut() {
        key.head = (alike..alike + 8)
            .fold(0, |head, at| head << 8 | u64::from(*key.name.get(at).unwrap_or(&0)));
    }
    keys.sort_unstable();
    keys.dedup();
    for of_prefix in keys.chunk_by(|one, other| {
        same_bytes(&one.name[..one.prefix_bytes], &other.name[..other.prefix_bytes])
    }) {
        write_names(reply, of_prefix.iter().map(|key| key.name));
    }
    keys.clear();
}

fn write_names<'a>(reply: &mut Reply, names: impl ExactSizeIterator<Item = &'a [u8]>) {
    begin_invalidation(reply);
    reply.array_of(names, Reply::bulk);
}

fn begin_invalidation(reply: &mut Reply) {
    reply.raw(match reply.protocol() {
        Protocol::Resp3 => b">2\r\n$10\r\ninvalidate\r\n",
        Protocol::Resp2 => b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n",
    });
}
