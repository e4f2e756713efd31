//! The servers to which one worker has outgoing connections, each with its connection or its
//! backoff.

use std::collections::HashMap;

use ringfort_resp::Value;

use crate::connection::id::ConnectionId;
use crate::connection::kind::ConnectionKind;
use crate::connection::outgoing_peer::{
    Answered, Meter, OutgoingError, Peer, Receiver, Target, WAITING_MAX,
};
use crate::connection::peer_handler::Peers;
use crate::connection::state::Connection;
use crate::connection::table::Connections;
use crate::support::calls::Calls;

/// Exponential backoff between failed attempts.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first_ms: u64,
    max_ms: u64,
    next_ms: u64,
}

impl Backoff {
    pub fn new(first_ms: u64, max_ms: u64) -> Self {
        Backoff { first_ms, max_ms, next_ms: first_ms }
    }

    /// Returns the milliseconds to wait before the next attempt.
    pub fn pause_ms(&self) -> u64 {
        self.next_ms
    }

    /// Records a failed attempt, which doubles the next delay up to the limit.
    pub fn failed(&mut self) {
        self.next_ms = (self.next_ms * 2).min(self.max_ms);
    }

    pub fn succeeded(&mut self) {
        self.next_ms = self.first_ms;
    }
}

impl Default for Backoff {
    fn default() -> Self {
        Backoff::new(100, 5_000)
    }
}

/// One worker's outgoing connections to other servers, one per address and set of session options.
#[derive(Default)]
pub(crate) struct Targets {
    links: HashMap<Target, TargetLink>,
    /// The calls that wait for replies.
    calls: Calls<Answered>,
    /// The meters of those calls that have one.
    meters: HashMap<u64, Meter>,
}

/// Passes the replies from one server to their calls.
struct Replies<'a> {
    calls: &'a mut Calls<Answered>,
    meters: &'a mut HashMap<u64, Meter>,
    link: Option<&'a mut TargetLink>,
}

impl Receiver for Replies<'_> {
    fn accepts(&mut self, call: u64, bytes: usize) -> bool {
        if let Some(meter) = self.meters.get_mut(&call)
            && !meter(bytes)
        {
            self.meters.remove(&call);
            self.calls.finish(call, Err(OutgoingError::TooLarge));
            return false;
        }
        true
    }

    fn answer(&mut self, call: u64, reply: Value) {
        self.meters.remove(&call);
        self.calls.finish(call, Ok(reply));
        if let Some(link) = &mut self.link {
            link.backoff.succeeded();
        }
    }
}

#[derive(Debug, Default)]
struct TargetLink {
    state: TargetState,
    backoff: Backoff,
    /// Encoded commands that wait for the outgoing connection to be established, each with the ID
    /// of its caller's one-shot wait.
    unsent: Vec<(Vec<u8>, u64)>,
}

#[derive(Clone, Debug, Default)]
enum TargetState {
    #[default]
    Closed,
    Connecting,
    Open {
        index: ConnectionId,
        generation: u32,
    },
    /// Connecting to the other server has failed, and no new attempt is made before `until_ms` on
    /// the monotonic clock.
    BackingOff {
        until_ms: u64,
        reason: String,
    },
}

fn now_ms() -> u64 {
    ringfort_net::clock::monotonic_us() / 1000
}

impl TargetLink {
    /// Returns the open connection's index, state and output.
    fn peer<'c, R: Peers>(
        &self,
        connections: &'c mut Connections<R>,
    ) -> Option<(ConnectionId, &'c mut Peer, &'c mut Vec<u8>)> {
        let TargetState::Open { index, generation } = self.state else { return None };
        match connections.get_if_current(index, generation)?.kind_and_output() {
            (ConnectionKind::Peer(peer), output) => Some((index, peer, output)),
            _ => None,
        }
    }
}

impl Targets {
    #[inline]
    pub(crate) fn calls_mut(&mut self) -> &mut Calls<Answered> {
        &mut self.calls
    }

    pub(crate) fn set_meter(&mut self, call: u64, meter: Meter) {
        self.meters.insert(call, meter);
    }

    /// Drops the meters of the calls that have ended without a reply.
    pub(crate) fn drop_unused_meters(&mut self) {
        self.meters.retain(|call, _| self.calls.is_pending(*call));
    }

    /// Sends or queues the encoded command `bytes` for `target`. Its reply completes `call`.
    /// Returns true if the caller must start connecting.
    pub(crate) fn send<R: Peers>(
        &mut self,
        connections: &mut Connections<R>,
        target: &Target,
        bytes: Vec<u8>,
        call: u64,
    ) -> Result<bool, OutgoingError> {
        let link = self.links.entry(target.clone()).or_default();
        if let TargetState::BackingOff { until_ms, reason } = &link.state
            && now_ms() < *until_ms
        {
            return Err(OutgoingError::Unreachable(reason.clone()));
        }
        if let Some((index, peer, output)) = link.peer(connections) {
            peer.send(bytes, call, output, now_ms())?;
            connections.list_dirty(index);
            return Ok(false);
        }
        if link.unsent.len() >= WAITING_MAX {
            return Err(OutgoingError::Busy);
        }
        link.unsent.push((bytes, call));
        let before = std::mem::replace(&mut link.state, TargetState::Connecting);
        Ok(!matches!(before, TargetState::Connecting))
    }

    /// Returns the state and the first output of a new connection to `target`.
    pub(crate) fn new_peer(&mut self, target: &Target) -> (Peer, Vec<u8>) {
        let queued = std::mem::take(&mut self.links.entry(target.clone()).or_default().unsent);
        Peer::new(target.clone(), queued, now_ms())
    }

    pub(crate) fn opened(&mut self, target: Target, index: ConnectionId, generation: u32) {
        self.links.entry(target).or_default().state = TargetState::Open { index, generation };
    }

    /// Marks another server as unreachable and starts its backoff. Callers that wait for the
    /// connection get this error, and so do all others until the next attempt.
    pub(crate) fn failed(&mut self, target: &Target, reason: &str) {
        /// How long after its backoff an unreachable server that nothing has asked for is forgotten.
        const FORGOTTEN_MS: u64 = 60_000;
        self.links.retain(|_, link| {
            !matches!(link.state, TargetState::BackingOff { until_ms, .. } if until_ms + FORGOTTEN_MS < now_ms())
        });
        let Some(link) = self.links.get_mut(target) else { return };
        let until_ms = now_ms() + if target.skips_backoff { 0 } else { link.backoff.pause_ms() };
        link.backoff.failed();
        link.state = TargetState::BackingOff { until_ms, reason: reason.to_owned() };
        for (_, call) in std::mem::take(&mut link.unsent) {
            self.calls.finish(call, Err(OutgoingError::Unreachable(reason.to_owned())));
        }
    }

    /// Handles the timeout of `call`. Returns its error, and the connection to close if the server
    /// is silent. Closing fails all other requests on it too.
    pub(crate) fn time_out<R: Peers>(
        &mut self,
        connections: &mut Connections<R>,
        target: &Target,
        call: u64,
    ) -> (OutgoingError, Option<ConnectionId>) {
        let Some(link) = self.links.get_mut(target) else {
            return (OutgoingError::TimedOut, None);
        };
        if let Some(at) = link.unsent.iter().position(|(_, unsent)| *unsent == call) {
            link.unsent.remove(at);
            return (OutgoingError::Unreachable("connection timed out".to_owned()), None);
        }
        let silent = link
            .peer(connections)
            .and_then(|(index, peer, _)| peer.time_out(call).then_some(index));
        (OutgoingError::TimedOut, silent)
    }

    /// Passes the replies received on an outgoing connection to the waiting tasks. Returns false if
    /// the connection must be closed, for example after an invalid reply.
    pub(crate) fn received<R: Peers>(
        &mut self,
        connection: &mut Connection<R>,
        data: &[u8],
        now_ms: u64,
    ) -> bool {
        let (ConnectionKind::Peer(peer), output) = connection.kind_and_output() else {
            return true;
        };
        let link = self.links.get_mut(peer.target());
        let mut replies = Replies { calls: &mut self.calls, meters: &mut self.meters, link };
        peer.receive(data, output, now_ms, &mut replies);
        !peer.has_failed()
    }

    /// Returns the open connection to `target`, if there is one.
    pub(crate) fn connection_to<R: Peers>(
        &self,
        connections: &mut Connections<R>,
        target: &Target,
    ) -> Option<ConnectionId> {
        let (index, ..) = self.links.get(target)?.peer(connections)?;
        Some(index)
    }

    /// Ends the backoff of a server whose connection has been closed.
    pub(crate) fn forget(&mut self, target: &Target) {
        self.links.remove(target);
    }

    /// Returns the connections that have been idle since `since_ms`.
    pub(crate) fn unused<R: Peers>(
        &self,
        connections: &mut Connections<R>,
        since_ms: u64,
    ) -> Vec<ConnectionId> {
        let unused = |link: &TargetLink| {
            let (index, peer, _) = link.peer(connections)?;
            peer.is_unused_since(since_ms).then_some(index)
        };
        self.links.values().filter_map(unused).collect()
    }

    /// Fails the requests of a connection that has closed, and starts the backoff for its server.
    pub(crate) fn closed(&mut self, peer: &mut Peer) {
        match peer.close(|call, error| self.calls.finish(call, Err(error))) {
            Some(fault) => self.failed(peer.target(), &fault.to_string()),
            // Servers close idle connections routinely, so do not back off.
            None => drop(self.links.remove(peer.target())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_a_limit_and_resets_on_success() {
        let mut backoff = Backoff::new(100, 350);
        let mut pauses = Vec::new();
        for _ in 0..4 {
            pauses.push(backoff.pause_ms());
            backoff.failed();
        }
        assert_eq!(pauses, [100, 200, 350, 350]);
        backoff.succeeded();
        assert_eq!(backoff.pause_ms(), 100);
    }
}
