//! Decides which commit offset a connection's output waits for in the [`barrier`].
//!
//! Commands run at once. The gate notes what each connection has read, and decides when its output
//! is about to be sent: a write waits for the end of the log, and a read for the last write to its
//! slots. Without a lease, a read waits like a write.
//!
//! If the wait times out or the node is deposed, the outcome is unknown. Every reply from the first
//! one that depends on the data is replaced with an error. The connection is then closed, because
//! the client has also lost the replies to commands such as SELECT and MULTI.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::table::{Command, Flags, Handler, SessionCommand, Spec};
use ringfort_engine::Prepared;
use ringfort_net::Token;
use ringfort_replication::barrier::Until;
use ringfort_resp::ReplyFrame;
use ringfort_resp::slot::{Slot, slot_of};
use ringfort_server::holds::Actions;
use ringfort_server::{Connection, ConnectionId, Unblock, Wait};

use crate::ack::request_acks;
use crate::{Context, Replication, barrier};

/// A connection with more unanswered reads than this waits for the writes to all slots.
const SLOTS_MAX: usize = 1024;

/// One worker's record of the data that its connections' replies depend on.
#[derive(Default)]
pub struct Gate {
    /// Whether this node is a synchronous primary.
    is_open: bool,
    /// Whether the node has an AOF with `appendfsync always`.
    syncs_each_write: bool,
    /// Whether either of those is true. It is stored, so that each command tests only one flag.
    may_hold_reads: bool,
    /// The dependencies of the connections, by index. Empty if the gate has never been open.
    dependencies: Vec<Dependency>,
    /// The log's end after this worker's last append, and whether that was in this iteration.
    written_to: u64,
    has_appended: bool,
}

/// The data that a connection's unsent and upcoming replies depend on.
#[derive(Default)]
struct Dependency {
    /// Identifies the connection. A later connection may reuse its index, and must not inherit this
    /// dependency.
    token: u64,
    scope: Scope,
    /// The position in the output of the first reply that depends on the data.
    start: usize,
    slots: Vec<Slot>,
}

/// The data that replies depend on. A later variant overrides an earlier one.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    #[default]
    Nothing,
    Slots,
    AnySlot,
    Failed(Failure),
}

/// The reason why replies are replaced with errors.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Failure {
    /// No quorum has confirmed the writes within `min-sync-replicas-timeout`.
    TimedOut,
    /// This node has stopped being the primary.
    Deposed,
}

/// The decision about output that cannot be sent at once. `start` is the position in it of the
/// first reply that depends on the data.
#[derive(Clone, Copy)]
pub enum Verdict {
    /// The output waits in the barrier for `offset`.
    Hold { offset: u64, until: Until, start: usize },
    /// The replies from `start` on are replaced with errors.
    Fail { start: usize, reason: Failure },
}

impl Dependency {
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
    /// Returns whether this node is a synchronous primary, whose replies wait for commits.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Returns whether the reply to a read may have to wait for the quorum or for an fsync.
    #[inline]
    pub fn may_hold_reads(&self) -> bool {
        self.may_hold_reads
    }

    pub fn syncs_each_write(&self) -> bool {
        self.syncs_each_write
    }

    /// Records whether the node has an AOF with `appendfsync always`.
    pub fn set_syncs_each_write(&mut self, syncs_each_write: bool) {
        self.syncs_each_write = syncs_each_write;
        self.may_hold_reads = self.is_open || syncs_each_write;
    }

    fn set_open(&mut self, is_open: bool) {
        self.is_open = is_open;
        self.may_hold_reads = is_open || self.syncs_each_write;
    }

    /// Returns whether any connection has ever had a dependency. If not, no output needs
    /// [`decide`].
    #[inline]
    pub fn has_dependencies(&self) -> bool {
        !self.dependencies.is_empty()
    }

    /// Records whether this worker has appended to the log since its last flush. `written_to` is
    /// the log's end after its last append.
    #[inline]
    pub fn begin_flush(&mut self, written_to: u64) {
        self.has_appended = std::mem::replace(&mut self.written_to, written_to) != written_to;
    }

    /// Widens a connection's dependency to `scope`. `start` is the current length of its output.
    #[inline(always)]
    fn widen(
        &mut self,
        index: ConnectionId,
        token: Token,
        start: usize,
        scope: Scope,
    ) -> &mut Dependency {
        let at = index.number();
        if at >= self.dependencies.len() {
            return self.add_dependency(
                at,
                Dependency { token: token.0, scope, start, slots: Vec::new() },
            );
        }
        let dependency = &mut self.dependencies[at];
        if dependency.scope == Scope::Nothing || dependency.token != token.0 {
            dependency.token = token.0;
            dependency.start = start;
            dependency.scope = scope;
            dependency.slots.clear();
        } else if scope > dependency.scope {
            dependency.scope = scope;
        }
        dependency
    }

    #[cold]
    fn add_dependency(&mut self, at: usize, dependency: Dependency) -> &mut Dependency {
        self.dependencies.resize_with(at, Dependency::default);
        self.dependencies.push(dependency);
        &mut self.dependencies[at]
    }
}

fn gate(cx: &mut impl Context) -> &mut Gate {
    &mut cx.replication_mut().gate
}

fn commit_offset(cx: &impl Context) -> u64 {
    cx.replication().shared.synchronous.commit.offset()
}

/// Records the data that a command's reply will depend on. The gate must be open.
#[inline]
pub fn note_command<C: Context>(
    cx: &mut C,
    index: ConnectionId,
    connection: &Connection<C>,
    command: &Command,
    prepared: &Prepared,
) {
    let spec = command.spec;
    let token = connection.token();
    let start = connection.unsent_output_bytes();
    if spec.flags.contains(Flags::WRITE) {
        gate(cx).widen(index, token, start, Scope::AnySlot);
    } else if spec.only_key().is_some()
        && prepared.first_key > 0
        && !spec.flags.contains(Flags::LINKED_KEYS)
    {
        gate(cx).widen(index, token, start, Scope::Slots).add(prepared.slot);
    } else {
        note_other_command(cx, connection, command);
    }
}

/// Marked as cold so that the inlined caller keeps its registers for the common commands.
#[cold]
#[inline(never)]
fn note_other_command<C: Context>(cx: &mut C, connection: &Connection<C>, command: &Command) {
    let index = connection.index();
    let token = connection.token();
    let start = connection.unsent_output_bytes();
    let reads = match command.spec.handler {
        // Hashing all keys is worth it only if some write is uncommitted.
        Handler::Keys(_)
            if !command.reads_unnamed_keys()
                && commit_offset(cx) < cx.history().log.written_end() =>
        {
            let dependency = gate(cx).widen(index, token, start, Scope::Slots);
            return command.keys().for_each(|key| dependency.add(slot_of(key)));
        }
        Handler::Session(SessionCommand::Exec) if !connection.session().watched.is_empty() => true,
        _ => connection.session().runs_any(command, |command| command.spec.uses_data()),
    };
    if reads {
        gate(cx).widen(index, token, start, Scope::AnySlot);
    }
}

/// Makes a subscriber's output wait for the commit of all writes so far.
pub fn note_message(cx: &mut impl Context, index: ConnectionId, subscriber: Token) {
    gate(cx).widen(index, subscriber, 0, Scope::AnySlot).start = 0;
}

/// Returns whether the connection has unsent replies that the gate may have to hold.
pub fn has_undecided_replies<C: Context>(cx: &C, connection: &Connection<C>) -> bool {
    let dependency = cx.replication().gate.dependencies.get(connection.index().number());
    dependency.is_some_and(|dependency| {
        dependency.token == connection.token().0 && dependency.scope != Scope::Nothing
    })
}

/// Decides about the send that is beginning. Returns `None` if it needs no commit.
#[inline(never)]
pub fn decide<C: Context>(cx: &mut C, connection: &Connection<C>, writes: bool) -> Option<Verdict> {
    let at = connection.index().number();
    let token = connection.token();
    let dependency =
        gate(cx).dependencies.get_mut(at).filter(|dependency| dependency.token == token.0)?;
    let scope = dependency.scope;
    let start = std::mem::take(&mut dependency.start);
    // The dependency also covers the reply of a task that is still running.
    if connection.wait() != Wait::Task {
        dependency.scope = Scope::Nothing;
    }
    if scope == Scope::Nothing
        || start >= connection.sending_bytes()
        || !connection.kind().is_client()
    {
        return None;
    }
    let offset = match scope {
        Scope::Failed(reason) => return Some(Verdict::Fail { start, reason }),
        _ if writes => offset_for_write(cx),
        // Without a lease, another primary may have been elected, and the read could be stale. So
        // it waits for the commit of a later append (rule 19 in `replication/model/README.md`).
        _ if !may_read_unconfirmed(cx) => {
            // A primary that is being demoted cannot append, so the wait would never succeed.
            if cx.keyspace().settings.is_replica {
                return Some(Verdict::Fail { start, reason: Failure::Deposed });
            }
            request_acks(cx);
            cx.history().log.written_end() + cx.replication().held.len() as u64
        }
        _ => offset_for_read(cx, at, scope),
    };
    (offset > commit_offset(cx)).then(|| {
        let timeout_ms = cx.config().replication.min_sync_replicas_timeout_ms;
        let deadline_ms = cx.now().mono_ms() + u64::from(timeout_ms);
        let until = match writes {
            true => Until::WrittenAndCommitted { deadline_ms },
            false => Until::Committed { deadline_ms },
        };
        Verdict::Hold { offset, until, start }
    })
}

/// Returns the offset that a write waits for. A write that has changed nothing, such as a failed
/// SET NX, appends nothing, and could succeed on a primary that has been replaced. So it waits for
/// a GETACK unless this worker has appended something else.
fn offset_for_write(cx: &mut impl Context) -> u64 {
    if !std::mem::replace(&mut gate(cx).has_appended, true) {
        request_acks(cx);
        gate(cx).written_to = cx.replication().log_written_to;
    }
    cx.history().log.written_end()
}

/// Returns whether a read may be answered without confirming that this node is still the primary.
#[inline]
pub(super) fn may_read_unconfirmed(cx: &impl Context) -> bool {
    cx.replication().shared.synchronous.commit.has_lease()
        || cx.config().replication.quorum_allow_stale_reads
}

/// Returns the offset that a read of the connection with index `at` waits for, or 0.
fn offset_for_read(cx: &impl Context, at: usize, scope: Scope) -> u64 {
    let shared = &cx.replication().shared;
    let slots = &cx.replication().gate.dependencies[at].slots;
    let commit = &shared.synchronous.commit;
    let log = &shared.history.log;
    let end = log.end();
    if commit.offset() >= end {
        return 0;
    }
    // If another worker has the index locked, the read waits for the whole log instead. Without a
    // quorum that wait would fail, so the worker then waits for the lock.
    let waits = shared.history.restrictions.forbid(Actions::COMMIT);
    let offset = commit.with_pending(log, waits, |pending| match scope {
        Scope::Slots => slots.iter().map(|slot| pending.of_slot(*slot)).max().unwrap_or(0),
        _ => pending.of_any_slot(),
    });
    offset.unwrap_or(end).max(commit.slots_end())
}

/// Replaces the replies in `bytes` from `start` on with errors, as well as all later ones, and then
/// closes the connection. A subscriber gets nothing, because it would take an error for a reply.
#[cold]
pub fn fail<C: Context>(
    cx: &mut C,
    connection: &mut Connection<C>,
    mut bytes: Vec<u8>,
    start: usize,
    reason: Failure,
) -> Vec<u8> {
    let mut replies = 0;
    let may_redirect = reason == Failure::Deposed && !connection.is_mid_reply();
    let start = if may_redirect { start + redirection_bytes(&bytes[start..]) } else { start };
    // If a reply has been sent in part, the client would read an error as the rest of it.
    let mut rest = if connection.is_mid_reply() { &[] } else { &bytes[start..] };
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
        cx.server_mut().command_stats_mut().error(text.as_bytes());
        bytes.extend([b"-", text.as_bytes(), b"\r\n"].into_iter().flatten());
    }
    cx.replication().shared.synchronous.uncommitted_replies.fetch_add(replies as u64, Relaxed);
    gate(cx).widen(connection.index(), connection.token(), 0, Scope::Failed(reason)).start = 0;
    connection.close_after_reply();
    // A client that stayed blocked would pop an element that it can no longer receive.
    if let Some(call) = connection.unblock(Unblock::Timeout) {
        cx.calls().finish(call, ());
    }
    bytes
}

/// Returns the length of the MOVED replies that `output` starts with. Their commands have not run,
/// so their outcome is known.
fn redirection_bytes(output: &[u8]) -> usize {
    let lines = output.split_inclusive(|byte| *byte == b'\n');
    lines.take_while(|line| line.starts_with(b"-MOVED ")).map(<[u8]>::len).sum()
}

/// Starts to hold back this worker's replies.
pub(super) fn open<C: Context>(cx: &mut C) {
    let (Replication { gate, .. }, server) = cx.replication_and_server();
    gate.set_open(true);
    // A blocked client, or one that waits for locks, started its command while the gate was closed.
    // Its reply would not be held, so its dependency is recorded here.
    let is_running = |connection: &Connection<C>| {
        connection.wait() == Wait::Task && last_command_uses_data(connection)
    };
    for (index, connection) in
        server.connections().iter().filter(|(_, connection)| is_running(connection))
    {
        gate.widen(index, connection.token(), connection.unsent_output_bytes(), Scope::AnySlot);
    }
}

fn last_command_uses_data(connection: &Connection<impl Context>) -> bool {
    let name = connection.last_command();
    name == "exec" || ringfort_commands::table::lookup(name.as_bytes()).is_some_and(Spec::uses_data)
}

/// Stops holding back replies, and fails those that are not committed. `is_clean` says whether all
/// writes in the log are committed, and no other primary has served so far.
pub(super) fn close(cx: &mut impl Context, is_clean: bool) {
    barrier::fail_uncommitted(cx, u64::MAX, Failure::Deposed);
    let is_only_member = commit_offset(cx) == u64::MAX;
    let (Replication { gate, .. }, server) = cx.replication_and_server();
    gate.set_open(false);
    for dependency in &mut gate.dependencies {
        let index = server.index_of(Token(dependency.token));
        let connection = index.and_then(|index| server.connection(index));
        let answers_write = connection.is_some_and(|connection| {
            connection.acknowledges_writes() && connection.unsent_output_bytes() > dependency.start
        });
        dependency.scope = match dependency.scope {
            Scope::Nothing | Scope::Failed(_) => continue,
            // No replica has confirmed that this node was still the primary when the write ran.
            _ if answers_write && !is_only_member => Scope::Failed(Failure::Deposed),
            _ if is_clean => Scope::Nothing,
            _ => Scope::Failed(Failure::Deposed),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::redirection_bytes;

    #[test]
    fn only_leading_redirections_are_kept() {
        let moved = "-MOVED 1 host:1\r\n";
        let output = format!("{moved}{moved}+OK\r\n{moved}");
        assert_eq!(redirection_bytes(output.as_bytes()), 2 * moved.len());
        assert_eq!(redirection_bytes(format!("$15\r\n{moved}").as_bytes()), 0);
    }
}
