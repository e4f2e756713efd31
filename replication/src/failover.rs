//! FAILOVER: a primary hands its role to one of its replicas without losing a write.
//!
//! 1. The primary pauses writes on all workers, so that the replication offset stops advancing.
//! 2. It waits until a replica (the requested one, or any) has acknowledged that offset.
//! 3. It becomes a replica of that node, and asks it to take over with `PSYNC … FAILOVER`.
//!
//! Until the target accepts, the primary can revert, either on FAILOVER ABORT or because the target
//! refused.
//!
//! [`Failover`] is the primary's state machine, and [`may_take_over`] is the replica's only
//! decision. The inputs are commands, acknowledgements, the clock and the handshake's outcome.
//! [`Failover::poll_action`] returns the actions.
//!
//! The node owns the state machine, and uses it from one thread at a time. The node also does the
//! pausing, connecting and promoting, in the order of the actions.
//!
//! Source: replies of Redis 7.0.15; Valkey and Redis `src/replication.c` for the order of checks
//! and the effect of a timeout.

use std::collections::VecDeque;

use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::log_text;
use ringfort_resp::text::number;

use crate::identity::{PsyncRequest, Replid};

/// The reply to REPLICAOF during a failover, because it would replace the link that the failover
/// uses.
pub const REPLICAOF_REFUSED: Error = Error::new("ERR REPLICAOF not allowed while failing over.");
/// The reply to PSYNC and SYNC from other nodes during a failover. They retry later.
pub const PSYNC_REFUSED: Error = Error::new("NOMASTERLINK Can't SYNC while failing over");

const NONE_IN_PROGRESS: Error = Error::new("ERR No failover in progress.");
const ALREADY_IN_PROGRESS: Error = Error::new("ERR FAILOVER already in progress.");
const NOT_A_PRIMARY: Error = Error::new("ERR FAILOVER is not valid when server is a replica.");
const NO_REPLICAS: Error = Error::new("ERR FAILOVER requires connected replicas.");
const FORCE_NEEDS_MORE: Error =
    Error::new("ERR FAILOVER with force option requires both a timeout and target HOST and IP.");
const NOT_A_REPLICA: Error = Error::new("ERR FAILOVER target HOST and PORT is not a replica.");
const NOT_ONLINE: Error = Error::new("ERR FAILOVER target replica is not online.");
const TIMEOUT_TOO_SMALL: Error = Error::new("ERR FAILOVER timeout must be greater than 0");

/// A parsed FAILOVER command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Abort,
    Start(FailoverRequest),
}

/// The options of a FAILOVER command that starts a failover.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailoverRequest {
    pub target: Option<Target>,
    /// After the timeout, fail over to the target even if it has not caught up.
    pub force: bool,
    pub timeout_ms: Option<u64>,
}

/// The address of the target replica, as INFO and ROLE show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub host: String,
    /// The target replica's port as given in FAILOVER. An out-of-range number matches no replica.
    pub port: i64,
}

impl Command {
    /// Parses a FAILOVER command. `args` includes the command name. Each option may appear once, in
    /// any order.
    pub fn parse(args: &Args<'_>) -> Result<Command, Error> {
        if args.len() == 2 && args.is(1, "abort") {
            return Ok(Command::Abort);
        }
        let mut request = FailoverRequest::default();
        let mut at = 1;
        while at < args.len() {
            let follow = args.len() - at - 1;
            if args.is(at, "timeout") && follow >= 1 && request.timeout_ms.is_none() {
                let timeout_ms = u64::try_from(number::integer(args.at(at + 1))?).unwrap_or(0);
                if timeout_ms == 0 {
                    return Err(TIMEOUT_TOO_SMALL);
                }
                request.timeout_ms = Some(timeout_ms);
                at += 2;
            } else if args.is(at, "to") && follow >= 2 && request.target.is_none() {
                let host = String::from_utf8_lossy(args.at(at + 1)).into_owned();
                let port = number::integer(args.at(at + 2))?;
                request.target = Some(Target { host, port });
                at += 3;
            } else if args.is(at, "force") && !request.force {
                request.force = true;
                at += 1;
            } else {
                return Err(Error::SYNTAX);
            }
        }
        Ok(Command::Start(request))
    }
}

/// A connected replica, as the FAILOVER command sees it when choosing a target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    /// The replica's announced address, or else its connection's source address.
    pub host: String,
    pub port: u16,
    /// The replica has completed its sync and is receiving the replication stream.
    pub online: bool,
    /// The replication offset that the replica has acknowledged.
    pub acked: u64,
}

impl Replica {
    fn is(&self, target: &Target) -> bool {
        i64::from(self.port) == target.port && self.host.eq_ignore_ascii_case(&target.host)
    }
}

/// The stage of a failover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FailoverStage {
    #[default]
    NoFailover,
    /// A FAILOVER is under way: writes are paused or being paused, and no replica is known to have
    /// caught up.
    WaitingForSync,
    /// During FAILOVER, this node has become the target's replica, and waits for the target to take
    /// over.
    InProgress,
}

impl FailoverStage {
    /// Returns the value of `master_failover_state` in INFO.
    pub fn name(self) -> &'static str {
        match self {
            FailoverStage::NoFailover => "no-failover",
            FailoverStage::WaitingForSync => "waiting-for-sync",
            FailoverStage::InProgress => "failover-in-progress",
        }
    }
}

/// An action that the FAILOVER state machine asks the node to perform. Actions must be performed in
/// order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FailoverAction {
    /// Stop all workers from adding to the replication stream, whether by writes, expiry or
    /// eviction. The end of another pause must not lift this one. Call
    /// [`Failover::handle_writes_paused`] once the running writes have ended. The timeout applies
    /// meanwhile.
    PauseWrites,
    ResumeWrites,
    /// Become a replica of this address, keeping the data and replication history, and send
    /// FAILOVER in the handshake.
    BecomeReplica {
        host: String,
        port: u16,
    },
    /// Become a primary again, as with REPLICAOF NO ONE, because the target did not take over.
    BecomePrimary,
    /// Write this line to the server log.
    Log(String),
}

/// The primary's state machine for the FAILOVER command.
#[derive(Debug, Default)]
pub struct Failover {
    stage: FailoverStage,
    request: FailoverRequest,
    deadline_ms: Option<u64>,
    /// Whether all workers have paused writes for a FAILOVER, so that a replica that acknowledges
    /// the current offset has caught up.
    paused: bool,
    /// The number of failovers that have started.
    number: u64,
    actions: VecDeque<FailoverAction>,
}

impl Failover {
    /// Returns the stage of the running failover, or [`FailoverStage::NoFailover`].
    pub fn stage(&self) -> FailoverStage {
        self.stage
    }

    /// Identifies the failover that is waiting for a replica, if there is one.
    pub fn waiting(&self) -> Option<u64> {
        (self.stage == FailoverStage::WaitingForSync).then_some(self.number)
    }

    /// Returns when the FAILOVER times out, and so [`Failover::tick`] must be called. `None` if no
    /// timeout is pending.
    pub fn next_timeout_ms(&self) -> Option<u64> {
        if self.stage == FailoverStage::WaitingForSync { self.deadline_ms } else { None }
    }

    /// Returns the next action that the FAILOVER state machine asks the node to perform, if any.
    pub fn poll_action(&mut self) -> Option<FailoverAction> {
        self.actions.pop_front()
    }

    /// Handles a FAILOVER command. `is_replica` says whether this node is a replica, and `replicas`
    /// are its connected replicas. On `Ok`, reply +OK after performing the pending actions.
    pub fn handle_command(
        &mut self,
        command: Command,
        is_replica: bool,
        replicas: &[Replica],
        now_ms: u64,
    ) -> Result<(), Error> {
        match command {
            Command::Abort if self.stage == FailoverStage::NoFailover => {
                return Err(NONE_IN_PROGRESS);
            }
            Command::Abort => self.abort("Failover manually aborted"),
            Command::Start(request) => {
                self.check(&request, is_replica, replicas)?;
                self.start(request, now_ms);
            }
        }
        Ok(())
    }

    /// Records that all workers have paused writes for a FAILOVER, so `end` is the final
    /// replication offset. Proceeds with the failover if an eligible one of `replicas` has already
    /// acknowledged it.
    pub fn handle_writes_paused(&mut self, replicas: &[Replica], end: u64) {
        if self.stage == FailoverStage::WaitingForSync {
            self.paused = true;
            self.handle_acks(replicas, end);
        }
    }

    /// If FAILOVER has paused writes and an eligible replica has acknowledged `end`, the
    /// replication log's end offset, queues the action that makes this node its replica. Call it
    /// after new acknowledgements.
    pub fn handle_acks(&mut self, replicas: &[Replica], end: u64) {
        if self.stage != FailoverStage::WaitingForSync || !self.paused {
            return;
        }
        let wanted = |replica: &&Replica| {
            self.request.target.as_ref().is_none_or(|target| replica.is(target))
        };
        let synced = |replica: &&Replica| replica.online && replica.acked == end;
        if let Some(replica) = replicas.iter().filter(wanted).find(synced) {
            let host = replica.host.clone();
            let port = replica.port;
            self.log(format!("FAILOVER: {host}:{port} has caught up and is asked to take over"));
            self.become_replica(host, port);
        }
    }

    /// If the FAILOVER timeout has passed while waiting for a replica to catch up, fails over
    /// anyway with FORCE, and otherwise aborts.
    pub fn tick(&mut self, now_ms: u64) {
        if self.next_timeout_ms().is_none_or(|deadline_ms| now_ms < deadline_ms) {
            return;
        }
        match (self.request.force, self.request.target.clone()) {
            (true, Some(Target { host, port })) => {
                self.log(format!("FAILOVER to {host}:{port} {}", log_text::FAILOVER_FORCED));
                let port = u16::try_from(port).expect("the port matched a replica's");
                self.become_replica(host, port);
            }
            _ => self.abort("Replica never caught up before timeout"),
        }
    }

    /// Completes a FAILOVER and asks the node to resume writes. Call it when the target has
    /// answered PSYNC FAILOVER with +CONTINUE or +FULLRESYNC, and so is now the primary.
    pub fn handle_granted(&mut self) {
        if self.stage == FailoverStage::InProgress {
            self.end();
        }
    }

    /// Aborts a FAILOVER, and asks the node to become a primary again and resume writes. Call it
    /// when the target answered PSYNC with an error, or PSYNC could not be sent. (A link that fails
    /// earlier is retried like any replica's, until FAILOVER ABORT.)
    pub fn handle_refused(&mut self) {
        if self.stage == FailoverStage::InProgress {
            self.abort(log_text::FAILOVER_REJECTED);
        }
    }

    /// Aborts a FAILOVER that waits for a replica, because another node has become the primary.
    pub fn handle_deposed(&mut self) {
        if self.stage == FailoverStage::WaitingForSync {
            self.abort("This node is no longer the primary");
        }
    }

    fn check(
        &self,
        request: &FailoverRequest,
        is_replica: bool,
        replicas: &[Replica],
    ) -> Result<(), Error> {
        if self.stage != FailoverStage::NoFailover {
            return Err(ALREADY_IN_PROGRESS);
        }
        if is_replica {
            return Err(NOT_A_PRIMARY);
        }
        if replicas.is_empty() {
            return Err(NO_REPLICAS);
        }
        if request.force && (request.timeout_ms.is_none() || request.target.is_none()) {
            return Err(FORCE_NEEDS_MORE);
        }
        if let Some(target) = &request.target {
            let replica = replicas.iter().find(|replica| replica.is(target));
            if !replica.ok_or(NOT_A_REPLICA)?.online {
                return Err(NOT_ONLINE);
            }
        }
        Ok(())
    }

    fn start(&mut self, request: FailoverRequest, now_ms: u64) {
        self.log(format!("FAILOVER requested to {}.", name(&request)));
        self.deadline_ms = request.timeout_ms.map(|timeout_ms| now_ms.saturating_add(timeout_ms));
        self.request = request;
        self.paused = false;
        self.number += 1;
        self.stage = FailoverStage::WaitingForSync;
        self.actions.push_back(FailoverAction::PauseWrites);
    }

    fn become_replica(&mut self, host: String, port: u16) {
        self.stage = FailoverStage::InProgress;
        // Record the chosen replica, so that an abort message can name it.
        self.request.target = Some(Target { host: host.clone(), port: port.into() });
        self.actions.push_back(FailoverAction::BecomeReplica { host, port });
    }

    fn abort(&mut self, why: &str) {
        self.log(format!("FAILOVER to {} aborted: {why}", name(&self.request)));
        if self.stage == FailoverStage::InProgress {
            self.actions.push_back(FailoverAction::BecomePrimary);
        }
        self.end();
    }

    fn end(&mut self) {
        self.stage = FailoverStage::NoFailover;
        self.request = FailoverRequest::default();
        self.deadline_ms = None;
        self.paused = false;
        self.actions.push_back(FailoverAction::ResumeWrites);
    }

    fn log(&mut self, line: String) {
        self.actions.push_back(FailoverAction::Log(line));
    }
}

fn name(request: &FailoverRequest) -> String {
    match &request.target {
        Some(Target { host, port }) => format!("{}:{port}", host.escape_debug()),
        None => "any replica".to_string(),
    }
}

/// Checks whether this node may take over from the sender of a PSYNC FAILOVER: it must be a replica
/// (`is_replica`), and its replication ID `replid` must be the one in the request. If so, the
/// caller promotes it and then answers the PSYNC normally.
pub fn may_take_over(
    request: &PsyncRequest,
    is_replica: bool,
    replid: &Replid,
) -> Result<(), Error> {
    if !is_replica {
        return Err(Error::new("ERR PSYNC FAILOVER can't be sent to a master."));
    }
    if !request.replid.eq_ignore_ascii_case(replid.as_str()) {
        return Err(Error::new("ERR PSYNC FAILOVER replid must match my replid."));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ringfort_resp::args::OwnedArgs;

    use super::*;

    fn parse(command: &str) -> Result<Command, Error> {
        let args = OwnedArgs::new(command.split(' ').map(str::as_bytes));
        Command::parse(&args.args())
    }

    fn replica(port: u16, acked: u64) -> Replica {
        Replica { host: "10.0.0.1".into(), port, online: true, acked }
    }

    /// A test primary at time 1000, whose replication log ends at offset 100.
    struct Primary {
        failover: Failover,
        replicas: Vec<Replica>,
        is_replica: bool,
    }

    impl Primary {
        fn new(replicas: &[Replica]) -> Primary {
            let replicas = replicas.to_vec();
            Primary { failover: Failover::default(), replicas, is_replica: false }
        }

        /// Runs a FAILOVER `command` of space-separated words, and returns the reply and the
        /// resulting actions, one per line.
        fn command(&mut self, command: &str) -> String {
            let reply = parse(command).and_then(|command| {
                self.failover.handle_command(command, self.is_replica, &self.replicas, 1000)
            });
            let reply = match reply {
                Ok(()) => "+OK".to_string(),
                Err(error) => format!("-{}", error.0),
            };
            [reply].into_iter().chain(self.actions()).collect::<Vec<_>>().join("\n")
        }

        fn paused(&mut self) -> String {
            self.failover.handle_writes_paused(&self.replicas, 100);
            self.actions().join("\n")
        }

        fn ack(&mut self, number: usize, acked: u64) -> String {
            self.replicas[number].acked = acked;
            self.failover.handle_acks(&self.replicas, 100);
            self.actions().join("\n")
        }

        fn tick(&mut self, now_ms: u64) -> String {
            self.failover.tick(now_ms);
            self.actions().join("\n")
        }

        fn actions(&mut self) -> Vec<String> {
            std::iter::from_fn(|| self.failover.poll_action())
                .map(|action| match action {
                    FailoverAction::Log(line) => line,
                    action => format!("{action:?}"),
                })
                .collect()
        }

        fn stage(&self) -> &'static str {
            self.failover.stage().name()
        }
    }

    const ANY: &str = "+OK\nFAILOVER requested to any replica.\nPauseWrites";
    const SYNCED: &str = "FAILOVER: 10.0.0.1:1 has caught up and is asked to take over\n\
                          BecomeReplica { host: \"10.0.0.1\", port: 1 }";

    fn check_error(command: &str, error: &str) {
        let mut offline = replica(2, 0);
        offline.online = false;
        let mut primary = Primary::new(&[replica(1, 0), offline]);
        assert_eq!(primary.command(command), format!("-ERR {error}"), "{command}");
        assert_eq!(primary.stage(), "no-failover");
    }

    #[test]
    fn errors_match_redis() {
        for command in [
            "failover to",
            "failover to a",
            "failover timeout",
            "failover abort x",
            "failover timeout 1 timeout 2",
            "failover foo",
            "failover to a 1 to b 2",
            "failover force force",
            "failover timeout 5 abort",
        ] {
            check_error(command, "syntax error");
        }
        let integer = "value is not an integer or out of range";
        check_error("failover to a b", integer);
        check_error("failover timeout x", integer);
        check_error("failover timeout 99999999999999999999", integer);
        check_error("failover timeout 0", "FAILOVER timeout must be greater than 0");
        check_error("failover timeout -1", "FAILOVER timeout must be greater than 0");
        check_error("failover abort", "No failover in progress.");
        let force = "FAILOVER with force option requires both a timeout and target HOST and IP.";
        check_error("failover force", force);
        check_error("failover to 10.0.0.1 1 force", force);
        check_error("failover timeout 5 force", force);
        let target = "FAILOVER target HOST and PORT is not a replica.";
        check_error("failover to 10.0.0.1 99999", target);
        check_error("failover to 10.0.0.2 1", target);
        check_error("failover to 10.0.0.1 2", "FAILOVER target replica is not online.");
    }

    #[test]
    fn errors_are_checked_in_the_same_order_as_redis() {
        let mut primary = Primary::new(&[]);
        let none = "-ERR FAILOVER requires connected replicas.";
        assert_eq!(primary.command("failover force"), none);
        assert_eq!(primary.command("failover to a 99999"), none);
        primary.is_replica = true;
        let replica = "-ERR FAILOVER is not valid when server is a replica.";
        assert_eq!(primary.command("failover"), replica);
    }

    #[test]
    fn failover_waits_for_a_replica_to_catch_up() {
        let mut primary = Primary::new(&[replica(1, 98), replica(2, 0)]);
        assert_eq!(primary.command("FAILOVER"), ANY);
        assert_eq!(primary.stage(), "waiting-for-sync");
        assert_eq!(primary.command("failover"), "-ERR FAILOVER already in progress.");
        assert_eq!(primary.paused(), "");
        assert_eq!(primary.ack(0, 99), "");
        assert_eq!(primary.ack(0, 100), SYNCED);
        assert_eq!(primary.stage(), "failover-in-progress");
        assert_eq!(primary.ack(1, 100), "");
        primary.failover.handle_granted();
        assert_eq!(primary.actions(), ["ResumeWrites"]);
        assert_eq!(primary.stage(), "no-failover");
    }

    #[test]
    fn acks_do_not_count_before_writes_are_paused() {
        let mut primary = Primary::new(&[replica(1, 100)]);
        assert_eq!(primary.command("failover"), ANY);
        assert_eq!(primary.ack(0, 100), "");
        assert_eq!(primary.paused(), SYNCED);
    }

    #[test]
    fn failover_waits_only_for_the_requested_replica() {
        let mut primary = Primary::new(&[replica(2, 100), replica(1, 0)]);
        let reply = primary.command("failover timeout 50 to 10.0.0.1 1");
        assert_eq!(reply, "+OK\nFAILOVER requested to 10.0.0.1:1.\nPauseWrites");
        assert_eq!(primary.paused(), "");
        assert_eq!(primary.failover.next_timeout_ms(), Some(1050));
        assert_eq!(primary.ack(1, 100), SYNCED);
        assert_eq!(primary.failover.next_timeout_ms(), None);
        assert_eq!(primary.tick(9999), "");
    }

    #[test]
    fn replica_that_is_not_online_is_not_chosen() {
        let mut primary = Primary::new(&[Replica { online: false, ..replica(1, 100) }]);
        assert_eq!(primary.command("failover"), ANY);
        assert_eq!(primary.paused(), "");
    }

    #[test]
    fn timeout_aborts_the_failover() {
        let mut primary = Primary::new(&[replica(1, 0)]);
        primary.command("failover timeout 50");
        primary.paused();
        assert_eq!(primary.tick(1049), "");
        let aborted = "FAILOVER to any replica aborted: Replica never caught up before timeout\n\
                       ResumeWrites";
        assert_eq!(primary.tick(1050), aborted);
        assert_eq!(primary.stage(), "no-failover");
        assert_eq!(primary.failover.next_timeout_ms(), None);
    }

    #[test]
    fn timeout_with_force_fails_over_anyway() {
        let mut primary = Primary::new(&[replica(1, 0)]);
        primary.command("failover to 10.0.0.1 1 timeout 50 force");
        primary.paused();
        let forced = "FAILOVER to 10.0.0.1:1 time out exceeded, failing over.\n\
                      BecomeReplica { host: \"10.0.0.1\", port: 1 }";
        assert_eq!(primary.tick(1050), forced);
        assert_eq!(primary.stage(), "failover-in-progress");
    }

    #[test]
    fn abort_restores_the_previous_role() {
        let mut primary = Primary::new(&[replica(1, 0)]);
        primary.command("failover");
        let aborted =
            "+OK\nFAILOVER to any replica aborted: Failover manually aborted\nResumeWrites";
        assert_eq!(primary.command("failover abort"), aborted);
        assert_eq!(primary.command("failover abort"), "-ERR No failover in progress.");
        // The aborted failover's pause does not count for the next failover.
        primary.replicas[0].acked = 100;
        primary.command("failover");
        assert_eq!(primary.ack(0, 100), "");
        assert_eq!(primary.paused(), SYNCED);
        let aborted = "+OK\nFAILOVER to 10.0.0.1:1 aborted: Failover manually aborted\n\
                       BecomePrimary\nResumeWrites";
        assert_eq!(primary.command("failover abort"), aborted);
    }

    #[test]
    fn refusal_by_the_target_restores_the_primary() {
        let mut primary = Primary::new(&[replica(1, 100)]);
        primary.command("failover");
        primary.paused();
        primary.failover.handle_refused();
        let aborted = "FAILOVER to 10.0.0.1:1 aborted: Failover target rejected psync request";
        assert_eq!(primary.actions(), [aborted, "BecomePrimary", "ResumeWrites"]);
        primary.failover.handle_refused();
        primary.failover.handle_granted();
        assert!(primary.actions().is_empty());
    }

    #[test]
    fn replica_takes_over_only_from_its_own_primary() {
        let replid = Replid::from_random([0xab; 20]);
        let request = |replid: String| PsyncRequest { replid, next: 1, failover: true };
        let ours = request(replid.to_string());
        assert_eq!(may_take_over(&ours, true, &replid), Ok(()));
        let text = |result: Result<(), Error>| result.unwrap_err().0.into_owned();
        assert_eq!(
            text(may_take_over(&ours, false, &replid)),
            "ERR PSYNC FAILOVER can't be sent to a master."
        );
        assert_eq!(
            text(may_take_over(&request("?".into()), true, &replid)),
            "ERR PSYNC FAILOVER replid must match my replid."
        );
    }
}
