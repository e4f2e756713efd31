//! The phases of one connection to the primary, and the keepalives and timeouts of each.

const KEEPALIVE_MS: u64 = 1000;

/// What the primary's next bytes are. `H` is the state of the handshake.
pub enum LinkPhase<H> {
    Handshake(H),
    /// The input is an RDB with a length or an EOF mark.
    Snapshot,
    /// The input is an interleaved sync.
    Interleaved,
    /// The input is the log, while a second connection receives the RDB.
    Buffering,
    /// The snapshot received in a full sync is being installed. Further input from the primary
    /// waits.
    Finishing,
    Stream,
}

impl<H> LinkPhase<H> {
    /// Returns whether the input belongs to a full sync that is being received.
    pub fn feeds_sync(&self) -> bool {
        matches!(self, LinkPhase::Snapshot | LinkPhase::Interleaved | LinkPhase::Buffering)
    }
}

/// The state of a connection, for [`LinkTimer::tick`].
#[derive(Clone, Copy, Debug)]
pub struct LinkFacts {
    /// False for the second connection, which receives only the RDB.
    pub is_main: bool,
    /// A second connection exists.
    pub has_channel: bool,
    /// The whole RDB of a running sync has arrived.
    pub is_installing: bool,
    /// The replica has stopped receiving on this connection.
    pub is_paused: bool,
    /// The replica is not applying the commands that it has received.
    pub is_stalled: bool,
}

/// What the replica sends so that its primary does not time out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keepalive {
    Newline,
    /// The received position of an interleaved sync.
    Confirmation,
    Ack,
}

/// When the replica last sent a keepalive on a connection, and last heard from the primary.
#[derive(Debug)]
pub struct LinkTimer {
    sent_ms: u64,
    heard_ms: u64,
}

impl LinkTimer {
    pub fn new(now_ms: u64) -> LinkTimer {
        LinkTimer { sent_ms: now_ms, heard_ms: now_ms }
    }

    #[inline]
    pub fn handle_input(&mut self, now_ms: u64) {
        self.heard_ms = now_ms;
    }

    #[inline]
    pub fn handle_ack_sent(&mut self, now_ms: u64) {
        self.sent_ms = now_ms;
    }

    /// Restarts the timeout if no input is expected, and returns the keepalive that is due.
    pub fn tick<H>(
        &mut self,
        phase: &LinkPhase<H>,
        link: LinkFacts,
        now_ms: u64,
    ) -> Option<Keepalive> {
        // The other connection's timeout covers a main connection that waits for it.
        let is_waiting =
            if link.is_installing { link.is_paused } else { link.is_main && link.has_channel };
        let is_deaf = link.is_paused && matches!(phase, LinkPhase::Stream);
        if is_waiting || is_deaf || matches!(phase, LinkPhase::Finishing) {
            self.heard_ms = now_ms;
        }
        // A primary counts a replica as good if any line has arrived lately, whatever its offset.
        // So a stalled replica sends none.
        if now_ms.saturating_sub(self.sent_ms) < KEEPALIVE_MS || link.is_stalled {
            return None;
        }
        self.sent_ms = now_ms;
        match phase {
            LinkPhase::Handshake(_) => None,
            // The primary closes the second connection once its kernel has the whole RDB. A byte
            // that arrives after that resets the connection, and the RDB's unsent end is lost.
            _ if !link.is_main => None,
            LinkPhase::Snapshot | LinkPhase::Buffering | LinkPhase::Finishing => {
                Some(Keepalive::Newline)
            }
            LinkPhase::Interleaved => Some(Keepalive::Confirmation),
            LinkPhase::Stream => Some(Keepalive::Ack),
        }
    }

    /// Returns whether the primary has been silent for longer than `timeout_ms`.
    pub fn has_expired(&self, timeout_ms: u64, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.heard_ms) > timeout_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONLY: LinkFacts = LinkFacts {
        is_main: true,
        has_channel: false,
        is_installing: false,
        is_paused: false,
        is_stalled: false,
    };

    /// Checks a connection that has been silent for longer than its timeout.
    fn check(phase: LinkPhase<()>, link: LinkFacts, keepalive: Option<Keepalive>, expires: bool) {
        let mut timer = LinkTimer::new(0);
        assert_eq!(timer.tick(&phase, link, 5001), keepalive);
        assert_eq!(timer.has_expired(5000, 5001), expires);
        assert_eq!(timer.tick(&phase, link, 6000), None);
    }

    #[test]
    fn each_phase_of_the_main_connection_has_its_keepalive() {
        check(LinkPhase::Handshake(()), ONLY, None, true);
        check(LinkPhase::Snapshot, ONLY, Some(Keepalive::Newline), true);
        check(LinkPhase::Interleaved, ONLY, Some(Keepalive::Confirmation), true);
        check(LinkPhase::Stream, ONLY, Some(Keepalive::Ack), true);
        check(
            LinkPhase::Snapshot,
            LinkFacts { is_main: false, has_channel: true, ..ONLY },
            None,
            true,
        );
    }

    #[test]
    fn a_connection_that_expects_no_input_does_not_time_out() {
        let newline = Some(Keepalive::Newline);
        let main = LinkFacts { has_channel: true, ..ONLY };
        let installing = LinkFacts { is_installing: true, ..main };
        check(LinkPhase::Finishing, ONLY, newline, false);
        check(LinkPhase::Buffering, main, newline, false);
        check(LinkPhase::Buffering, installing, newline, true);
        check(LinkPhase::Buffering, LinkFacts { is_paused: true, ..installing }, newline, false);
    }

    /// Regression: a replica that does not apply its stream must not satisfy
    /// `min-replicas-to-write`, and must not blame the primary for the silence of a link that it
    /// has stopped reading.
    #[test]
    fn a_stalled_stream_is_not_acknowledged() {
        let stalled = LinkFacts { is_stalled: true, ..ONLY };
        check(LinkPhase::Stream, stalled, None, true);
        check(LinkPhase::Stream, LinkFacts { is_paused: true, ..stalled }, None, false);
    }

    #[test]
    fn traffic_postpones_the_keepalive_and_the_timeout() {
        let mut timer = LinkTimer::new(0);
        timer.handle_input(1000);
        timer.handle_ack_sent(5001);
        assert_eq!(timer.tick(&LinkPhase::<()>::Stream, ONLY, 6000), None);
        assert!(!timer.has_expired(5000, 6000));
    }
}
