//! Passes the nodes' replies to the clients that are waiting for them.

use ringfort_commands::table::Command;
use ringfort_resp::text::number;
use ringfort_resp::{Batch, Limits, Parser, RemoteError};
use ringfort_routing::gather::Gather;
use ringfort_routing::per_key;
use ringfort_server::{WaitCause, note_slow_command};

use super::Proxy;
use super::reply_order::end_wait_if_over;
use super::retry::RetryTarget;
use super::upstream::{Exclusivity, Extra, Origin, PendingCommand, Upstream};

/// The multi-key commands that this proxy worker has split across backends and that are waiting for
/// replies, by number.
#[derive(Default)]
pub struct Gathers {
    places: Vec<Option<(Gather, Origin)>>,
    free: Vec<u32>,
}

impl Gathers {
    /// Registers a multi-key command that the proxy has split across backends, and returns its
    /// number. `origin` receives the merged reply.
    pub fn add(&mut self, gather: Gather, origin: Origin) -> u32 {
        match self.free.pop() {
            Some(number) => {
                self.places[number as usize] = Some((gather, origin));
                number
            }
            None => {
                self.places.push(Some((gather, origin)));
                self.places.len() as u32 - 1
            }
        }
    }

    /// Returns the recipient of the whole command, if `origin` is that of a part.
    #[inline]
    pub fn whole(&self, origin: Origin) -> Option<Origin> {
        let Origin::Part { gather, .. } = origin else { return Some(origin) };
        self.places[gather as usize].as_ref().map(|(_, origin)| *origin)
    }

    /// Records a backend's reply to one part of the split multi-key command `number`. If it was the
    /// last, returns the merged reply and its recipient.
    fn put(&mut self, number: u32, part: u32, reply: &[u8]) -> Option<(Vec<u8>, Origin)> {
        let place = &mut self.places[number as usize];
        let (gather, origin) = place.as_mut()?;
        let whole = gather.put(part as usize, reply)?;
        let origin = *origin;
        *place = None;
        self.free.push(number);
        Some((whole, origin))
    }
}

/// Parses `bytes`, RESP commands that the proxy itself encoded, and calls `work` for each known
/// command.
pub fn each_command(bytes: &[u8], mut work: impl FnMut(Command)) {
    let mut parser = Parser::default();
    let mut batch = Batch::default();
    let mut at = 0;
    while at < bytes.len() {
        batch.clear();
        let (used, _) = parser.parse(&bytes[at..], &Limits::NONE, 64, &mut batch);
        if used == 0 {
            return;
        }
        let commands = (0..batch.len()).map(|number| Command::of(batch.args(number, &bytes[at..])));
        commands.flatten().for_each(&mut work);
        at += used;
    }
}

/// Returns whether any of the RESP-encoded commands in `bytes` passes the `test`.
pub fn any_command(bytes: &[u8], test: impl Fn(Command) -> bool) -> bool {
    let mut has_passed = false;
    each_command(bytes, |command| has_passed |= test(command));
    has_passed
}

impl Proxy {
    /// Matches one reply from a backend node to its pending command, and either retries the command
    /// (for example after MOVED) or passes the reply on. An error means that the connection must be
    /// closed.
    #[inline]
    pub(super) fn replied(&mut self, upstream: &mut Upstream, reply: &[u8]) -> Result<(), String> {
        let Some(answered) = upstream.answered(reply)? else { return Ok(()) };
        let waiting = answered.waiting;
        let decides = answered.error.as_deref().unwrap_or(reply);
        if upstream.is_dropped {
            upstream.forget_answered(&waiting);
            // The node may have served a blocking command just before its withdrawal. The element
            // would be lost if the client got the reply of CLIENT UNBLOCK instead.
            if decides[0] != b'-' && !per_key::is_nothing(reply) {
                if waiting.is_write {
                    self.note_write(waiting.origin, upstream.kind.node);
                }
                self.note_served_before_withdrawal(&waiting);
                self.answer(waiting.origin, reply);
            }
            return Ok(());
        }
        if decides[0] == b'-' && self.retry_on_error(upstream, &waiting, decides) {
            upstream.forget_answered(&waiting);
            return Ok(());
        }
        if waiting.is_unblocked_for_move && matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n") {
            let command = upstream.answered_command(&waiting).to_vec();
            upstream.forget_answered(&waiting);
            let waiting = waiting.for_retry(self.server.now().mono_us);
            let reason = "ERR timed out waiting for the keys to move to their new group".to_owned();
            self.keep(0, upstream.kind, command, waiting, RetryTarget::Reroute, reason);
            return Ok(());
        }
        self.note_latency(&waiting, || upstream.answered_command(&waiting));
        upstream.forget_answered(&waiting);
        if waiting.alone != Exclusivity::No {
            self.own_upstream_answered(&waiting, reply[0] == b'-');
        }
        let is_pop =
            waiting.alone == Exclusivity::Blocked || matches!(waiting.origin, Origin::Task { .. });
        if waiting.is_write && !(is_pop && per_key::is_nothing(reply)) {
            self.note_write(waiting.origin, upstream.kind.node);
        }
        match (waiting.extra, reply) {
            (Extra::CountReceivers(correction), [b':', count @ ..]) => {
                let count = number::parse_integer(count.trim_ascii_end()).unwrap_or(0);
                self.answer(waiting.origin, format!(":{}\r\n", correction.apply(count)).as_bytes());
            }
            (Extra::LoadScripts, [b'-', error @ ..])
                if RemoteError::of(error) == RemoteError::NoScript =>
            {
                upstream.scripts.clear();
                self.answer(waiting.origin, reply);
            }
            _ => self.answer(waiting.origin, reply),
        }
        Ok(())
    }

    /// Delivers a backend's reply to its recipient in the proxy: a client, a split multi-key
    /// command or a key migration.
    #[inline]
    pub(super) fn answer(&mut self, origin: Origin, reply: &[u8]) {
        match origin {
            Origin::Client { index, generation, sequence } => {
                let client = self.server.connection_of(index, generation);
                // CLIENT UNBLOCK may already have answered the client.
                let Some(client) =
                    client.filter(|client| client.pending_replies().awaits(sequence))
                else {
                    return;
                };
                let (pending, output) = client.pending_replies_and_output();
                pending.settle(sequence, reply, output);
                let goes_on = end_wait_if_over(client);
                let is_done = client.pending_replies().outstanding() == 0;
                if is_done && !self.held.is_empty() {
                    self.held.remove(&index);
                }
                self.server.list_dirty(index);
                if goes_on {
                    self.server.connections_mut().resume(index);
                }
            }
            Origin::Part { gather, part } => {
                if let Some((whole, origin)) = self.gathers.put(gather, part, reply) {
                    self.answer(origin, &whole);
                }
            }
            Origin::Mover(number) => self.mover_answered(number, reply),
            Origin::Task { call, .. } => self.across.requests.finish(call, reply.to_vec()),
            Origin::Nobody => {}
        }
    }

    pub(super) fn answer_error(&mut self, origin: Origin, text: &str) {
        self.stats.failed += 1;
        self.server.command_stats_mut().error(text.as_bytes());
        self.answer(origin, format!("-{text}\r\n").as_bytes());
    }

    /// Records how long a request has waited for its reply or its failure. `commands` returns its
    /// RESP encoding for the command logs, or nothing to keep it out of them.
    #[inline]
    pub(super) fn note_latency<'c>(
        &mut self,
        waiting: &PendingCommand,
        commands: impl FnOnce() -> &'c [u8],
    ) {
        let is_of_client = matches!(waiting.origin, Origin::Client { .. } | Origin::Part { .. });
        if !is_of_client || waiting.alone == Exclusivity::Blocked {
            return;
        }
        let ns = (self.server.now().mono_us - waiting.began_us).saturating_mul(1000);
        let is_long_wait = self.server.count_wait(WaitCause::Backend, ns);
        if self.server.is_slow(ns) {
            self.note_slow(commands(), waiting.origin, ns, is_long_wait);
        }
    }

    /// Adds the `commands` of a client's request to the proxy's command logs.
    #[cold]
    fn note_slow(&mut self, commands: &[u8], origin: Origin, ns: u64, is_long_wait: bool) {
        let Some(Origin::Client { index, generation, .. }) = self.gathers.whole(origin) else {
            return;
        };
        let Some(client) = self.server.connection_of(index, generation) else { return };
        let id = client.id();
        each_command(commands, |command| {
            if matches!(origin, Origin::Client { .. }) {
                note_slow_command(self, &command, id, ns);
            }
            if is_long_wait {
                self.server.log_wait(WaitCause::Backend, ns, command.spec.name, id);
            }
        });
    }
}
