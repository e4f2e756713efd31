//! ACL LOG: the latest denials of all workers, behind one lock that permitted commands never take.

use ringfort_heap::buffer_bytes;
use ringfort_resp::Reply;

use super::bounded_log::{BoundedLog, LogEntry};

/// A repeated denial is counted in its existing ACL LOG entry if that is among this many latest
/// entries and at most `RECENT_MS` old.
const RECENT_ENTRIES: usize = 10;
const RECENT_MS: i64 = 60_000;

/// Names in ACL LOG are truncated to this length, so that a denied client cannot control the log's
/// memory use.
const NAME_BYTES_MAX: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denied {
    Login,
    Command,
    Key,
    Channel,
    Database,
    /// An ACL denial because the client's TLS certificate names no enabled user.
    Certificate,
}

impl Denied {
    /// The names of the INFO fields that count each kind of ACL denial, in variant order.
    pub const FIELDS: [&str; 6] = [
        "acl_access_denied_auth",
        "acl_access_denied_cmd",
        "acl_access_denied_key",
        "acl_access_denied_channel",
        "acl_access_denied_db",
        "acl_access_denied_tls_cert",
    ];

    fn word(self) -> &'static str {
        ["auth", "command", "key", "channel", "database", "tls-cert"][self as usize]
    }
}

/// Where a command's ACL permissions are checked: at the top level, while it is queued, in EXEC or
/// in a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallSite {
    TopLevel,
    /// The command is being queued between MULTI and EXEC.
    Queue,
    Exec,
    Script,
}

impl CallSite {
    fn word(self) -> &'static str {
        match self {
            CallSite::TopLevel => "toplevel",
            CallSite::Queue | CallSite::Exec => "multi",
            CallSite::Script => "lua",
        }
    }
}

pub(crate) struct Refusal<'a> {
    pub denied: Denied,
    pub context: CallSite,
    pub object: &'a [u8],
    pub user: &'a [u8],
}

#[derive(Debug, Default)]
pub struct Log {
    log: BoundedLog<Entry>,
    next_id: i64,
}

#[derive(Debug)]
struct Entry {
    /// The `reason`, `context`, `object` and `username` fields of an ACL LOG entry.
    what: [Vec<u8>; 4],
    id: i64,
    count: i64,
    /// When the ACL LOG entry was created, in milliseconds since the Unix epoch.
    created_ms: i64,
    updated_ms: i64,
    /// The ID and CLIENT LIST line of the client that was last denied for this ACL LOG entry.
    client_id: u64,
    client_line: String,
}

impl LogEntry for Entry {
    fn memory_bytes(&self) -> usize {
        let sizes = self.what.iter().map(Vec::capacity).chain([self.client_line.capacity()]);
        sizes.map(buffer_bytes).sum()
    }
}

impl Log {
    pub fn reset(&mut self) {
        self.log.shrink(0);
    }

    pub fn memory_bytes(&self) -> usize {
        self.log.memory_bytes()
    }

    /// Writes the reply to ACL LOG, with the latest `count` entries.
    pub fn write(&self, reply: &mut Reply, count: usize, now_ms: i64) {
        let entries = self.log.entries();
        reply.array(entries.len().min(count));
        for entry in entries.iter().take(count) {
            reply.map(10);
            reply.field("count").int(entry.count);
            let names = ["reason", "context", "object", "username"];
            for (name, value) in names.into_iter().zip(&entry.what) {
                reply.field(name).bulk(value);
            }
            reply.field("age-seconds").double((now_ms - entry.updated_ms).max(0) as f64 / 1000.0);
            reply.field("client-info").text(&entry.client_line);
            reply.field("entry-id").int(entry.id);
            reply.field("timestamp-created").int(entry.created_ms);
            reply.field("timestamp-last-updated").int(entry.updated_ms);
        }
    }

    /// Fills in the description of `client` in the entries that lack it.
    pub(crate) fn describe_client(&mut self, client: u64, line: &str) {
        let describe = |entry: &mut Entry| entry.client_line = truncated(line);
        for index in 0..self.log.entries().len() {
            let entry = &self.log.entries()[index];
            if entry.client_id == client && entry.client_line.is_empty() {
                self.log.update(index, describe);
            }
        }
    }

    /// Records a denial of the client with this ID and CLIENT LIST line, which may be empty.
    pub(crate) fn add(
        &mut self,
        refusal: &Refusal,
        client_id: u64,
        line: &str,
        now_ms: i64,
        entries_max: usize,
    ) {
        let client_line = truncated(line);
        let Refusal { denied, context, object, user } = *refusal;
        let what = [denied.word().as_bytes(), context.word().as_bytes(), object, user];
        let what = what.map(|text| text[..text.len().min(NAME_BYTES_MAX)].to_vec());
        let is_same = |entry: &Entry| entry.what == what && now_ms - entry.updated_ms <= RECENT_MS;
        let known = self.log.entries().iter().take(RECENT_ENTRIES).position(is_same);
        let known = known.and_then(|at| self.log.remove(at));
        let entry = match known {
            Some(known) => Entry {
                count: known.count + 1,
                updated_ms: now_ms,
                client_id,
                client_line,
                ..known
            },
            None => {
                let id = self.next_id;
                self.next_id += 1;
                Entry {
                    what,
                    id,
                    count: 1,
                    created_ms: now_ms,
                    updated_ms: now_ms,
                    client_id,
                    client_line,
                }
            }
        };
        self.log.add(entry, entries_max);
        // The limit may have been lowered.
        self.log.shrink(entries_max);
    }
}

fn truncated(client_line: &str) -> String {
    client_line.chars().take(NAME_BYTES_MAX).collect()
}
