//! This node as a replica: the link to its primary, from connecting to applying the replication stream.
//!
//! Core 0 keeps the link. It is a connection like a client's, whose commands run one after the other, with two differences:
//!
//! - Its replies are dropped.
//! - The bytes of its commands are appended to this node's log unchanged, once the whole command or transaction has been applied.
//!
//! So the log's end is at once the offset that has been applied, the offset that is acknowledged, and the offset from which a cut
//! link asks for a partial resynchronization. And the log is the primary's byte for byte, PING and GETACK included, which is all
//! that replicas of this replica need.
//!
//! An acknowledgement is sent every second, when the primary asks for one (GETACK), and when the stream begins.
//!
//! **The end of a link.** A link ends only when everything that it began has been applied. Until then its connection stays,
//! without its socket. What was received and not begun, half a transaction too, is dropped, and asked for again by the next link.

mod errors;
mod receive;
mod refused;
mod replay;
mod stream;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use receive::{Receive, Sink};
use replay::OfFile;
use ringfort_core::clients::session::Session;
use ringfort_core::propagation::commands::write_command;
use ringfort_net::Stream;
use ringfort_replication::handshake::{
    Ask, Config as HandshakeConfig, Handshake, HandshakeError, Outcome,
};
use ringfort_replication::identity::Replid;
use ringfort_server::outgoing::{self, Backoff};
use ringfort_server::tasks::{Answer, at_place, on_core, sleep_ms};
use ringfort_server::{Purpose, Role, Wait};

use super::load::Loader;
use super::{Loading, Replication};
use crate::data::core::{Connection, Core, CoreHandle};

/// What a primary may be told of our version: the newest released dialect that we read (Valkey looks at it, and so do we:
/// see [`super::serve::READS_FIELD_TIMES`]). Told of an older one, Valkey would give up in the middle of a snapshot with a
/// type that only the newer one has, and nobody here would know why.
const ANNOUNCED_VERSION: &str = "9.2.0";

pub use errors::StreamErrors;
pub use replay::Replay;
pub use stream::judge_stored;

/// Between two attempts to link; longer after each that failed for what the primary sent.
pub fn backoff() -> Backoff {
    Backoff::new(1000, 30_000)
}

/// The primary that core 0 follows.
#[derive(Clone, Debug)]
pub struct Following {
    pub host: String,
    pub port: u16,
    /// Counts the changes of primary: what belongs to an older one gives up.
    pub attempt: u64,
    /// The first PSYNC asks the primary to be promoted: this node was it.
    pub failover: bool,
    /// How long to wait before the next attempt, unless the last link had come up and was not at fault.
    pub backoff: Backoff,
    pub linked: bool,
    /// What the primary sent last was not what it should be.
    pub at_fault: bool,
}

/// What INFO and ROLE say of the link.
#[derive(Clone, Debug, Default)]
pub struct LinkReport {
    pub host: String,
    pub port: u16,
    pub state: LinkState,
    /// Milliseconds of the monotonic clock.
    pub down_since_ms: u64,
    pub sync_total_bytes: u64,
    pub sync_read_bytes: u64,
    /// Why the last link ended, if that was the primary's fault.
    pub last_fault: String,
    /// The history whose data cannot be held here: see [`refused`].
    pub refused: Option<Replid>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkState {
    #[default]
    Connect,
    Connecting,
    Handshake,
    Sync,
    Connected,
}

impl LinkState {
    /// ROLE's word.
    pub fn word(self) -> &'static str {
        match self {
            LinkState::Connect => "connect",
            LinkState::Connecting => "connecting",
            LinkState::Handshake => "handshake",
            LinkState::Sync => "sync",
            LinkState::Connected => "connected",
        }
    }
}

impl LinkReport {
    /// There is a primary to link to.
    pub fn begin(&mut self, host: String, port: u16) {
        self.host = host;
        self.port = port;
        self.refused = None;
        self.down_since_ms = ringfort_net::clock::monotonic_us() / 1000;
    }

    pub fn is_up(&self) -> bool {
        self.state == LinkState::Connected
    }
}

/// The primary's half of a connection.
pub struct PrimaryLink {
    phase: Phase,
    /// The call to finish when the connection is gone.
    ended: u64,
    /// Bytes of commands that have been begun and are not in the log.
    unapplied: Vec<u8>,
    /// Bytes of the stream that have been begun, and of these, those in the log.
    begun_bytes: u64,
    /// Of these, bytes up to the last place outside of MULTI … EXEC.
    whole_bytes: u64,
    /// The value of `whole_bytes` before the last command, in case that command fails.
    whole_bytes_before_last: u64,
    logged_bytes: u64,
    /// The primary asked how far we are, in the input that is being run, or when so many bytes had been begun.
    ack_asked: bool,
    ack_asked_at: Option<u64>,
    /// A command of the stream was not run, which the log says once.
    has_passed_over: bool,
    /// Nothing more is begun for now.
    held: bool,
    /// The socket is gone; the connection goes when all is applied.
    closing: bool,
    sent_ms: u64,
    last_io_ms: u64,
    /// To be sent.
    output: Vec<u8>,
    /// It has no primary, but runs a file.
    file: Option<OfFile>,
}

enum Phase {
    Handshake(Box<Handshake>),
    Receive(Box<Receive>),
    /// The snapshot is being put into place; what comes waits.
    Finishing,
    Stream,
}

impl PrimaryLink {
    fn new(phase: Phase, ended: u64, now_ms: u64) -> PrimaryLink {
        PrimaryLink {
            phase,
            ended,
            unapplied: Vec::new(),
            begun_bytes: 0,
            whole_bytes: 0,
            whole_bytes_before_last: 0,
            logged_bytes: 0,
            ack_asked: false,
            ack_asked_at: None,
            has_passed_over: false,
            held: false,
            closing: false,
            sent_ms: now_ms,
            last_io_ms: now_ms,
            output: Vec::new(),
            file: None,
        }
    }

    pub fn is_streaming(&self) -> bool {
        matches!(self.phase, Phase::Stream)
    }

    pub fn is_held(&self) -> bool {
        self.held || !self.is_streaming()
    }

    /// The snapshot comes faster than the shards take it.
    pub fn is_ahead(&self) -> bool {
        match &self.phase {
            Phase::Receive(receive) => receive.is_ahead(),
            _ => false,
        }
    }

    fn loader(&mut self) -> Option<&mut Loader> {
        match &mut self.phase {
            Phase::Receive(receive) => match &mut receive.sink {
                Sink::Shards(loader) => Some(loader),
                Sink::File { .. } => None,
            },
            _ => None,
        }
    }
}

/// What the primary is told goes out with the next send, in the place of replies, which go nowhere. Until then it stays
/// with the link.
pub fn take_output(connection: &mut Connection) {
    let Some(link) = connection.purpose.link_mut() else { return };
    connection.output.clear();
    if !link.closing && !connection.is_sending {
        connection.output.append(&mut link.output);
    }
}

/// Whether all that the link's connection began has been applied.
fn is_drained(connection: &Connection) -> bool {
    connection.wait != Wait::Task
}

/// Lets the link finish what it began, and begin nothing more until [`release`]: the data is then that of the log's end. Also
/// without a link, as one may come.
pub async fn hold(core: &CoreHandle) {
    on_core(core, 0, |core| core.replication.link_holds += 1).await;
    while !on_core(core, 0, |core| core.link_is_drained()).await {
        sleep_ms(core, 1).await;
    }
}

pub async fn release(core: &CoreHandle) {
    on_core(core, 0, Core::end_hold).await;
}

/// Follows the primary that core 0 was told to follow, until it is told otherwise. Runs on core 0. A link that was cut is made
/// again at once, as the backlog does not last for ever. One that could not be made, or that ended by the primary's fault, is
/// made after a pause ([`backoff`]).
pub async fn follow(core: CoreHandle, attempt: u64) {
    loop {
        // What the last link brought has to be in place before another one may bring anything.
        while core.borrow().replication.finishing_sync {
            sleep_ms(&core, 10).await;
        }
        refused::wait_for_another(&core, attempt).await;
        let Some(following) = current(&core, attempt) else { return };
        let ended = connect_once(&core, &following).await;
        if let Some(ended) = ended {
            ended.await;
        }
        let Some(following) = current(&core, attempt) else { return };
        set_state(&core.borrow().shared.replication, LinkState::Connect);
        if !following.linked || following.at_fault {
            sleep_ms(&core, following.backoff.pause_ms()).await;
        }
        let following = &mut core.borrow_mut().replication.following;
        // Another primary may be followed by now.
        if let Some(following) = following.as_mut().filter(|now| now.attempt == attempt) {
            following.linked = false;
            if std::mem::take(&mut following.at_fault) {
                following.backoff.failed();
            }
        }
    }
}

fn current(core: &CoreHandle, attempt: u64) -> Option<Following> {
    core.borrow().replication.following.clone().filter(|following| following.attempt == attempt)
}

fn set_state(replication: &Replication, state: LinkState) {
    let mut link = replication.link();
    let was_up = link.is_up();
    link.state = state;
    if was_up && state != LinkState::Connected {
        link.down_since_ms = ringfort_net::clock::monotonic_us() / 1000;
    }
    drop(link);
    replication.update_stale(state == LinkState::Connected);
}

/// Connects and begins the handshake. `None`: that failed. Otherwise the end of the link.
async fn connect_once(core: &CoreHandle, following: &Following) -> Option<Answer> {
    let config = core.borrow().config.clone();
    set_state(&core.borrow().shared.replication, LinkState::Connecting);
    crate::notice!("Connecting to MASTER {}:{}", following.host, following.port);
    crate::notice!("MASTER <-> REPLICA sync started");
    let timeout = Duration::from_secs(config.replication.repl_timeout_seconds.into());
    let source = config.network.bind_source_addr.to_string().parse().ok();
    let is_tls = config.tls.tls_replication;
    let socket = match outgoing::open(
        core,
        &following.host,
        following.port,
        is_tls,
        source,
        timeout,
    )
    .await
    {
        Ok(socket) => socket,
        Err(error) => {
            crate::warning!(
                "Error condition on socket for SYNC: {}",
                ringfort_server::os_error_text(&error)
            );
            return None;
        }
    };
    let control = core.borrow().cluster.as_ref().map(|cluster| cluster.control);
    let cluster_node_id = match control {
        Some(control) => Some(at_place(core, control, |control| control.my_id()).await.to_string()),
        None => None,
    };
    current(core, following.attempt)?;
    let mut core = core.borrow_mut();
    let replication = Arc::clone(&core.shared.replication);
    set_state(&replication, LinkState::Handshake);
    let (replid, offset) = (replication.identity().replid(), replication.log.end());
    crate::notice!("Trying a partial resynchronization (request {replid}:{}).", offset + 1);
    let settings = &config.replication;
    let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let announced_port = match settings.replica_announce_port {
        0 => config.port_or_other(is_tls),
        port => port,
    };
    let handshake = Handshake::new(HandshakeConfig {
        user: text(&settings.masteruser.to_string()),
        password: settings.masterauth.as_option().map(<[u8]>::to_vec),
        listening_port: announced_port,
        announce_ip: text(&settings.replica_announce_ip.to_string()),
        version: ANNOUNCED_VERSION,
        cluster_node_id,
        ask: Ask::Continue { replid, offset },
        failover: following.failover,
    });
    let (ended, answer) = core.server.calls.expect();
    core.attach_link(socket, handshake, ended);
    Some(answer)
}

impl Core {
    fn attach_link(&mut self, socket: Stream, handshake: Handshake, ended: u64) {
        let mut session = Session::own();
        session.caller.is_primary = true;
        let phase = Phase::Handshake(Box::new(handshake));
        let link = PrimaryLink::new(phase, ended, self.server.now.mono_ms());
        let (index, mut connection) =
            self.server.attach_own(socket, session, Purpose::Link(Box::new(link)));
        self.replication.link_index = Some(index);
        self.advance_handshake(index, &mut connection, &[]);
        self.server.insert_connection(index, connection);
        self.server.list_dirty(index);
    }

    pub fn note_link_input(&mut self, connection: &mut Connection, bytes: usize) {
        if connection.purpose.link().is_some_and(PrimaryLink::is_file) {
            return;
        }
        let now_ms = self.server.now.mono_ms();
        let replication = &self.shared.replication;
        replication.counters.input_bytes.fetch_add(bytes as u64, Relaxed);
        replication.link_io_ms.store(now_ms, Relaxed);
        if let Some(link) = connection.purpose.link_mut() {
            link.last_io_ms = now_ms;
            if link.is_streaming() {
                replication.in_step_ms.store(now_ms, Relaxed);
            }
        }
    }

    /// Bytes of the primary; returns how many are the stream's, at the end of `data`.
    pub fn receive_from_primary(
        &mut self,
        index: u32,
        connection: &mut Connection,
        data: &[u8],
    ) -> usize {
        let mut rest = data;
        loop {
            let Some(link) = connection.purpose.link_mut() else { return 0 };
            if link.closing {
                return 0;
            }
            let used = match &mut link.phase {
                Phase::Stream | Phase::Finishing => return rest.len(),
                Phase::Handshake(_) => self.advance_handshake(index, connection, rest),
                Phase::Receive(_) => self.receive_snapshot(index, connection, rest),
            };
            match used {
                Some(used) => rest = &rest[used..],
                None => {
                    connection.close_after_reply = true;
                    self.server.mark_dirty(index, connection);
                    return 0;
                }
            }
            self.server.mark_dirty(index, connection);
            if rest.is_empty() {
                return 0;
            }
        }
    }

    /// `None`: the handshake failed.
    fn advance_handshake(
        &mut self,
        index: u32,
        connection: &mut Connection,
        data: &[u8],
    ) -> Option<usize> {
        let link = connection.purpose.link_mut()?;
        let Phase::Handshake(handshake) = &mut link.phase else { return Some(0) };
        let used = match handshake.receive(data) {
            Ok(used) => used,
            Err(error) => {
                if matches!(error, HandshakeError::FailoverRefused(_)) {
                    super::failover::answered(self, false);
                }
                crate::warning!("{error}");
                self.shared.replication.link().last_fault = error.to_string();
                return None;
            }
        };
        while let Some(bytes) = handshake.poll_send() {
            link.output.extend_from_slice(&bytes);
        }
        let outcome = handshake.poll_outcome();
        if outcome.is_some()
            && let Some(following) = &mut self.replication.following
            && std::mem::take(&mut following.failover)
        {
            super::failover::answered(self, true);
        }
        let replication = Arc::clone(&self.shared.replication);
        match outcome {
            None => {}
            Some(Outcome::Continue { replid }) => {
                crate::notice!("Successful partial resynchronization with master.");
                if !replication.log.is_active() {
                    replication.log.start(replication.log.end());
                }
                let end = replication.log.end();
                replication.is_whole.store(true, Relaxed);
                if let Some(replid) = replid
                    && replication.identity().adopt(replid, end)
                {
                    crate::notice!("Master replication ID changed to {replid}");
                    self.post_all(Core::close_replicas);
                }
                crate::notice!(
                    "MASTER <-> REPLICA sync: Master accepted a Partial Resynchronization."
                );
                self.become_streaming(index, connection);
            }
            // A primary that knows no PSYNC has no name for its history either.
            Some(Outcome::Sync) => {
                crate::notice!("Master does not support PSYNC. Retrying with SYNC...");
                self.begin_receive(connection, crate::random::replid(), 0)?;
            }
            Some(Outcome::FullResync { replid, offset }) => {
                crate::notice!("Full resync from master: {replid}:{offset}");
                self.begin_receive(connection, replid, offset)?;
            }
        }
        Some(used)
    }

    fn become_streaming(&mut self, index: u32, connection: &mut Connection) {
        let now_ms = self.server.now.mono_ms();
        let Some(link) = connection.purpose.link_mut() else { return };
        link.phase = Phase::Stream;
        self.shared.replication.in_step_ms.store(now_ms, Relaxed);
        (link.begun_bytes, link.whole_bytes, link.logged_bytes) = (0, 0, 0);
        link.ack_asked_at = Some(0);
        link.last_io_ms = now_ms;
        connection.parser.restart();
        if let Some(following) = &mut self.replication.following {
            following.linked = true;
        }
        set_state(&self.shared.replication, LinkState::Connected);
        let (database, databases) = (self.replication.stream_database, self.settings.databases);
        if database < databases {
            connection.session.database = database;
        } else {
            let fault = format!(
                "its stream stands in database {database}, and there are {databases} databases here"
            );
            self.break_link(index, connection, &fault);
        }
    }

    // --- The stream -----------------------------------------------------------------------------------------

    /// A command has run or was started. It ends `end` bytes into the input that is being run.
    pub fn note_ran(&mut self, connection: &mut Connection, end: usize) {
        let in_transaction = connection.session.in_transaction();
        let Some(link) = connection.purpose.link_mut() else { return };
        link.whole_bytes_before_last = link.whole_bytes;
        if !in_transaction {
            link.whole_bytes = link.begun_bytes + end as u64;
        }
    }

    /// Bytes of commands that have been begun.
    pub fn note_begun(&mut self, connection: &mut Connection, bytes: &[u8]) {
        let Some(link) = connection.purpose.link_mut() else { return };
        if link.is_file() {
            return link.note_run(bytes.len());
        }
        link.unapplied.extend_from_slice(bytes);
        if std::mem::take(&mut link.ack_asked) {
            link.ack_asked_at = Some(link.whole_bytes);
        }
        link.begun_bytes += bytes.len() as u64;
    }

    /// At the end of a round: what has been applied goes into the log, and the primary is told if it asked.
    /// `false`: the connection is done with.
    pub fn settle_link(&mut self, connection: &mut Connection) -> bool {
        // What is a task may not have done anything yet.
        let is_settled = is_drained(connection);
        if is_settled {
            self.break_link_after_error(connection);
        }
        let database = connection.session.database;
        let Some(link) = connection.purpose.link_mut() else { return true };
        let is_logged = is_settled && !link.is_file();
        let applied = if is_logged { link.whole_bytes } else { link.logged_bytes };
        if applied > link.logged_bytes {
            let bytes = (applied - link.logged_bytes) as usize;
            self.shared.replication.log.append_raw(&link.unapplied[..bytes]);
            link.unapplied.drain(..bytes);
            link.logged_bytes = applied;
            self.replication.stream_database = database;
            if let Some(following) = &mut self.replication.following {
                following.backoff.succeeded();
            }
            self.log_grew();
        }
        if link.ack_asked_at.is_some_and(|at| applied >= at) {
            link.ack_asked_at = None;
            link.sent_ms = self.server.now.mono_ms();
            push_ack(&mut link.output, &self.shared.replication);
            // It may have asked for WAITAOF.
            self.await_sync();
        }
        !(link.closing && is_settled)
    }

    /// REPLCONF GETACK, somewhere in the stream.
    pub fn acknowledge(&mut self, connection: &mut Connection) {
        if let Some(link) = connection.purpose.link_mut() {
            link.ack_asked = true;
        }
    }

    /// More is on the disk: the primary is told, if this core has a link.
    pub fn acknowledge_sync(&mut self) {
        let Some(index) = self.replication.link_index else { return };
        let link = self.server.connection(index).and_then(|it| it.purpose.link_mut());
        if let Some(link) = link.filter(|link| link.is_streaming()) {
            push_ack(&mut link.output, &self.shared.replication);
            self.server.list_dirty(index);
        }
    }

    /// The stream cannot be followed: the link ends, data and offset stay as they are.
    pub fn break_link(&mut self, index: u32, connection: &mut Connection, reason: &str) {
        if connection.purpose.link_mut().is_some_and(|link| link.refuse_file(reason)) {
            return;
        }
        crate::warning!(
            "== CRITICAL == This replica cannot follow its master any further: {reason}"
        );
        let replication = Arc::clone(&self.shared.replication);
        replication.counters.unknown_commands.fetch_add(1, Relaxed);
        replication.link().last_fault = reason.to_owned();
        if let Some(following) = &mut self.replication.following {
            following.at_fault = true;
        }
        if let Some(link) = connection.purpose.link_mut() {
            link.held = true;
        }
        connection.close_after_reply = true;
        self.server.mark_dirty(index, connection);
    }

    /// The connection of a link is to be closed. `false`: not yet, it still has something under way.
    pub fn may_close_link(&mut self, index: u32, connection: &mut Connection) -> bool {
        let drained = is_drained(connection);
        let Some(link) = connection.purpose.link_mut() else { return true };
        if drained {
            return true;
        }
        if !link.closing {
            link.closing = true;
            self.server.ring.close(connection.slot);
            connection.input.clear();
            connection.parser.restart();
        }
        self.server.mark_dirty(index, connection);
        false
    }

    /// The connection of a link is gone.
    pub fn forget_link(&mut self, connection: &mut Connection) {
        self.settle_link(connection);
        let Some(link) = connection.purpose.take_link() else { return };
        connection.session.transaction = None;
        if link.is_file() {
            return;
        }
        self.replication.link_index = None;
        if let Phase::Receive(receive) = &link.phase
            && self.shared.replication.loading.mode.load(Relaxed) != Loading::NO
        {
            let fault = "the link to the primary was lost in the middle of the snapshot";
            self.fail_sync(receive.claim.number, fault);
        }
        crate::warning!("Connection with master lost.");
        set_state(&self.shared.replication, LinkState::Connect);
        self.server.calls.finish(link.ended, Box::new(()));
    }

    pub fn end_hold(&mut self) {
        self.replication.link_holds -= 1;
        if let Some(index) =
            self.replication.link_index.filter(|_| self.replication.link_holds == 0)
        {
            self.server.resume.push(index);
        }
    }

    fn link_is_drained(&mut self) -> bool {
        let Some(index) = self.replication.link_index else { return true };
        let Some(mut connection) = self.server.take_connection(index) else { return true };
        let drained = is_drained(&connection);
        if drained {
            self.settle_link(&mut connection);
        }
        self.server.put_connection(index, connection);
        drained
    }

    /// Ends the link, if there is one; it is gone when [`Core::has_link`] says so.
    pub fn close_link(&mut self) {
        if let Some(index) = self.replication.link_index {
            self.close_connection(index);
        }
    }

    pub fn has_link(&self) -> bool {
        self.replication.link_index.is_some()
    }

    /// By the clock: acknowledgements, signs of life, and the end of a link that is silent.
    pub fn watch_link(&mut self) {
        const ACK_MS: u64 = 1000;
        const UNAPPLIED_BYTES_KEPT: usize = 64 << 10;
        let replication = Arc::clone(&self.shared.replication);
        let now_ms = self.server.now.mono_ms();
        let timeout_ms = u64::from(self.config.replication.repl_timeout_seconds) * 1000;
        let Some(index) = self.replication.link_index else { return };
        let Some(connection) = self.server.connection(index) else { return };
        let Some(link) = connection.purpose.link_mut() else { return };
        if link.closing {
            return;
        }
        // The buffer counts against `maxmemory`, so it must not stay as large as the largest burst.
        link.unapplied.shrink_to(UNAPPLIED_BYTES_KEPT.max(2 * link.unapplied.len()));
        let is_finishing = matches!(link.phase, Phase::Finishing);
        if !is_finishing && now_ms.saturating_sub(link.last_io_ms) > timeout_ms {
            crate::warning!("MASTER timeout: no data nor PING received...");
            self.close_connection(index);
            return;
        }
        if now_ms.saturating_sub(link.sent_ms) >= ACK_MS {
            link.sent_ms = now_ms;
            match link.phase {
                Phase::Handshake(_) => {}
                Phase::Receive(_) | Phase::Finishing => link.output.push(b'\n'),
                Phase::Stream => push_ack(&mut link.output, &replication),
            }
            self.server.list_dirty(index);
        }
    }
}

/// REPLCONF ACK, with what is on the disk if there is an append-only file.
fn push_ack(output: &mut Vec<u8>, replication: &Replication) {
    let applied = replication.log.end().to_string();
    let synced = replication.append_only.synced().map(|synced| synced.to_string());
    let mut words = vec!["REPLCONF", "ACK", &applied];
    words.extend(synced.iter().flat_map(|synced| ["FACK", synced]));
    write_command(output, words.into_iter().map(str::as_bytes));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An acknowledgement went to the connection's output at once. With a send under way it stayed there, and was
    /// cleared away with the replies of the next round.
    #[test]
    fn an_acknowledgement_behind_a_send_goes_out_with_the_next() {
        let mut connection = Connection::for_test();
        let mut link = PrimaryLink::new(Phase::Stream, 0, 0);
        link.output = b"an ack".to_vec();
        connection.purpose = Purpose::Link(Box::new(link));
        connection.is_sending = true;
        for _ in 0..2 {
            connection.output.extend_from_slice(b"+OK\r\n");
            take_output(&mut connection);
            assert_eq!(connection.output, b"");
        }
        connection.is_sending = false;
        take_output(&mut connection);
        assert_eq!(connection.output, b"an ack");
    }
}
