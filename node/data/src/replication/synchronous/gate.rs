//! Holds back one worker's replies until the writes that they reveal are committed.
//!
//! Commands run at once. The gate notes what each connection has read, and decides when its output
//! is about to be sent: a write waits for the end of the log, and a read for the last write to its
//! slots. A held send counts as in flight, so later replies queue behind it, within the usual limits
//! on output.
//!
//! If the wait times out or the node is deposed, the outcome is unknown. Every reply from the first
//! one that depends on the data is replaced with an error. The connection is then closed, because
//! the client has also lost the replies to commands such as SELECT and MULTI.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::table::{Command, Flags, Handler, SessionCommand, Spec};
use ringfort_engine::{Prepared, restriction};
use ringfort_net::Token;
use ringfort_resp::ReplyFrame;
use ringfort_resp::slot::{Slot, slot_of};
use ringfort_server::{ConnectionId, Role, Unblock, Wait};

use crate::persistence::append_only::replies::send_when_stored;
use crate::replication::ack::request_acks;
use crate::worker::{Connection, Worker};

/// A connection with more unanswered reads than this waits for the writes to all slots.
const SLOTS_MAX: usize = 1024;

#[derive(Default)]
pub struct Gate {
    /// Whether this node is a synchronous primary.
    is_open: bool,
    /// The marks of the connections, by index. Empty if the gate has never been open.
    marks: Vec<Mark>,
    /// The decision of [`may_keep`], for [`keep`].
    verdict: Option<Verdict>,
    held: Vec<Held>,
    /// The lowest offset in `held`.
    lowest: u64,
    /// The log's end after this worker's last append, and whether that was in this iteration.
    written_to: u64,
    has_appended: bool,
}

/// The data that a connection's unsent and upcoming replies depend on.
#[derive(Default)]
struct Mark {
    /// The mark is void for a later connection with the same index.
    token: u64,
    scope: Scope,
    /// The position in the output of the first reply that depends on the data.
    start: usize,
    slots: Vec<Slot>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    #[default]
    Nothing,
    Slots,
    AnySlot,
    Failed(Failure),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Failure {
    TimedOut,
    Deposed,
}

enum Verdict {
    Hold { offset: u64, start: usize, writes: bool },
    Fail { start: usize, reason: Failure },
}

struct Held {
    token: Token,
    bytes: Vec<u8>,
    start: usize,
    offset: u64,
    writes: bool,
    deadline_ms: u64,
}

impl Mark {
    #[inline]
    fn add(&mut self, slot: Slot) {
        if self.slots.len() < SLOTS_MAX {
            self.slots.push(slot);
        } else {
            self.scope = self.scope.max(Scope::AnySlot);
        }
    }
}

impl Gate {
    #[inline]
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Returns the lowest offset that a held reply waits for.
    #[inline]
    fn awaited(&self) -> Option<u64> {
        (!self.held.is_empty()).then_some(self.lowest)
    }

    /// Widens a connection's mark to `scope`. `start` is the current length of its output.
    #[inline(always)]
    fn mark(&mut self, index: ConnectionId, token: Token, start: usize, scope: Scope) -> &mut Mark {
        let at = index.number();
        if at >= self.marks.len() {
            return self.add_mark(at, Mark { token: token.0, scope, start, slots: Vec::new() });
        }
        let mark = &mut self.marks[at];
        if mark.scope == Scope::Nothing || mark.token != token.0 {
            (mark.token, mark.start, mark.scope) = (token.0, start, scope);
            mark.slots.clear();
        } else if scope > mark.scope {
            mark.scope = scope;
        }
        mark
    }

    #[cold]
    fn add_mark(&mut self, at: usize, mark: Mark) -> &mut Mark {
        self.marks.resize_with(at, Mark::default);
        self.marks.push(mark);
        &mut self.marks[at]
    }
}

fn gate(worker: &mut Worker) -> &mut Gate {
    &mut worker.node_mut().replication.gate
}

fn commit_offset(worker: &Worker) -> u64 {
    worker.node().shared.synchronous.commit.offset()
}

/// Records the data that a command's reply will depend on. The gate must be open.
#[inline]
pub fn note_command(
    worker: &mut Worker,
    index: ConnectionId,
    connection: &Connection,
    command: &Command,
    prepared: &Prepared,
) {
    let (spec, token, start) = (command.spec, connection.token(), connection.unsent_output_bytes());
    if spec.flags.contains(Flags::WRITE) {
        gate(worker).mark(index, token, start, Scope::AnySlot);
    } else if spec.only_key().is_some() && prepared.first_key > 0 {
        gate(worker).mark(index, token, start, Scope::Slots).add(prepared.slot);
    } else {
        note_other_command(worker, index, connection, command);
    }
}

/// Marked as cold so that the inlined caller keeps its registers for the common commands.
#[cold]
#[inline(never)]
fn note_other_command(
    worker: &mut Worker,
    index: ConnectionId,
    connection: &Connection,
    command: &Command,
) {
    let (token, start) = (connection.token(), connection.unsent_output_bytes());
    let reads = match command.spec.handler {
        // Hashing all keys is worth it only if some write is uncommitted.
        Handler::Keys(_)
            if !command.has_pattern_keys()
                && commit_offset(worker) < worker.node().shared.history.log.end() =>
        {
            let mark = gate(worker).mark(index, token, start, Scope::Slots);
            return command.keys().for_each(|key| mark.add(slot_of(key)));
        }
        Handler::Session(SessionCommand::Exec) if !connection.session().watched.is_empty() => true,
        _ => connection.session().runs_any(command, |it| it.spec.uses_data()),
    };
    if reads {
        gate(worker).mark(index, token, start, Scope::AnySlot);
    }
}

/// Makes a subscriber's output wait for the write that has caused a keyspace event.
pub fn note_event(worker: &mut Worker, subscriber: Token) {
    if let Some(index) = worker.server().index_of(subscriber) {
        gate(worker).mark(index, subscriber, 0, Scope::AnySlot).start = 0;
    }
}

/// Returns whether the connection has unsent replies that the gate may have to hold.
pub fn has_undecided_replies(worker: &Worker, connection: &Connection) -> bool {
    let mark = worker.node().replication.gate.marks.get(connection.index().number());
    mark.is_some_and(|it| it.token == connection.token().0 && it.scope != Scope::Nothing)
}

/// Decides about the send that is beginning. Returns whether [`keep`] must get it.
#[inline]
pub fn may_keep(worker: &mut Worker, connection: &Connection, writes: bool) -> bool {
    if gate(worker).marks.is_empty() {
        return false;
    }
    gate(worker).verdict = decide(worker, connection, writes);
    gate(worker).verdict.is_some()
}

#[inline(never)]
fn decide(worker: &mut Worker, connection: &Connection, writes: bool) -> Option<Verdict> {
    let (at, token) = (connection.index().number(), connection.token());
    let mark = gate(worker).marks.get_mut(at).filter(|mark| mark.token == token.0)?;
    let (scope, start) = (mark.scope, std::mem::take(&mut mark.start));
    // The mark also covers the reply of a task that is still running.
    if connection.wait() != Wait::Task {
        mark.scope = Scope::Nothing;
    }
    if scope == Scope::Nothing
        || start >= connection.sending_bytes()
        || !connection.kind().is_client()
    {
        return None;
    }
    let offset = match scope {
        Scope::Failed(reason) => return Some(Verdict::Fail { start, reason }),
        _ if writes => offset_for_write(worker),
        _ => offset_for_read(worker, at, scope),
    };
    (offset > commit_offset(worker)).then_some(Verdict::Hold { offset, start, writes })
}

/// A write that has changed nothing, such as a failed SET NX, must not succeed on a primary that has
/// been replaced. So it too waits for something that was appended after it arrived.
fn offset_for_write(worker: &mut Worker) -> u64 {
    if !std::mem::replace(&mut gate(worker).has_appended, true) {
        request_acks(worker);
        gate(worker).written_to = worker.node().replication.log_written_to;
    }
    worker.node().shared.history.log.end()
}

fn offset_for_read(worker: &Worker, at: usize, scope: Scope) -> u64 {
    let (shared, slots) = (&worker.node().shared, &worker.node().replication.gate.marks[at].slots);
    let (commit, log) = (&shared.synchronous.commit, &shared.history.log);
    let end = log.end();
    if commit.offset() >= end {
        return 0;
    }
    // With a quorum, waiting for the whole log is better than waiting for a lock.
    let waits = shared.history.restrictions.has(restriction::NO_QUORUM);
    let offset = commit.with_pending(log, waits, |pending| match scope {
        Scope::Slots => slots.iter().map(|slot| pending.of_slot(*slot)).max().unwrap_or(0),
        _ => pending.of_any_slot(),
    });
    offset.unwrap_or(end)
}

/// Carries out the decision of [`may_keep`]. Returns the bytes that the gate does not hold.
#[inline]
pub fn keep(worker: &mut Worker, connection: &mut Connection, bytes: Vec<u8>) -> Option<Vec<u8>> {
    if gate(worker).verdict.is_none() {
        Some(bytes)
    } else {
        apply_verdict(worker, connection, bytes)
    }
}

#[inline(never)]
fn apply_verdict(
    worker: &mut Worker,
    connection: &mut Connection,
    bytes: Vec<u8>,
) -> Option<Vec<u8>> {
    match gate(worker).verdict.take() {
        None => Some(bytes),
        Some(Verdict::Fail { start, reason }) => {
            Some(fail(worker, connection, bytes, start, reason))
        }
        Some(Verdict::Hold { offset, start, writes }) => {
            let timeout_ms = worker.node().config.replication.min_sync_replicas_timeout_ms;
            let deadline_ms = worker.server().now().mono_ms() + u64::from(timeout_ms);
            let (gate, token) = (gate(worker), connection.token());
            gate.lowest = gate.awaited().map_or(offset, |lowest| lowest.min(offset));
            gate.held.push(Held { token, bytes, start, offset, writes, deadline_ms });
            None
        }
    }
}

/// Replaces the replies in `bytes` from `start` on with errors, as well as all later ones, and has
/// the connection closed. A subscriber gets nothing, because it would take an error for a reply.
#[cold]
fn fail(
    worker: &mut Worker,
    connection: &mut Connection,
    mut bytes: Vec<u8>,
    start: usize,
    reason: Failure,
) -> Vec<u8> {
    let (mut replies, mut rest) = (0, &bytes[start..]);
    while let Ok(Some(length)) = ReplyFrame::default().length(rest) {
        replies += usize::from(rest[0] != b'>' && !connection.is_subscriber());
        rest = &rest[length..];
    }
    bytes.truncate(start);
    let cause = match reason {
        Failure::TimedOut => "Too few replicas confirmed within min-sync-replicas-timeout",
        Failure::Deposed => "This node is no longer the primary",
    };
    let text = format!("UNCOMMITTED {cause}. The outcome of this command is unknown");
    for _ in 0..replies {
        worker.server_mut().command_stats_mut().error(text.as_bytes());
        bytes.extend([b"-", text.as_bytes(), b"\r\n"].into_iter().flatten());
    }
    worker.node().shared.synchronous.uncommitted_replies.fetch_add(replies as u64, Relaxed);
    gate(worker).mark(connection.index(), connection.token(), 0, Scope::Failed(reason)).start = 0;
    connection.close_after_reply();
    // A client that stayed blocked would pop an element that it can no longer receive.
    if let Some(call) = connection.unblock(Unblock::Timeout) {
        worker.server_mut().calls_mut().finish(call, ());
    }
    bytes
}

/// Sends the replies that have been committed. Runs in each iteration, before the flush.
#[inline]
pub fn release_committed(worker: &mut Worker) {
    if !gate(worker).is_open {
        return;
    }
    let written_to = worker.node().replication.log_written_to;
    let gate = gate(worker);
    gate.has_appended = std::mem::replace(&mut gate.written_to, written_to) != written_to;
    if has_work(worker) {
        release_up_to(worker, commit_offset(worker));
    }
}

#[inline(never)]
fn release_up_to(worker: &mut Worker, offset: u64) {
    let mut held = std::mem::take(&mut gate(worker).held);
    for reply in held.extract_if(.., |reply| reply.offset <= offset) {
        match reply.writes {
            true => send_when_stored(worker, reply.token, reply.offset, reply.bytes),
            false => worker.server_mut().send_kept(reply.token, reply.bytes),
        }
    }
    let gate = gate(worker);
    gate.lowest = held.iter().map(|reply| reply.offset).min().unwrap_or(0);
    gate.held = held;
}

#[inline]
pub fn has_work(worker: &Worker) -> bool {
    worker.node().replication.gate.awaited().is_some_and(|it| it <= commit_offset(worker))
}

/// Returns a closure like [`has_work`], for a worker that has announced that it will sleep. It also
/// has the worker woken by a later commit.
pub fn wakes(worker: &Worker) -> impl Fn(&super::Synchronous) -> bool + use<> {
    let (awaited, id) = (worker.node().replication.gate.awaited(), worker.server().id());
    move |shared| awaited.is_some_and(|offset| shared.commit.await_offset(id, offset))
}

/// Fails the replies that have waited too long. Runs periodically.
pub fn fail_overdue(worker: &mut Worker) {
    let now_ms = worker.server().now().mono_ms();
    if gate(worker).held.first().is_some_and(|first| first.deadline_ms <= now_ms) {
        fail_held(worker, now_ms, Failure::TimedOut);
    }
}

fn fail_held(worker: &mut Worker, deadline_ms: u64, reason: Failure) {
    release_up_to(worker, commit_offset(worker));
    let due = gate(worker).held.extract_if(.., |reply| reply.deadline_ms <= deadline_ms);
    for Held { token, bytes, start, .. } in due.collect::<Vec<_>>() {
        let Some(index) = worker.server().index_of(token) else { continue };
        let Some(mut connection) = worker.server_mut().take_connection(index) else { continue };
        let bytes = fail(worker, &mut connection, bytes, start, reason);
        worker.server_mut().put_connection(index, connection);
        match bytes.is_empty() {
            true => worker.close_connection(index),
            false => worker.server_mut().send_kept(token, bytes),
        }
    }
}

/// Starts to hold back this worker's replies.
pub(super) fn open(worker: &mut Worker) {
    let (node, server, _) = worker.parts();
    let gate = &mut node.replication.gate;
    gate.is_open = true;
    // A blocked client, or one that waits for locks, has passed `note_command` already.
    let is_running = |it: &Connection| it.wait() == Wait::Task && last_command_uses_data(it);
    for (index, connection) in server.connections().iter().filter(|(_, it)| is_running(it)) {
        gate.mark(index, connection.token(), connection.unsent_output_bytes(), Scope::AnySlot);
    }
}

fn last_command_uses_data(connection: &Connection) -> bool {
    let name = connection.last_command();
    name == "exec" || ringfort_commands::table::lookup(name.as_bytes()).is_some_and(Spec::uses_data)
}

/// Stops holding back replies, and fails those that are not committed. `is_clean` says whether all
/// writes in the log are committed.
pub(super) fn close(worker: &mut Worker, is_clean: bool) {
    fail_held(worker, u64::MAX, Failure::Deposed);
    let is_solitary = commit_offset(worker) == u64::MAX;
    let (node, server, _) = worker.parts();
    let gate = &mut node.replication.gate;
    gate.is_open = false;
    for mark in &mut gate.marks {
        let index = server.index_of(Token(mark.token));
        let connection = index.and_then(|index| server.connection(index));
        let answers_write = connection
            .is_some_and(|it| it.acknowledges_writes() && it.unsent_output_bytes() > mark.start);
        mark.scope = match mark.scope {
            Scope::Nothing | Scope::Failed(_) => continue,
            // No replica has confirmed that this node was still the primary when the write ran.
            _ if answers_write && !is_solitary => Scope::Failed(Failure::Deposed),
            _ if is_clean => Scope::Nothing,
            _ => Scope::Failed(Failure::Deposed),
        };
    }
}
