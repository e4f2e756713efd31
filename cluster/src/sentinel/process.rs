//! A monitored data node, primary or replica, and the commands that a sentinel sends it.

use ringfort_resp::{RemoteError, Value};

use super::address::{self, Address};
use super::hello::Hello;
use super::info::{Info, Role};
use super::lineage::Standing;
use super::link::{Link, Renames, Request};
use super::own::{ConnectionPeer, LocalSentinel, SentinelOutput};

/// What this sentinel knows about one data node.
#[derive(Debug)]
pub(super) struct Process {
    /// The sentinel's internal ID for the node, which stays valid when the list of replicas
    /// changes.
    pub number: u64,
    pub address: Address,
    pub link: Link,
    pub run_id: Option<String>,
    pub standing: Standing,
    /// The run ID of the process that was last judged, if that was a member of the group.
    pub member_run_id: Option<String>,
    /// Since when the node has been subjectively down (SDOWN).
    pub down_ms: Option<u64>,
    /// The text of the latest INFO reply. `info` is its parsed form.
    pub info_text: Option<String>,
    pub info: Info,
    /// When the latest INFO reply arrived.
    pub informed_ms: Option<u64>,
    pub info_asked_ms: Option<u64>,
    /// The role that the node reports, or the expected role before its first INFO. `role_ms` is
    /// when it last changed.
    pub role: Role,
    pub role_ms: u64,
    /// When the monitored replica was last seen to switch to another primary.
    pub follows_ms: u64,
    /// When the node last started or finished running FAILOVER.
    pub fails_over_ms: u64,
    pub published_ms: Option<u64>,
    /// Whether SCRIPT KILL has been sent because the node is stuck in a script.
    pub was_told_to_kill: bool,
}

impl Process {
    /// Creates the sentinel's monitoring state for the data node at `address`, with the expected
    /// `role`. `primary` is the name of the monitored primary that it is or replicates.
    pub fn new(out: &mut SentinelOutput, primary: &[u8], address: Address, role: Role) -> Process {
        let number = out.number();
        let now_ms = out.now_ms;
        let owner = ConnectionPeer::Data { primary: primary.to_owned(), number };
        out.wake_at(now_ms);
        Process {
            number,
            address,
            link: Link::new(owner, now_ms),
            run_id: None,
            standing: Standing::Unknown,
            member_run_id: None,
            down_ms: None,
            info_text: None,
            info: Info::default(),
            informed_ms: None,
            info_asked_ms: None,
            role,
            role_ms: now_ms,
            follows_ms: now_ms,
            fails_over_ms: now_ms,
            published_ms: None,
            was_told_to_kill: false,
        }
    }

    /// Reopens any closed connections to the node, resolving its host name again if necessary.
    pub fn connect(&mut self, own: &mut LocalSentinel) {
        own.look_up(&self.address.host, address::name_age_ms(self.link.is_connected()));
        let ip = own.names.ip(&self.address.host);
        self.link.connect(&mut own.out, ip, self.address.port);
    }

    /// Requests INFO if both the last request and the last reply are older than `period_ms`.
    pub fn ask_info_if_due(&mut self, out: &mut SentinelOutput, renames: &Renames, period_ms: u64) {
        let is_old = |ms: Option<u64>| ms.is_none_or(|ms| out.now_ms >= ms + period_ms);
        if is_old(self.informed_ms) && is_old(self.info_asked_ms) {
            self.ask_info(out, renames);
        }
    }

    pub fn ask_info(&mut self, out: &mut SentinelOutput, renames: &Renames) {
        if self.link.ask(out, renames, &["INFO"], Request::Info) {
            self.info_asked_ms = Some(out.now_ms);
        }
    }

    /// Handles a monitored node's ping reply. Returns `true` if the reply is valid although the
    /// node is marked as down. If a down node replies BUSY, sends SCRIPT KILL once.
    pub fn handle_pong(
        &mut self,
        out: &mut SentinelOutput,
        renames: &Renames,
        sent_ms: u64,
        reply: &Value,
    ) -> bool {
        if self.link.handle_pong(out.now_ms, sent_ms, reply) {
            return self.down_ms.is_some();
        }
        if reply.bytes().map(RemoteError::of) == Some(RemoteError::Busy)
            && self.down_ms.is_some()
            && !self.was_told_to_kill
        {
            self.was_told_to_kill = true;
            self.link.ask(out, renames, &["SCRIPT", "KILL"], Request::Order);
        }
        false
    }

    /// Publishes a hello message on the node, for the other sentinels that subscribe there.
    pub fn publish(&mut self, out: &mut SentinelOutput, renames: &Renames, hello: &Hello) {
        let request = Request::Publish(hello.primary.clone());
        if self.link.ask(out, renames, &hello.publish_command(), request) {
            self.published_ms = Some(out.now_ms);
        }
    }

    /// Makes the node a replica of `primary`, or a primary if that is `None`. Disconnects its
    /// clients, so that they look up the new primary. Returns `false` if there is no connection, or
    /// the node may be a stranger.
    pub fn replicate(
        &mut self,
        out: &mut SentinelOutput,
        renames: &Renames,
        primary: Option<(&str, u16)>,
    ) -> bool {
        if !self.standing.is_trusted() {
            return false;
        }
        let (host, port) =
            primary.map_or(("NO", "ONE".into()), |(host, port)| (host, port.to_string()));
        let mut commands = vec![vec!["SLAVEOF", host, &port]];
        if self.info.fails_over == Some(true) {
            // SLAVEOF is refused while FAILOVER is running.
            commands.insert(0, vec!["FAILOVER", "ABORT"]);
        }
        commands.extend([
            vec!["CONFIG", "REWRITE"],
            vec!["CLIENT", "KILL", "TYPE", "normal"],
            vec!["CLIENT", "KILL", "TYPE", "pubsub"],
        ]);
        self.transaction(out, renames, &commands, Request::Order)
    }

    /// Starts a coordinated failover: tells this primary to hand over to the replica at `to`.
    /// Returns `false` if there is no connection.
    ///
    /// FAILOVER itself pauses writes until it is over. CLIENT PAUSE covers the moment after that,
    /// when clients would get READONLY errors. They wait until this sentinel has seen the new
    /// primary and closes their connections.
    pub fn hand_over(
        &mut self,
        out: &mut SentinelOutput,
        renames: &Renames,
        to: (&str, u16),
        timeout_ms: u64,
    ) -> bool {
        /// The longest CLIENT PAUSE in a coordinated failover. The pause must expire by itself, in
        /// case this sentinel dies during the failover.
        const PAUSE_MS_MAX: u64 = 3000;
        let (host, port) = to;
        let port = port.to_string();
        let timeout = timeout_ms.to_string();
        let pause = timeout_ms.min(PAUSE_MS_MAX).to_string();
        let commands = [
            vec!["CLIENT", "PAUSE", &pause, "WRITE"],
            vec!["FAILOVER", "TO", host, &port, "TIMEOUT", &timeout],
        ];
        self.transaction(out, renames, &commands, Request::HandOver)
    }

    /// Rolls back a coordinated failover at any stage by sending this node FAILOVER ABORT and
    /// CLIENT UNPAUSE, so that it stays the primary.
    pub fn abort_hand_over(&mut self, out: &mut SentinelOutput, renames: &Renames) {
        let commands = [vec!["FAILOVER", "ABORT"], vec!["CLIENT", "UNPAUSE"]];
        self.transaction(out, renames, &commands, Request::Release);
    }

    /// Tells this data node to rewrite its configuration, close its clients' connections so that
    /// they look up the new primary, and end the pause of a coordinated failover.
    pub fn release_clients(&mut self, out: &mut SentinelOutput, renames: &Renames) {
        let commands = [
            vec!["CONFIG", "REWRITE"],
            vec!["CLIENT", "KILL", "TYPE", "normal"],
            vec!["CLIENT", "KILL", "TYPE", "pubsub"],
            vec!["CLIENT", "UNPAUSE"],
        ];
        self.transaction(out, renames, &commands, Request::Release);
    }

    /// Sends `commands` to this data node in MULTI/EXEC, followed by INFO, which shows the result.
    /// `end` tells the sentinel how to handle EXEC's reply. Returns `false` if the connection
    /// cannot take them.
    fn transaction(
        &mut self,
        out: &mut SentinelOutput,
        renames: &Renames,
        commands: &[Vec<&str>],
        end: Request,
    ) -> bool {
        // Without its EXEC, the node would queue every later PING and look failed for good.
        if !self.link.takes_commands(commands.len() + 2) {
            return false;
        }
        let commands = commands.iter().map(Vec::as_slice);
        std::iter::once(&["MULTI"][..]).chain(commands).for_each(|command| {
            self.link.ask(out, renames, command, Request::Order);
        });
        self.link.ask(out, renames, &["EXEC"], end);
        self.ask_info(out, renames);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sentinel::Action;
    use crate::sentinel::link::Login;

    /// Regression: a node that answers nothing is sent each transaction completely or not at all.
    #[test]
    fn the_limit_on_pending_commands_does_not_cut_a_transaction() {
        let mut out = SentinelOutput::default();
        let renames = Renames::new();
        let address = Address { host: "::1".into(), port: 1 };
        let mut process = Process::new(&mut out, b"m", address, Role::Primary);
        process.link.connect(&mut out, Some("::1"), 1);
        let Some(Action::Connect { connection, .. }) = out.actions.pop_front() else { panic!() };
        let login = Login::new("id", b"", b"", Renames::new());
        process.link.connected(&mut out, connection, "::1".into(), &login);
        (0..100).for_each(|_| process.abort_hand_over(&mut out, &renames));
        let count = |name: &[u8]| {
            let has_name = |action: &&Action| match action {
                Action::Send { command, .. } => command[0] == name,
                _ => false,
            };
            out.actions.iter().filter(has_name).count()
        };
        assert!((1..100).contains(&count(b"MULTI")));
        assert_eq!(count(b"MULTI"), count(b"EXEC"));
    }
}
