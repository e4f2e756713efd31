//! A connection's line in CLIENT LIST. The fields follow Redis 7.2, and later ones come last, so that
//! no field changes its position.

use ringfort_core::tracking::TrackingMode;
use ringfort_resp::Protocol;
use ringfort_resp::error::Error;
use ringfort_resp::text::utf8::readable;

use crate::connection::kind::ConnectionKind;
use crate::connection::peer_handler::{Peers, PendingReplies};
use crate::connection::state::{Connection, Wait};
use crate::support::clock::Now;

/// The client types of CLIENT LIST TYPE and CLIENT KILL TYPE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientType {
    Normal,
    PubSub,
    Replica,
    Primary,
}

impl ClientType {
    pub fn parse(name: &[u8]) -> Result<Self, Error> {
        match name.to_ascii_lowercase().as_slice() {
            b"normal" => Ok(ClientType::Normal),
            b"pubsub" => Ok(ClientType::PubSub),
            b"master" => Ok(ClientType::Primary),
            b"replica" | b"slave" => Ok(ClientType::Replica),
            _ => {
                let name = String::from_utf8_lossy(name);
                Err(Error::text(format!("ERR Unknown client type '{name}'")))
            }
        }
    }

    pub fn of<R: Peers>(connection: &Connection<R>) -> Self {
        match connection.kind() {
            ConnectionKind::Replica(_) => ClientType::Replica,
            ConnectionKind::Link(_) => ClientType::Primary,
            ConnectionKind::Peer(_) => ClientType::Normal,
            _ if connection.is_subscriber() => ClientType::PubSub,
            _ => ClientType::Normal,
        }
    }
}

/// A line of CLIENT LIST. `format!` would take most of that command's time.
struct Line(Vec<u8>);

impl Line {
    const USUAL_BYTES: usize = 448;

    #[inline(always)]
    fn text(&mut self, label: &str, value: impl AsRef<[u8]>) {
        self.0.extend_from_slice(label.as_bytes());
        self.0.extend_from_slice(value.as_ref());
    }

    #[inline(always)]
    fn number(&mut self, label: &str, value: impl itoa::Integer) {
        self.text(label, itoa::Buffer::new().format(value));
    }
}

impl<R: Peers> Connection<R> {
    /// Returns the connection's CLIENT LIST line, without the newline. `argument_bytes` is the size
    /// of the command that it is running.
    pub fn list_line(&self, now: Now, argument_bytes: usize) -> Vec<u8> {
        let session = self.session();
        let now = now.mono_ms();
        let seconds_since = |ms: u64| now.saturating_sub(ms) / 1000;
        let queued = session.transaction.as_ref();
        let queued_count = queued.map_or(-1, |transaction| transaction.queued.len() as i64);
        let queued_bytes = session.queued_bytes();
        // As in Redis, the parsed part of an incomplete command counts as argv-mem, not as qbuf.
        let parsed_bytes = self.parser().parsed_bytes(self.input());
        let input_free = self.input().capacity() - self.input().len();
        let output_bytes = self.output_memory_bytes();
        /// The size of Redis's static reply buffer. CLIENT LIST reports output beyond it as the
        /// reply list (`oll`, `omem`), which operators use to find slow clients.
        const REPLY_BUFFER_BYTES: usize = 16 << 10;
        let buffer_bytes = self.output_capacity().min(REPLY_BUFFER_BYTES);
        let unsent_bytes = self.unsent_output_bytes();
        let is_beyond = unsent_bytes > REPLY_BUFFER_BYTES;
        let list_len = self.pending_replies().count()
            + usize::from(self.is_sending())
            + usize::from(is_beyond);
        let waiting_bytes = output_bytes - buffer_bytes;
        let total_bytes = self.memory_bytes() + argument_bytes;
        let is_running = argument_bytes > 0 || self.wait() == Wait::Task;
        let mut line = Line(Vec::with_capacity(Line::USUAL_BYTES));
        line.number("id=", self.id());
        line.text(" addr=", self.peer());
        line.text(" laddr=", self.local());
        line.number(" fd=", self.file());
        line.text(" name=", &*session.name);
        line.number(" age=", seconds_since(self.created_ms()));
        line.number(" idle=", seconds_since(self.active_ms()));
        line.text(" flags=", flags(self));
        line.number(" db=", session.database);
        line.number(" sub=", session.subscriptions - session.patterns);
        line.number(" psub=", session.patterns);
        line.number(" ssub=", session.shard_subscriptions);
        line.number(" multi=", queued_count);
        line.number(" watch=", session.watched.len());
        line.number(" qbuf=", self.input().len() - parsed_bytes);
        line.number(" qbuf-free=", input_free);
        line.number(" argv-mem=", argument_bytes + parsed_bytes);
        line.number(" multi-mem=", queued_bytes);
        line.number(" rbs=", buffer_bytes);
        line.number(" rbp=", buffer_bytes);
        line.number(" obl=", unsent_bytes.min(REPLY_BUFFER_BYTES));
        line.number(" oll=", list_len);
        line.number(" omem=", waiting_bytes);
        line.number(" tot-mem=", total_bytes);
        line.text(" events=", events(self));
        line.text(" cmd=", self.last_command());
        line.text(" user=", session.user().map_or(&b"(superuser)"[..], |user| user.name()));
        line.number(" redir=", session.redirect());
        line.number(" resp=", if session.protocol == Protocol::Resp3 { 3 } else { 2 });
        line.text(" lib-name=", &*session.library_name);
        line.text(" lib-ver=", &*session.library_version);
        line.number(" tot-net-in=", self.input_bytes());
        line.number(" tot-net-out=", self.output_bytes());
        line.number(" tot-cmds=", self.started_commands().saturating_sub(u64::from(is_running)));
        line.text(" capa=", if session.follows_redirects { "r" } else { "" });
        line.0
    }

    /// Returns [`Self::list_line`] as text, for logs.
    pub fn describe(&self, now: Now) -> String {
        readable(&self.list_line(now, 0))
    }
}

/// Returns the `flags` field of CLIENT LIST: one letter per special state, or N for none.
pub(crate) fn flags<R: Peers>(connection: &Connection<R>) -> String {
    let session = connection.session();
    let letters = [
        (ClientType::of(connection) == ClientType::Replica, 'S'),
        (session.monitor, 'O'),
        (ClientType::of(connection) == ClientType::Primary, 'M'),
        (ClientType::of(connection) == ClientType::PubSub, 'P'),
        (session.in_transaction(), 'x'),
        (connection.is_blocked(), 'b'),
        (session.tracking().is_some(), 't'),
        (session.tracking().is_some_and(|options| options.is_redirect_broken), 'R'),
        (session.tracking().is_some_and(|options| options.mode == TrackingMode::Broadcast), 'B'),
        (connection.is_closing(), 'c'),
        (connection.is_unix(), 'U'),
        (session.caller.reads_replicas, 'r'),
        (session.no_evict, 'e'),
        (session.caller.no_touch, 'T'),
        (session.caller.is_import_source, 'I'),
    ];
    let set: String = letters.iter().filter(|(set, _)| *set).map(|(_, letter)| *letter).collect();
    if set.is_empty() { "N".to_owned() } else { set }
}

/// Returns the `events` field of CLIENT LIST: `r` while receiving, `w` while sending.
fn events<R: Peers>(connection: &Connection<R>) -> &'static str {
    match (!connection.is_receiving_paused(), connection.is_sending()) {
        (true, false) => "r",
        (true, true) => "rw",
        (false, true) => "w",
        (false, false) => "",
    }
}
