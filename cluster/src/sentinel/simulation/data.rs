//! A simulated data node, with only the behaviour that sentinels can observe: it answers their
//! queries, obeys their commands, and relays their hellos.

use std::fmt::Write;

use super::*;

/// The simulated time after which a simulated replica considers the link to a silent primary down.
const REPL_TIMEOUT_MS: u64 = 10_000;
const WORK_MS: u64 = 50;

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
    /// When the simulated node's CLIENT PAUSE ends. Writes and PUBLISH are blocked until then.
    paused_until_ms: u64,
    /// The target and catch-up deadline of the simulated node's running FAILOVER, which also blocks
    /// writes and PUBLISH.
    pub(super) fails_over: Option<(IpAddr, u64)>,
    pub(super) refuses_failover: bool,
    /// Further lines of INFO, for a scenario that needs fields which the simulation does not model.
    pub(super) more_info: &'static str,
    /// The number of SLAVEOF commands that have pointed the simulated node at a primary.
    pub(super) orders: u32,
    pub(super) clients: BTreeMap<SocketId, Client>,
}

#[derive(Debug, Default)]
pub(super) struct Client {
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

    fn clients_where(&self, is_so: impl Fn(SocketId, &Client) -> bool) -> Vec<SocketId> {
        self.clients.iter().filter(|(id, client)| is_so(**id, client)).map(|(id, _)| *id).collect()
    }

    fn follow(&mut self, follows: Option<IpAddr>) {
        if self.follows != follows {
            self.follows = follows;
            self.is_linked = false;
        }
    }
}

pub(super) fn ok() -> Value {
    Value::Simple(b"OK".to_vec())
}

fn error(text: &str) -> Value {
    Value::Error(text.as_bytes().to_vec())
}

impl World {
    pub(super) fn start_node(&mut self, node: usize) {
        let Node { disk, offset, priority, .. } = self.nodes[node];
        let run_id = format!("{:040x}", self.random.next());
        let heard_ms = self.clock.now_ms;
        self.nodes[node] = Node { run_id, offset, priority, heard_ms, ..Node::new(disk) };
    }

    /// Runs a command that has arrived on `socket` at a simulated data node, and sends the reply.
    /// Queues it instead inside MULTI, or if a write pause blocks it.
    pub(super) fn serve(&mut self, node: usize, socket: SocketId, command: Command) {
        let data = &mut self.nodes[node];
        let is_paused = data.is_paused(self.clock.now_ms);
        let client = data.clients.entry(socket).or_default();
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
                Value::Array(commands.iter().map(|each| self.execute(node, socket, each)).collect())
            }
            (_, Some(commands)) => {
                commands.push(command);
                Value::Simple(b"QUEUED".to_vec())
            }
            _ => self.execute(node, socket, &command),
        };
        self.send(socket, 0, Message::Reply(reply));
    }

    fn execute(&mut self, node: usize, socket: SocketId, command: &Command) -> Value {
        let now_ms = self.clock.now_ms;
        let own_ip = self.node_ip(node);
        let deadline = |ms: &str| now_ms + ms.parse::<u64>().expect("a number");
        let bulk = |bytes: &[u8]| Value::Bulk(bytes.to_vec());
        // Only a hello message may be invalid UTF-8, and it is taken from `command`.
        let words: Vec<&str> =
            command.iter().map(|word| str::from_utf8(word).unwrap_or_default()).collect();
        let data = &mut self.nodes[node];
        match words[..] {
            ["PING"] => return Value::Simple(b"PONG".to_vec()),
            ["INFO"] => return Value::Bulk(self.info(node).into_bytes()),
            ["PUBLISH", _, _] => {
                let message = vec![bulk(b"message"), bulk(&command[1]), bulk(&command[2])];
                let listeners = data.clients_where(|_, client| client.listens);
                for socket in &listeners {
                    self.send(*socket, 0, Message::Reply(Value::Array(message.clone())));
                }
                return Value::Integer(listeners.len() as i64);
            }
            ["SUBSCRIBE", _] => {
                data.clients.entry(socket).or_default().listens = true;
                return Value::Array(vec![
                    bulk(b"subscribe"),
                    bulk(&command[1]),
                    Value::Integer(1),
                ]);
            }
            ["SLAVEOF", ..] if data.fails_over.is_some() => {
                return error("ERR REPLICAOF not allowed while failing over.");
            }
            ["SLAVEOF", "NO", "ONE"] => data.follow(None),
            ["SLAVEOF", host, _] => {
                data.follow(Some(host.parse().expect("an address")));
                assert_ne!(data.follows, Some(own_ip), "told to follow itself");
                data.orders += 1;
            }
            ["FAILOVER", "TO", ..] if data.refuses_failover => {
                return error("ERR FAILOVER target HOST and PORT is not a replica.");
            }
            ["FAILOVER", "TO", host, _, "TIMEOUT", ms] => {
                data.fails_over = Some((host.parse().expect("an address"), deadline(ms)));
            }
            ["FAILOVER", "ABORT"] if data.fails_over.is_some() => self.stay_primary(node),
            ["FAILOVER", "ABORT"] => return error("ERR No failover in progress."),
            ["CONFIG", "REWRITE"] => data.disk = data.follows,
            // Disconnects all subscribers or all normal clients, except the requesting client.
            ["CLIENT", "KILL", "TYPE", kind] => {
                let listens = kind == "pubsub";
                let killed = data
                    .clients_where(|other, client| other != socket && client.listens == listens);
                data.clients.retain(|other, _| !killed.contains(other));
                killed.iter().for_each(|socket| self.hang_up(*socket, 1));
                return Value::Integer(killed.len() as i64);
            }
            ["CLIENT", "PAUSE", ms, "WRITE"] => data.paused_until_ms = deadline(ms),
            ["CLIENT", "UNPAUSE"] => data.paused_until_ms = 0,
            ["AUTH", ..] | ["CLIENT", "SETNAME", _] => {}
            _ => unreachable!("no sentinel sends {words:?}"),
        }
        ok()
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
        let replicas = (0..self.nodes.len()).filter(|other| self.feeds(node, *other));
        for (at, ip) in replicas.map(|other| self.node_ip(other)).enumerate() {
            let _ = write!(text, "slave{at}:ip={ip},port={PORT},state=online,offset=0,lag=0\r\n");
        }
        let state = if data.fails_over.is_some() { "waiting-for-sync" } else { "no-failover" };
        let _ =
            write!(text, "master_failover_state:{state}\r\nmaster_repl_offset:{}\r\n", data.offset);
        text + data.more_info
    }

    /// Whether `replica` has a working link to `node`.
    fn feeds(&self, node: usize, replica: usize) -> bool {
        self.nodes[replica].follows == Some(self.node_ip(node)) && self.nodes[replica].is_linked
    }

    /// Whether the process on `host` answers the data node `node`.
    fn answers(&self, host: Host, node: usize) -> bool {
        let is_separated = self.network.partitions.separates(self.data_host(node), host);
        self.processes[host].is_active() && !is_separated
    }

    /// Runs one step on all simulated data nodes: clients write, replicas replicate, FAILOVER
    /// advances, and commands blocked by an ended pause resume.
    pub(super) fn work(&mut self) {
        for node in 0..self.nodes.len() {
            if !self.processes[self.data_host(node)].is_active() {
                continue;
            }
            match (self.nodes[node].fails_over, self.nodes[node].follows) {
                (Some((successor, until_ms)), _) => self.hand_over(node, successor, until_ms),
                _ if self.has_shard => {}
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
        let data = &self.nodes[node];
        let has_caught_up = self.feeds(node, heir) && self.nodes[heir].offset == data.offset;
        match data.follows {
            None if has_caught_up => self.nodes[node].follows = Some(successor),
            None if self.clock.now_ms > until_ms => self.stay_primary(node),
            None => {}
            // In a shard, FAILOVER ends when the successor has accepted the node as a replica.
            Some(_) if self.has_shard && data.is_linked => self.nodes[node].fails_over = None,
            Some(_) if self.has_shard || !self.answers(host, node) => {}
            Some(_) if self.nodes[heir].follows == Some(self.node_ip(node)) => {
                self.nodes[node].fails_over = None;
                self.nodes[heir].follow(None);
            }
            Some(_) => self.stay_primary(node),
        }
    }

    /// Aborts a simulated data node's FAILOVER, leaving it a primary.
    pub(super) fn stay_primary(&mut self, node: usize) {
        self.nodes[node].fails_over = None;
        self.nodes[node].follow(None);
    }

    fn replicate(&mut self, node: usize, primary: IpAddr) {
        let Some(from) = self.host_of(primary) else { return };
        let feeds = self.answers(from, node);
        let is_running = self.processes[from].is_running;
        let offset = self.nodes[from - self.settings.sentinels].offset;
        let data = &mut self.nodes[node];
        if feeds {
            data.offset = offset;
            data.heard_ms = self.clock.now_ms;
            data.is_linked = true;
        } else if !is_running || self.clock.now_ms > data.heard_ms + REPL_TIMEOUT_MS {
            data.is_linked = false;
        }
    }

    fn serve_waiting(&mut self, node: usize) {
        let mut waiting = Vec::new();
        for (socket, client) in &mut self.nodes[node].clients {
            waiting.extend(client.waiting.drain(..).map(|command| (*socket, command)));
        }
        waiting.into_iter().for_each(|(socket, command)| self.serve(node, socket, command));
    }
}
