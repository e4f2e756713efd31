//! A simulated data node, with only the behaviour that sentinels can observe: it answers their
//! queries, obeys their commands, and relays their hellos.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::IpAddr;

use ringfort_resp::Value;

use super::network::{Message, Wire};
use super::{Event, PORT, World};

/// The simulated time after which a simulated replica considers the link to a silent primary down.
const REPL_TIMEOUT_MS: u64 = 10_000;
pub(super) const WORK_MS: u64 = 50;

type Command = Vec<Vec<u8>>;

#[derive(Debug, Default)]
pub(super) struct Node {
    /// The address of the simulated data node's primary, or `None` if it is a primary.
    pub(super) follows: Option<IpAddr>,
    /// The simulated node's primary as saved by the last CONFIG REWRITE, which applies after a
    /// restart. `None` means that it restarts as a primary.
    disk: Option<IpAddr>,
    run_id: String,
    pub(super) offset: u64,
    pub(super) priority: u32,
    pub(super) is_linked: bool,
    /// When the simulated replica last received data from its primary.
    pub(super) heard_ms: u64,
    /// The time until which the simulated node is loading its data and answers some commands with
    /// LOADING.
    pub(super) loads_until_ms: u64,
    /// When the simulated node's CLIENT PAUSE ends. Writes and PUBLISH are blocked until then.
    paused_until_ms: u64,
    /// The target and catch-up deadline of the simulated node's running FAILOVER, which also blocks
    /// writes and PUBLISH.
    pub(super) fails_over: Option<(IpAddr, u64)>,
    pub(super) refuses_failover: bool,
    /// The number of SLAVEOF commands that have pointed the simulated node at a primary.
    pub(super) orders: u32,
    clients: BTreeMap<Wire, Client>,
}

#[derive(Debug, Default)]
struct Client {
    listens: bool,
    transaction: Option<Vec<Command>>,
    /// A simulated client's command that a write pause has blocked, and the commands queued behind
    /// it.
    waiting: Vec<Command>,
}

impl Node {
    pub(super) fn new(follows: Option<IpAddr>) -> Node {
        Node { follows, disk: follows, priority: 100, ..Node::default() }
    }

    pub(super) fn is_paused(&self, now_ms: u64) -> bool {
        self.paused_until_ms > now_ms || self.fails_over.is_some()
    }

    fn follow(&mut self, follows: Option<IpAddr>) {
        if self.follows != follows {
            (self.follows, self.is_linked) = (follows, false);
        }
    }
}

fn ok() -> Value {
    Value::Simple(b"OK".to_vec())
}

fn error(text: &str) -> Value {
    Value::Error(text.as_bytes().to_vec())
}

fn strings(texts: &[&[u8]]) -> Value {
    Value::Array(texts.iter().map(|text| Value::Bulk(text.to_vec())).collect())
}

impl World {
    pub(super) fn start_node(&mut self, node: usize) {
        let (run, now_ms) = (self.random.next(), self.clock.now_ms);
        let data = &mut self.nodes[node];
        *data = Node {
            run_id: format!("{run:040x}"),
            offset: data.offset,
            priority: data.priority,
            loads_until_ms: data.loads_until_ms,
            heard_ms: now_ms,
            ..Node::new(data.disk)
        };
    }

    pub(super) fn forget_client(&mut self, node: usize, wire: Wire) {
        self.nodes[node].clients.remove(&wire);
    }

    /// Runs a command that has arrived on `wire` at a simulated data node, and sends the reply.
    /// Queues it instead inside MULTI, or if a write pause blocks it.
    pub(super) fn serve(&mut self, node: usize, wire: Wire, command: Command) {
        let data = &mut self.nodes[node];
        let is_paused = data.is_paused(self.clock.now_ms);
        let client = data.clients.entry(wire).or_default();
        if !client.waiting.is_empty() || is_paused && command[0] == b"PUBLISH" {
            return client.waiting.push(command);
        }
        let reply = match (&command[0][..], &mut client.transaction) {
            (b"MULTI", transaction) => {
                *transaction = Some(Vec::new());
                ok()
            }
            (b"EXEC", transaction) => {
                let commands = transaction.take().unwrap_or_default();
                Value::Array(commands.iter().map(|each| self.execute(node, wire, each)).collect())
            }
            (_, Some(commands)) => {
                commands.push(command);
                Value::Simple(b"QUEUED".to_vec())
            }
            _ => self.execute(node, wire, &command),
        };
        self.send(wire, 0, Message::Reply(reply));
    }

    fn execute(&mut self, node: usize, wire: Wire, command: &Command) -> Value {
        let now_ms = self.clock.now_ms;
        let loads = self.nodes[node].loads_until_ms > now_ms;
        // Only a hello message may be invalid UTF-8, and it is taken from `command`.
        let words: Vec<&str> =
            command.iter().map(|word| str::from_utf8(word).unwrap_or_default()).collect();
        match words[..] {
            ["PING"] if loads => error("LOADING Redis is loading the dataset in memory"),
            ["PING"] => Value::Simple(b"PONG".to_vec()),
            ["INFO"] => Value::Bulk(self.info(node).into_bytes()),
            ["PUBLISH", channel, _] => {
                let message = [&b"message"[..], channel.as_bytes(), &command[2][..]];
                let clients = self.nodes[node].clients.iter();
                let listen = clients.filter(|(_, client)| client.listens).map(|(wire, _)| *wire);
                let listeners: Vec<Wire> = listen.collect();
                for wire in &listeners {
                    self.send(*wire, 0, Message::Reply(strings(&message)));
                }
                Value::Integer(listeners.len() as i64)
            }
            ["SUBSCRIBE", channel] => {
                self.nodes[node].clients.entry(wire).or_default().listens = true;
                let channel = Value::Bulk(channel.as_bytes().to_vec());
                Value::Array(vec![Value::Bulk(b"subscribe".to_vec()), channel, Value::Integer(1)])
            }
            ["SLAVEOF", ..] if loads => error("LOADING Redis is loading the dataset in memory"),
            ["SLAVEOF", ..] if self.nodes[node].fails_over.is_some() => {
                error("ERR REPLICAOF not allowed while failing over.")
            }
            ["SLAVEOF", "NO", "ONE"] => {
                self.nodes[node].follow(None);
                ok()
            }
            ["SLAVEOF", host, _] => {
                let primary = host.parse().expect("an address");
                let itself = self.processes[self.data_host(node)].ip;
                assert_ne!(primary, itself, "told to follow itself");
                self.nodes[node].follow(Some(primary));
                self.nodes[node].orders += 1;
                ok()
            }
            ["FAILOVER", "TO", ..] if self.nodes[node].refuses_failover => {
                error("ERR FAILOVER target HOST and PORT is not a replica.")
            }
            ["FAILOVER", "TO", host, _, "TIMEOUT", ms] => {
                let until_ms = now_ms + ms.parse::<u64>().expect("a number");
                let successor = host.parse().expect("an address");
                self.nodes[node].fails_over = Some((successor, until_ms));
                ok()
            }
            ["FAILOVER", "ABORT"] => {
                match self.nodes[node].fails_over {
                    Some(_) => self.stay_primary(node),
                    None => return error("ERR No failover in progress."),
                }
                ok()
            }
            ["CONFIG", "REWRITE"] => {
                self.nodes[node].disk = self.nodes[node].follows;
                ok()
            }
            ["CLIENT", "KILL", "TYPE", kind] => self.kill_clients(node, wire, kind == "pubsub"),
            ["CLIENT", "PAUSE", ms, "WRITE"] => {
                let until_ms = now_ms + ms.parse::<u64>().expect("a number");
                self.nodes[node].paused_until_ms = until_ms;
                ok()
            }
            ["CLIENT", "UNPAUSE"] => {
                self.nodes[node].paused_until_ms = 0;
                ok()
            }
            ["AUTH", ..] | ["CLIENT", "SETNAME", _] => ok(),
            _ => unreachable!("no sentinel sends {words:?}"),
        }
    }

    /// Simulates CLIENT KILL: disconnects all subscribers if `listen` is set, otherwise all normal
    /// clients, except the requesting client on `wire`.
    fn kill_clients(&mut self, node: usize, wire: Wire, listen: bool) -> Value {
        let clients = &mut self.nodes[node].clients;
        let is_meant = |(it, client): &(&Wire, &Client)| **it != wire && client.listens == listen;
        let killed: Vec<Wire> = clients.iter().filter(is_meant).map(|(wire, _)| *wire).collect();
        for wire in &killed {
            clients.remove(wire);
        }
        killed.iter().for_each(|wire| self.hang_up(*wire, 1));
        Value::Integer(killed.len() as i64)
    }

    fn info(&self, node: usize) -> String {
        let data = &self.nodes[node];
        let mut text = format!("# Server\r\nrun_id:{}\r\n\r\n# Replication\r\n", data.run_id);
        match data.follows {
            None => text += "role:master\r\n",
            Some(primary) => {
                let status = if data.is_linked { "up" } else { "down" };
                let _ = write!(
                    text,
                    "role:slave\r\nmaster_host:{primary}\r\nmaster_port:{PORT}\r\n\
                     master_link_status:{status}\r\nslave_repl_offset:{}\r\n",
                    data.offset
                );
                if !data.is_linked {
                    let seconds = (self.clock.now_ms - data.heard_ms) / 1000;
                    let _ = write!(text, "master_link_down_since_seconds:{seconds}\r\n");
                }
                let _ = write!(text, "slave_priority:{}\r\n", data.priority);
            }
        }
        let own_ip = self.processes[self.data_host(node)].ip;
        let follow = |other: &usize| {
            let other = &self.nodes[*other];
            other.follows == Some(own_ip) && other.is_linked
        };
        for (at, other) in (0..self.nodes.len()).filter(follow).enumerate() {
            let ip = self.processes[self.data_host(other)].ip;
            let _ = write!(text, "slave{at}:ip={ip},port={PORT},state=online,offset=0,lag=0\r\n");
        }
        let state = if data.fails_over.is_some() { "waiting-for-sync" } else { "no-failover" };
        let _ =
            write!(text, "master_failover_state:{state}\r\nmaster_repl_offset:{}\r\n", data.offset);
        text
    }

    /// Runs one step on all simulated data nodes: clients write, replicas replicate, FAILOVER
    /// advances, and commands blocked by an ended pause resume.
    pub(super) fn work(&mut self) {
        for node in 0..self.nodes.len() {
            let process = &self.processes[self.data_host(node)];
            if !process.is_running || process.is_stopped {
                continue;
            }
            match (self.nodes[node].fails_over, self.nodes[node].follows) {
                (Some((successor, until_ms)), _) => self.hand_over(node, successor, until_ms),
                (None, Some(primary)) => self.replicate(node, primary),
                (None, None) => self.write(node),
            }
            if !self.nodes[node].is_paused(self.clock.now_ms) {
                self.serve_waiting(node);
            }
        }
        self.clock.after(WORK_MS, Event::Work);
    }

    fn write(&mut self, node: usize) {
        let written = 1 + self.random.below(100);
        if !self.nodes[node].is_paused(self.clock.now_ms) {
            self.nodes[node].offset += written;
        }
    }

    /// Advances a simulated primary's FAILOVER command: once `successor` has caught up, the node
    /// becomes its replica and promotes it when it is reachable. Aborts if it has not caught up by
    /// `until_ms`, or no longer follows this node.
    fn hand_over(&mut self, node: usize, successor: IpAddr, until_ms: u64) {
        let host = self.host_of(successor).expect("a data node");
        let heir = host - self.settings.sentinels;
        let own_ip = self.processes[self.data_host(node)].ip;
        let process = &self.processes[host];
        let answers = process.is_running
            && !process.is_stopped
            && !self.network.partitions.separates(self.data_host(node), host);
        let is_heir = self.nodes[heir].follows == Some(own_ip);
        if self.nodes[node].follows.is_none() {
            let has_all = self.nodes[heir].offset == self.nodes[node].offset;
            if is_heir && self.nodes[heir].is_linked && has_all {
                self.nodes[node].follow(Some(successor));
            } else if self.clock.now_ms > until_ms {
                self.stay_primary(node);
            }
        } else if answers && is_heir {
            self.nodes[node].fails_over = None;
            self.nodes[heir].follow(None);
        } else if answers {
            self.stay_primary(node);
        }
    }

    /// Aborts a simulated data node's FAILOVER, leaving it a primary.
    pub(super) fn stay_primary(&mut self, node: usize) {
        self.nodes[node].fails_over = None;
        self.nodes[node].follow(None);
    }

    fn replicate(&mut self, node: usize, primary: IpAddr) {
        let host = self.data_host(node);
        let Some(from) = self.host_of(primary) else { return };
        let process = &self.processes[from];
        let source = &self.nodes[from - self.settings.sentinels];
        let (is_running, offset) = (process.is_running, source.offset);
        let feeds = is_running
            && !process.is_stopped
            && source.loads_until_ms <= self.clock.now_ms
            && !self.network.partitions.separates(host, from);
        let data = &mut self.nodes[node];
        if feeds {
            (data.offset, data.heard_ms, data.is_linked) = (offset, self.clock.now_ms, true);
        } else if !is_running || self.clock.now_ms > data.heard_ms + REPL_TIMEOUT_MS {
            data.is_linked = false;
        }
    }

    pub(super) fn serve_waiting(&mut self, node: usize) {
        let clients = &mut self.nodes[node].clients;
        let waiting = clients.iter_mut().filter(|(_, client)| !client.waiting.is_empty());
        let waiting: Vec<_> =
            waiting.map(|(wire, client)| (*wire, std::mem::take(&mut client.waiting))).collect();
        for (wire, commands) in waiting {
            commands.into_iter().for_each(|command| self.serve(node, wire, command));
        }
    }
}
