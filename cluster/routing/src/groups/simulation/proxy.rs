//! Simulates the rest of a proxy around its state machine: workers that adopt maps at different
//! times, client commands in flight, and connections. It meets the requirements on the caller that
//! `groups` documents.

use super::network::Message;
use super::*;
use crate::groups::{Action, Call, Route, RouteMap};

/// The number of workers per simulated proxy. Also the index of the backend connection that its
/// resharding state machine uses.
const WORKERS: usize = 2;
/// How long a simulated proxy waits for a reply from a backend node.
const ANSWER_MS_MAX: u64 = 2000;
/// How long a simulated proxy keeps retrying a client command that it cannot route, before it drops
/// the command.
const PATIENCE_MS: u64 = 3000;

const BUSY: &[u8] = b"ERR Target instance replied with error: BUSYKEY";

#[derive(Debug)]
pub(super) enum ProxyEvent {
    Tick,
    /// The worker with this index adopts a map.
    Map(usize, RouteMap),
    /// A recurring simulation event at which a client sends a random command to the proxy.
    Client,
    /// A simulated proxy routes this client command by its current slot map and sends it.
    Try(Op),
    /// A simulated proxy writes a command, routed a moment earlier, to this backend connection.
    Write(ConnectionId, Command, Expected),
    /// A timer at which a simulated proxy abandons this backend connection, if the request with
    /// this number is still unanswered.
    Late(ConnectionId, u64),
    Failed(Expected),
}

#[derive(Debug)]
pub(super) enum Expected {
    Ready,
    Call(Call),
    /// The reply that a simulated proxy awaits is to a client's command, or to the MIGRATE or
    /// stale-key deletion that precedes it.
    Op(Op, Sent),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sent {
    Command,
    Move(Group, Group),
    Removal,
    SourceRead(Group, Group),
}

#[derive(Clone, Debug)]
pub(super) struct Op {
    worker: usize,
    command: Command,
    since_ms: u64,
    /// The source and target groups between which a simulated command's key has been migrated, or
    /// `None` if it has not been.
    moved: Option<(Group, Group)>,
    /// Whether the last MIGRATE of a simulated command's key returned an error, so that a read
    /// should try the move's source.
    is_stuck: bool,
}

impl Op {
    fn slot(&self) -> Slot {
        Slot::of(&self.command[1])
    }
}

#[derive(Default)]
pub(super) struct Worker {
    map: Option<RouteMap>,
    in_flight: BTreeMap<Slot, u64>,
}

impl Worker {
    pub fn routes_to(&self, slot: Slot, now_ms: u64, group: Group) -> bool {
        self.map.as_ref().is_some_and(|map| map.route(slot, now_ms) == Route::To(group))
    }
}

#[derive(Default)]
pub(super) struct Proxy {
    pub machine: Option<Machine>,
    pub life: u32,
    pub is_paused: bool,
    /// The events that occurred while the simulated proxy was paused, to be handled when it
    /// resumes.
    pub missed: Vec<ProxyEvent>,
    pub workers: [Worker; WORKERS],
    /// A simulated proxy's backend connections by group and worker index.
    upstreams: BTreeMap<(usize, usize), ConnectionId>,
    tick_ms: u64,
    /// The simulated proxy's newest routing map, if any. `map_ms` is the time at which its workers
    /// adopt it.
    newest: Option<RouteMap>,
    map_ms: u64,
    drained: u64,
}

impl World {
    pub(super) fn start(&mut self, at: usize) {
        if self.proxies[at].machine.is_some() {
            return;
        }
        self.clock.trace(|| format!("proxy {at} starts"));
        let life = self.proxies[at].life;
        let mut machine = Machine::new(self.clock.now_ms, self.config(format!("p{at}x{life}")));
        machine.fault = self.fault;
        self.proxies[at] = Proxy { machine: Some(machine), life, ..Proxy::default() };
        self.later(at, 0, ProxyEvent::Client);
        self.handle(at, ProxyEvent::Tick);
    }

    /// Kills simulated proxy `at` and closes its connections. Commands that it has sent may still
    /// arrive.
    pub(super) fn kill(&mut self, at: usize) {
        if self.proxies[at].machine.is_none() {
            return;
        }
        self.clock.trace(|| format!("proxy {at} dies"));
        let life = self.proxies[at].life + 1;
        self.proxies[at] = Proxy { life, ..Proxy::default() };
        self.close_connections(PROXY, |connection| connection.proxy == at);
        self.release_held();
    }

    pub(super) fn later(&mut self, proxy: usize, ms: u64, event: ProxyEvent) {
        let life = self.proxies[proxy].life;
        self.clock.after(ms, Event::Proxy(proxy, life, event));
    }

    pub(super) fn machine(&self, at: usize) -> &Machine {
        self.proxies[at].machine.as_ref().expect("it runs")
    }

    /// Calls `input` with the state machine of proxy `at` and the time, if the proxy is running,
    /// and carries out the resulting actions.
    pub(super) fn with(&mut self, at: usize, input: impl FnOnce(&mut Machine, u64)) {
        let Some(machine) = &mut self.proxies[at].machine else { return };
        input(machine, self.clock.now_ms);
        while let Some(action) = self.proxies[at].machine.as_mut().and_then(Machine::poll_action) {
            self.carry_out(at, action);
        }
        let tick_ms = self.machine(at).next_timeout_ms();
        if tick_ms != self.proxies[at].tick_ms && tick_ms < u64::MAX {
            self.proxies[at].tick_ms = tick_ms;
            self.later(at, tick_ms - self.clock.now_ms, ProxyEvent::Tick);
        }
    }

    fn carry_out(&mut self, at: usize, action: Action) {
        match action {
            Action::InstallMap(map) => {
                self.proxies[at].newest = Some(map.clone());
                for worker in 0..WORKERS {
                    // Each worker adopts maps in order, after a random delay.
                    let map_ms = &mut self.proxies[at].map_ms;
                    *map_ms = (self.clock.now_ms + self.random.below(3)).max(*map_ms);
                    let ms = *map_ms - self.clock.now_ms;
                    self.later(at, ms, ProxyEvent::Map(worker, map.clone()));
                }
            }
            Action::Warn(text) => self.warnings.push(text),
            Action::Ask { call, group, command } => {
                self.clock.trace(|| {
                    let words = command.iter().filter(|word| word.len() < 100);
                    let words: Vec<_> = words.map(|word| String::from_utf8_lossy(word)).collect();
                    let words = words.join(" ").replace("{ringfort-proxy}:", "");
                    format!("proxy {at} asks group {group}: {words}")
                });
                self.write(at, WORKERS, group, command, Expected::Call(call));
            }
            Action::MoveKeys { call, from, to, keys } => {
                let now_ms = self.clock.now_ms;
                let holds = |map: &RouteMap| map.holds(from, now_ms) && map.holds(to, now_ms);
                let expected = Expected::Call(call);
                if self.proxies[at].newest.as_ref().is_some_and(holds) {
                    self.write(at, WORKERS, from, migration(to, &keys), expected);
                } else {
                    self.later(at, 0, ProxyEvent::Failed(expected));
                }
            }
        }
    }

    /// Sends a command from simulated proxy `at` to group `to`. `upstream` selects the connection:
    /// a worker's index, or `WORKERS` for the state machine's. If it is not ready, fails the
    /// command and connects if necessary. `expected` says what the reply is for.
    fn write(
        &mut self,
        at: usize,
        upstream: usize,
        to: Group,
        command: Command,
        expected: Expected,
    ) {
        let place = (to.index(), upstream);
        let id = self.proxies[at].upstreams.get(&place);
        match id
            .and_then(|id| self.connections.get(id))
            .filter(|connection| !connection.is_closed[PROXY])
        {
            Some(&Connection { id, is_ready: true, .. }) => {
                let ms = self.random.below(2);
                return self.later(at, ms, ProxyEvent::Write(id, command, expected));
            }
            Some(_) => {}
            None => {
                let id = self.dial(at, to.index(), upstream == WORKERS);
                self.proxies[at].upstreams.insert(place, id);
                self.write_now(at, id, vec![b"HELLO".to_vec()], Expected::Ready);
            }
        }
        self.later(at, 2, ProxyEvent::Failed(expected));
    }

    fn write_now(&mut self, at: usize, id: ConnectionId, command: Command, expected: Expected) {
        let number = self.clock.next_serial();
        match self.connections.get_mut(&id).filter(|connection| !connection.is_closed[PROXY]) {
            Some(connection) => connection.expected.push_back((number, expected)),
            None => return self.later(at, 0, ProxyEvent::Failed(expected)),
        }
        self.send(id, NODE, Message::Command(command));
        self.later(at, ANSWER_MS_MAX, ProxyEvent::Late(id, number));
    }

    pub(super) fn handle(&mut self, at: usize, event: ProxyEvent) {
        let now_ms = self.clock.now_ms;
        match event {
            ProxyEvent::Tick => self.with(at, Machine::tick),
            ProxyEvent::Map(worker, map) => {
                self.proxies[at].workers[worker].map = Some(map);
                self.report_if_drained(at);
            }
            ProxyEvent::Client => {
                let ms = 5 + self.random.below(40);
                self.later(at, ms, ProxyEvent::Client);
                let command = self.clients_command();
                let worker = self.random.index(WORKERS);
                let op = Op { worker, command, since_ms: now_ms, moved: None, is_stuck: false };
                self.attempt(at, op);
            }
            ProxyEvent::Try(op) => self.attempt(at, op),
            ProxyEvent::Write(id, command, expected) => self.write_now(at, id, command, expected),
            ProxyEvent::Late(id, number) => {
                let Some(connection) = self.connections.get(&id) else { return };
                if connection.expected.iter().any(|(request, _)| *request == number) {
                    // The proxy closes the connection, but commands already sent may still arrive.
                    let to = group(connection.group);
                    self.clock
                        .trace(|| format!("proxy {at} abandons connection {id} to group {to}"));
                    self.send(id, NODE, Message::Closed);
                    self.with(at, |machine, now_ms| machine.given_up(now_ms, to, id));
                    self.lose(id);
                }
            }
            ProxyEvent::Failed(expected) => self.answered(at, expected, None),
        }
    }

    fn clients_command(&mut self) -> Command {
        let key = key(self.random.index(TAGS * KEYS_OF_TAG));
        match self.random.below(5) {
            0 | 1 => {
                vec![b"SET".to_vec(), key, self.random.below(1 << 30).to_string().into_bytes()]
            }
            2 => vec![b"DEL".to_vec(), key],
            _ => vec![b"GET".to_vec(), key],
        }
    }

    fn attempt(&mut self, at: usize, mut op: Op) {
        let now_ms = self.clock.now_ms;
        let slot = op.slot();
        let map = self.proxies[at].workers[op.worker].map.as_ref();
        let route = map.map_or(Route::Held, |map| map.route(slot, now_ms));
        let is_stuck = std::mem::take(&mut op.is_stuck) || route == Route::Held;
        if let Some((from, to)) = map.and_then(|map| map.readable_source(slot, now_ms))
            && is_stuck
            && op.command[0] == b"GET"
            && now_ms < op.since_ms + PATIENCE_MS
        {
            let command = vec![b"GET-IF-PRESENT".to_vec(), op.command[1].clone()];
            return self.begin(at, op, from, command, Sent::SourceRead(from, to));
        }
        let (to, command, sent) = match route {
            Route::Through { from, to } if op.moved != Some((from, to)) => {
                (from, migration(to, &op.command[1..2]), Sent::Move(from, to))
            }
            Route::To(to) | Route::Through { to, .. } => (to, op.command.clone(), Sent::Command),
            Route::Held | Route::Nowhere(_) => {
                op.moved = None;
                return self.retry(at, op);
            }
        };
        self.begin(at, op, to, command, sent);
    }

    fn retry(&mut self, at: usize, op: Op) {
        if self.clock.now_ms < op.since_ms + PATIENCE_MS {
            self.later(at, 5, ProxyEvent::Try(op));
        }
    }

    fn begin(&mut self, at: usize, op: Op, to: Group, command: Command, sent: Sent) {
        let worker = op.worker;
        *self.proxies[at].workers[worker].in_flight.entry(op.slot()).or_default() += 1;
        self.write(at, worker, to, command, Expected::Op(op, sent));
    }

    pub(super) fn answered(&mut self, at: usize, expected: Expected, reply: Option<Value>) {
        let now_ms = self.clock.now_ms;
        let (mut op, sent) = match expected {
            Expected::Ready => return,
            Expected::Call(call) => {
                return self.with(at, |machine, now_ms| match reply {
                    Some(reply) => machine.handle_reply(now_ms, call, &reply),
                    None => machine.handle_failure(now_ms, call),
                });
            }
            Expected::Op(op, sent) => (op, sent),
        };
        let worker = &mut self.proxies[at].workers[op.worker];
        *worker.in_flight.get_mut(&op.slot()).expect("the command is counted") -= 1;
        match (sent, reply) {
            (Sent::SourceRead(from, to), Some(Value::Null)) => {
                // Without a lease at the target, the read would be repeated without a pause.
                let map = self.proxies[at].workers[op.worker].map.as_ref();
                if map.is_some_and(|map| map.holds(to, now_ms)) {
                    op.moved = Some((from, to));
                    self.attempt(at, op);
                } else {
                    self.later(at, 50, ProxyEvent::Try(op));
                }
            }
            (Sent::Command | Sent::SourceRead(..), Some(_)) => {
                self.source_reads += u64::from(sent != Sent::Command);
                self.answered += 1;
                self.slowest_ms = self.slowest_ms.max(now_ms - op.since_ms);
            }
            // It is unknown whether the command ran.
            (Sent::Command, None) => {}
            (Sent::Move(from, to), Some(Value::Error(text))) if text.starts_with(BUSY) => {
                match self.machine(at).removal(&op.command[1], from, to) {
                    Some(command) => self.begin(at, op, from, command, Sent::Removal),
                    None => self.later(at, 1, ProxyEvent::Try(op)),
                }
            }
            (Sent::Move(from, to), Some(reply)) if !reply.is_error() => {
                op.moved = Some((from, to));
                self.attempt(at, op);
            }
            (Sent::Move(..) | Sent::Removal | Sent::SourceRead(..), reply) => {
                op.is_stuck = matches!(sent, Sent::Move(..)) && reply.is_some();
                self.retry(at, op);
            }
        }
        self.report_if_drained(at);
    }

    fn report_if_drained(&mut self, at: usize) {
        let proxy = &mut self.proxies[at];
        let serial =
            proxy.workers.iter().map(|worker| worker.map.as_ref().map_or(0, |map| map.serial));
        let serial = serial.min().unwrap_or(0);
        let is_free = |worker: &Worker| {
            let mut in_flight = worker.in_flight.iter().filter(|(_, count)| **count > 0);
            in_flight.all(|(slot, _)| worker.map.as_ref().is_none_or(|map| !map.is_closed(*slot)))
        };
        if serial > proxy.drained && proxy.workers.iter().all(is_free) {
            proxy.drained = serial;
            self.with(at, |machine, now_ms| machine.drained(now_ms, serial));
        }
    }
}

fn migration(to: Group, keys: &[Vec<u8>]) -> Command {
    let head = [b"MIGRATE".to_vec(), to.to_string().into_bytes()];
    head.into_iter().chain(keys.iter().cloned()).collect()
}
