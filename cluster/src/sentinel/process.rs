//! A monitored data node, primary or replica, and the commands that a sentinel sends it.

use ringfort_core::resp::Value;

use super::address::{self, Address};
use super::hello::{self, Hello};
use super::info::{Info, Role};
use super::link::{Link, Renames, Request};
use super::own::{Out, Own, Owner};

#[derive(Debug)]
pub(super) struct Process {
    pub number: u64,
    pub address: Address,
    pub link: Link,
    pub run_id: Option<String>,
    /// Since when this sentinel takes it for down.
    pub down_ms: Option<u64>,
    /// What INFO said last, as it was and as it was understood.
    pub info_text: Option<String>,
    pub info: Info,
    pub informed_ms: Option<u64>,
    pub info_asked_ms: Option<u64>,
    /// What it says that it is, and since when. Before it says anything, what we take it for.
    pub role: Role,
    pub role_ms: u64,
    /// Since when it has followed whom it follows.
    pub follows_ms: u64,
    /// Since when it has been in the middle of FAILOVER, or not.
    pub fails_over_ms: u64,
    pub published_ms: Option<u64>,
    /// It hung in a script, and was told to end it.
    pub was_told_to_kill: bool,
}

impl Process {
    /// `primary`: the name of the one that it belongs to, or is.
    pub fn new(out: &mut Out, primary: &str, address: Address, role: Role) -> Process {
        let (number, now_ms) = (out.number(), out.now_ms);
        let owner = Owner::Data { primary: primary.to_owned(), number };
        out.wake_at(now_ms);
        Process {
            number,
            address,
            link: Link::new(owner, now_ms),
            run_id: None,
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

    /// Keeps up the connections to it.
    pub fn connect(&mut self, own: &mut Own) {
        if !self.link.is_connected() {
            own.look_up(&self.address.host, address::LOST_AGE_MS);
        }
        let ip = own.names.ip(&self.address.host);
        self.link.connect(&mut own.out, ip, self.address.port);
    }

    /// Asks for INFO if the last answer is older than `period_ms`.
    pub fn ask_info_if_due(&mut self, out: &mut Out, renames: &Renames, period_ms: u64) {
        let is_old = |ms: Option<u64>| ms.is_none_or(|ms| out.now_ms >= ms + period_ms);
        if is_old(self.informed_ms) && is_old(self.info_asked_ms) {
            self.ask_info(out, renames);
        }
    }

    pub fn ask_info(&mut self, out: &mut Out, renames: &Renames) {
        if self.link.ask(out, renames, &["INFO"], Request::Info) {
            self.info_asked_ms = Some(out.now_ms);
        }
    }

    /// It has answered a ping. Returns whether it was taken for down, and answers as one that works.
    pub fn handle_pong(
        &mut self,
        out: &mut Out,
        renames: &Renames,
        sent_ms: u64,
        reply: &Value,
    ) -> bool {
        if self.link.handle_pong(out.now_ms, sent_ms, reply) {
            return self.down_ms.is_some();
        }
        if reply.bytes().is_some_and(|text| text.starts_with(b"BUSY"))
            && self.down_ms.is_some()
            && !self.was_told_to_kill
        {
            self.was_told_to_kill = true;
            self.link.ask(out, renames, &["SCRIPT", "KILL"], Request::Order);
        }
        false
    }

    /// Publishes what this sentinel knows, for the others that listen there.
    pub fn publish(&mut self, out: &mut Out, renames: &Renames, hello: &Hello) {
        let request = Request::Publish(hello.primary.clone());
        let command = ["PUBLISH", hello::CHANNEL, &hello.to_string()];
        if self.link.ask(out, renames, &command, request) {
            self.published_ms = Some(out.now_ms);
        }
    }

    /// Makes it follow `primary`, or makes it a primary. Its clients are disconnected, so that they look for the new primary.
    /// `false`: there is no connection.
    pub fn replicate(
        &mut self,
        out: &mut Out,
        renames: &Renames,
        primary: Option<(&str, u16)>,
    ) -> bool {
        let port = primary.map(|(_, port)| port.to_string());
        let (host, port) = match (primary, &port) {
            (Some((host, _)), Some(port)) => (host, port.as_str()),
            _ => ("NO", "ONE"),
        };
        let mut commands = vec![vec!["SLAVEOF", host, port]];
        if self.info.fails_over == Some(true) {
            // It would refuse to follow anybody.
            commands.insert(0, vec!["FAILOVER", "ABORT"]);
        }
        commands.extend([
            vec!["CONFIG", "REWRITE"],
            vec!["CLIENT", "KILL", "TYPE", "normal"],
            vec!["CLIENT", "KILL", "TYPE", "pubsub"],
        ]);
        self.transaction(out, renames, &commands)
    }

    /// Starts a coordinated failover: makes the primary hand over to this replica, which it knows by this host. FAILOVER
    /// itself pauses writes until it is over. CLIENT PAUSE is for the moment after that, in which clients would be told that
    /// they write to a replica: they wait until this sentinel has seen the new primary, and closes their connections.
    pub fn hand_over(
        &mut self,
        out: &mut Out,
        renames: &Renames,
        to: (&str, u16),
        timeout_ms: u64,
    ) -> bool {
        /// The pause must end by itself, in case this sentinel dies in the middle.
        const PAUSE_MS_MAX: u64 = 3000;
        let (port, timeout) = (to.1.to_string(), timeout_ms.to_string());
        let pause = timeout_ms.min(PAUSE_MS_MAX).to_string();
        let commands = [
            vec!["CLIENT", "PAUSE", &pause, "WRITE"],
            vec!["FAILOVER", "TO", to.0, &port, "TIMEOUT", &timeout],
        ];
        self.transaction_for(out, renames, &commands, Request::HandOver)
    }

    /// Rolls a handover back, however far it is: the primary stays the primary, and clients may write.
    pub fn take_back_hand_over(&mut self, out: &mut Out, renames: &Renames) {
        let commands = [vec!["FAILOVER", "ABORT"], vec!["CLIENT", "UNPAUSE"]];
        self.transaction_for(out, renames, &commands, Request::Release);
    }

    /// Releases clients that wait for the end of a failover. Their connections are closed, so that they look for the new
    /// primary.
    pub fn release_clients(&mut self, out: &mut Out, renames: &Renames) {
        let commands = [
            vec!["CONFIG", "REWRITE"],
            vec!["CLIENT", "KILL", "TYPE", "normal"],
            vec!["CLIENT", "KILL", "TYPE", "pubsub"],
            vec!["CLIENT", "UNPAUSE"],
        ];
        self.transaction_for(out, renames, &commands, Request::Release);
    }

    fn transaction(&mut self, out: &mut Out, renames: &Renames, commands: &[Vec<&str>]) -> bool {
        self.transaction_for(out, renames, commands, Request::Order)
    }

    /// What comes of it shows in INFO, which is asked for right behind it. `end`: what EXEC is for.
    fn transaction_for(
        &mut self,
        out: &mut Out,
        renames: &Renames,
        commands: &[Vec<&str>],
        end: Request,
    ) -> bool {
        if !self.link.takes_commands() {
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
