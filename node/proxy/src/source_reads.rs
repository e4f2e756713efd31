//! Serves reads from the source of a move whose target is full, unreachable or read-only.
//!
//! While a slot moves, a key is written only after it has left the source, and no key appears at
//! the source. So the proxy sends the read to the source, followed by EXISTS: if all keys still
//! exist, the reply is current. MULTI is not used, because a full node refuses to queue commands.

use std::cell::Cell;

use ringfort_resp::text::number;
use ringfort_routing::gather::take_apart;
use ringfort_routing::groups::Group;
use ringfort_server::outgoing::encoded;

use super::Proxy;
use super::answer::{any_command, each_command};
use super::groups::Mover;
use super::retry::{PendingRetry, RetryTarget, RouteDecision, keys_in};
use super::upstream::{Origin, PendingCommand, UpstreamKind};

pub struct SourceRead {
    pub again: PendingRetry,
    from: Group,
    to: Group,
    awaited: Awaited,
}

/// The reply that a [`SourceRead`], a read served by the source of a moving slot, expects next. The
/// later steps hold the source's reply to the read.
enum Awaited {
    Read,
    ExistsAtSource(Vec<u8>),
    ExistsAtTarget(Vec<u8>),
}

impl PendingRetry {
    /// Whether the command can be served by the source of a move: it must be a read of keys in
    /// database 0, the only database that moves. Its linked keys could be at either group.
    pub fn may_read_at_source(&self) -> bool {
        self.waiting.is_read
            && self.kind.database == 0
            && !keys_in(&self.command).is_empty()
            && !any_command(&self.command, |command| command.follows_links())
    }

    fn exists_command(&self) -> Vec<u8> {
        let keys = keys_in(&self.command);
        encoded(std::iter::once(&b"EXISTS"[..]).chain(keys.iter().map(Vec::as_slice)))
    }
}

impl Proxy {
    pub(super) fn read_at_source(&mut self, again: PendingRetry, from: Group, to: Group) {
        let Some(node) = self.primary_of(from) else { return self.retry_later(again) };
        let kind = UpstreamKind { node, ..again.kind };
        let commands = [again.command.clone(), again.exists_command()];
        let read = SourceRead { again, from, to, awaited: Awaited::Read };
        let number = self.add_mover(Mover::SourceRead(read));
        commands.iter().for_each(|command| self.submit_for_mover(number, kind, command));
    }

    pub(super) fn source_read_answered(&mut self, number: u64, read: SourceRead, reply: &[u8]) {
        let SourceRead { again, from, to, awaited } = read;
        let count = reply.strip_prefix(b":");
        let count = count.and_then(|count| number::parse_integer(count.trim_ascii_end()));
        match (awaited, count) {
            (Awaited::Read, _) => {
                let awaited = Awaited::ExistsAtSource(reply.to_vec());
                self.keep_mover(number, Mover::SourceRead(SourceRead { again, from, to, awaited }));
            }
            (Awaited::ExistsAtSource(_), Some(0)) if self.is_moving(&again, from, to) => {
                let to = RetryTarget::Moved(from, to);
                self.again.push(PendingRetry { due_us: 0, to, ..again });
            }
            (Awaited::ExistsAtSource(_), Some(0)) => self.retry_later(again),
            (Awaited::ExistsAtSource(result), Some(count)) => {
                if count == keys_in(&again.command).len() as i64 {
                    self.answer(again.waiting.origin, &result);
                } else if !self.retry_each_key(&again, RetryTarget::Source) {
                    self.check_target(again, from, to, result);
                }
            }
            (Awaited::ExistsAtTarget(result), Some(0)) => {
                self.answer(again.waiting.origin, &result)
            }
            _ => self.retry_later(again),
        }
    }

    /// Whether the command's slot is still moving between these groups, and the proxy has leases at
    /// both.
    fn is_moving(&self, again: &PendingRetry, from: Group, to: Group) -> bool {
        self.turn_of(&again.command, None) == RouteDecision::Move(from, to)
    }

    /// Splits a command such as MGET into one retry per key. Returns `false` if it cannot be split.
    pub(super) fn retry_each_key(&mut self, again: &PendingRetry, to: RetryTarget) -> bool {
        let mut split = None;
        let position = Cell::new(0);
        each_command(&again.command, |command| {
            split = take_apart(&command, |_| position.replace(position.get() + 1));
        });
        let Some((parts, gather)) = split else { return false };
        let gather = self.gathers.add(gather, again.waiting.origin);
        for (part, piece) in (0..).zip(parts) {
            let waiting = PendingCommand { origin: Origin::Part { gather, part }, ..again.waiting };
            let reason = again.reason.clone();
            self.keep(0, again.kind, piece.command, waiting, to, reason);
        }
        true
    }

    /// During a slot move, asks the target group whether it has any of a read's keys, after the
    /// source lacked some. If it has none, the source's reply, `result`, is still valid.
    fn check_target(&mut self, again: PendingRetry, from: Group, to: Group, result: Vec<u8>) {
        let Some(node) = self.primary_of(to) else { return self.retry_later(again) };
        if !self.is_moving(&again, from, to) {
            return self.retry_later(again);
        }
        let kind = UpstreamKind { node, ..again.kind };
        let command = again.exists_command();
        let read = SourceRead { again, from, to, awaited: Awaited::ExistsAtTarget(result) };
        let number = self.add_mover(Mover::SourceRead(read));
        self.submit_for_mover(number, kind, &command);
    }
}
