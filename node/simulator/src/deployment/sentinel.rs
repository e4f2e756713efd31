//! Three synchronous members under one sentinel, whose state machine talks to the real nodes. The
//! sentinels' agreement among themselves has its own simulation in `ringfort-cluster`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use ringfort_cluster::sentinel::{Action, CommandEnv, ConnectionId, Machine, SentinelOptions};
use ringfort_net::simulation::PipeId;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::encode::write_command;
use ringfort_resp::{Protocol, Reply, ReplyLimits, ReplyParser};
use ringfort_simulation::Partitions;

use super::cluster::TAGS;
use super::counter::Counter;
use super::{Mode, Run};
use crate::Random;
use crate::fleet::{Fleet, run_for, trace};
use crate::host::{FIRST_PORT, port_of};
use crate::node::{Node, now_us};

const SHARDS: [Range<usize>; 1] = [Range { start: 0, end: 3 }];

/// The sentinel's number in partitions and traces.
const OWN_HOST: usize = 3;

/// Runs and checks one seed on the current thread, in an empty current directory.
pub fn run(mut random: Random) {
    let mode = random.pick(&[Mode::Synchronous, Mode::Durable]);
    eprintln!("mode: {mode:?}");
    let mut run = Run::start_watched(mode, random);
    for _ in 0..2 {
        let victims = &mut run.choose_victims(0);
        for _ in 0..3 {
            run_for(run.random.below_one_of(&[1, 30_001, 1_500_001]), || run.step());
            match run.random.within(0..=8) {
                0 => run.sentinel.iter_mut().for_each(Sentinel::fail_over),
                1 => drop(run.call(victims.replica, "REPLICAOF NO ONE")),
                2 => run.break_connection(),
                3 => {}
                _ => run.inject_fault(victims),
            }
        }
        run_for(run.random.pick(&[0, 500_000, 2_500_000]), || run.step());
        run.recover();
    }
    run.wait_for_sentinel();
    run.survive_lasting_fault();
}

impl Run {
    /// Starts a healthy shard, its sentinel and its clients.
    pub(super) fn start_watched(mode: Mode, random: Random) -> Run {
        let mut run =
            Run::new(&SHARDS, mode, random, |_| "replica-announce-ip 127.0.0.1\n".to_owned());
        run.hosts().for_each(|host| run.fleet.start(host));
        (1..3).for_each(|host| run.insist(host, &format!("REPLICAOF 127.0.0.1 {}", port_of(0))));
        run.retry("the shard forms", |run| run.is_healthy(0));
        run.sentinel = Some(Sentinel::new(run.random.next()));
        let keys = (0..2).map(|number| format!("{}{number}", TAGS[0]));
        run.counters = keys.map(|key| Counter::new(key, false)).collect();
        run.recover();
        run
    }

    /// Waits until the sentinel, if there is one, knows the replicas and could start a failover.
    pub(super) fn wait_for_sentinel(&mut self) {
        self.retry("the sentinel is ready", |run| {
            run.sentinel.as_mut().is_none_or(Sentinel::is_ready)
        });
    }
}

struct Connection {
    host: usize,
    node: Rc<Node>,
    pipe: PipeId,
    unsent: Vec<u8>,
    parser: ReplyParser,
}

pub struct Sentinel {
    machine: Machine,
    connections: BTreeMap<ConnectionId, Connection>,
    /// The host that clients are sent to.
    pub primary: usize,
}

fn now_ms() -> u64 {
    now_us() / 1000
}

impl Sentinel {
    fn new(seed: u64) -> Sentinel {
        let monitor = format!("monitor main 127.0.0.1 {FIRST_PORT} 1");
        let lines = [&monitor, "down-after-milliseconds main 1000", "failover-timeout main 3000"];
        let lines = lines.map(|line| line.split(' ').map(Vec::from).collect());
        let machine = Machine::new(&lines, SentinelOptions::default(), seed, now_ms(), &|_| true);
        Sentinel { machine: machine.unwrap(), connections: BTreeMap::new(), primary: 0 }
    }

    fn command(&mut self, line: &str) -> String {
        let (args, mut bytes) = (OwnedArgs::new(line.split(' ').map(str::as_bytes)), Vec::new());
        let (reply, env) =
            (&mut Reply::new(&mut bytes, Protocol::Resp2), CommandEnv { is_executable: &|_| true });
        match self.machine.command(now_ms(), &args.args(), reply, &env) {
            Ok(()) => String::from_utf8(bytes).unwrap(),
            Err(error) => error.0.into_owned(),
        }
    }

    fn fail_over(&mut self) {
        let reply = self.command("SENTINEL FAILOVER main");
        trace(OWN_HOST, format_args!("> SENTINEL FAILOVER: {}", reply.trim_end()));
    }

    fn is_ready(&mut self) -> bool {
        let replies =
            self.command("SENTINEL MASTER main") + &self.command("SENTINEL REPLICAS main");
        let flags: Vec<_> =
            replies.split("\nflags").skip(1).filter_map(|it| it.lines().nth(2)).collect();
        trace(OWN_HOST, format_args!("has the flags {flags:?}"));
        flags == ["master", "slave", "slave"]
    }

    /// Returns whether any bytes have moved.
    pub fn step(&mut self, fleet: &Fleet, partitions: &Partitions) -> bool {
        let (machine, mut has_moved) = (&mut self.machine, false);
        self.connections.retain(|id, Connection { host, node, pipe, unsent, parser }| {
            if partitions.blocks(OWN_HOST, *host) {
                return true;
            }
            let mut received = Vec::new();
            node.network.write(*pipe, unsent);
            has_moved |= std::mem::take(unsent).len()
                + node.network.read(*pipe, usize::MAX, &mut received)
                > 0;
            let mut rest = &received[..];
            while let Some(reply) = parser.next(&mut rest).expect("valid RESP") {
                machine.handle_reply(now_ms(), *id, &reply);
            }
            let is_running = fleet.node(*host).is_some_and(|it| Rc::ptr_eq(&it, node));
            let is_open = is_running && !node.network.is_closed_by_node(*pipe);
            if !is_open {
                machine.disconnected(now_ms(), *id);
            }
            is_open
        });
        if now_ms() >= self.machine.next_timeout_ms() {
            self.machine.tick(now_ms());
        }
        while let Some(action) = self.machine.poll_action() {
            self.perform(action, fleet);
        }
        has_moved
    }

    fn perform(&mut self, action: Action, fleet: &Fleet) {
        match action {
            Action::Persist => {
                self.machine.saved(now_ms());
                let address = self.command("SENTINEL GET-MASTER-ADDR-BY-NAME main");
                let port: u16 = address.lines().last().unwrap().parse().unwrap();
                self.primary = usize::from(port - FIRST_PORT);
            }
            Action::Connect { connection, port, .. } => {
                let host = usize::from(port - FIRST_PORT);
                let Some(node) = fleet.node(host) else {
                    return self.machine.disconnected(now_ms(), connection);
                };
                let (pipe, unsent, parser) =
                    (node.network.connect(), Vec::new(), ReplyParser::new(ReplyLimits::default()));
                self.connections
                    .insert(connection, Connection { host, node, pipe, unsent, parser });
                self.machine.connected(now_ms(), connection, [127, 0, 0, 1].into());
            }
            Action::Disconnect(id) => {
                self.connections
                    .remove(&id)
                    .into_iter()
                    .for_each(|it| it.node.network.close(it.pipe));
            }
            Action::Send { connection, command } => {
                if let Some(Connection { unsent, .. }) = self.connections.get_mut(&connection) {
                    write_command(unsent, command.iter().map(Vec::as_slice));
                }
            }
            Action::Event { kind, text, .. } => {
                trace(OWN_HOST, format_args!("{kind} {}", text.escape_ascii()));
            }
            _ => {}
        }
    }
}
