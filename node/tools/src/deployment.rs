//! A standalone server or a whole cluster, to which batches of single-key commands are sent.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use ringfort_client::{Endpoint, error_text};
use ringfort_resp::encode::write_command;
use ringfort_resp::slot::{SLOTS, slot_of};
use ringfort_resp::{RemoteError, Value};
use ringfort_routing::cluster_slots::redirection;
use ringfort_sort::ColdSort;

use crate::error::{Error, Result, retry};
use crate::members::{Member, slot_ranges};
use crate::server::{Server, is_unavailable};

pub struct Deployment {
    endpoint: Endpoint,
    wait: Duration,
    /// The primaries when the deployment was opened, and then the targets of redirections.
    servers: Vec<Server>,
    primaries_len: usize,
    /// Each slot's index in `servers`. Empty unless this is a cluster.
    owners: Vec<usize>,
    /// Empty unless this is a cluster. The primaries are first, in the order of `servers`.
    members: Vec<Member>,
}

/// Commands for one database, in order.
#[derive(Default)]
pub struct Batch {
    database: u32,
    bytes: Vec<u8>,
    keys: Vec<u8>,
    /// Each command's end in `bytes`, and its key's end in `keys`.
    ends: Vec<(usize, usize)>,
}

/// A batch that has been sent. Nothing else may use the deployment until it is finished.
pub struct SentBatch {
    batch: Batch,
    routes: Vec<Route>,
}

#[derive(Clone, Copy)]
struct Route {
    command: usize,
    server: usize,
    is_asking: bool,
}

impl Batch {
    pub fn new(database: u32) -> Batch {
        Batch { database, ..Batch::default() }
    }

    pub fn push(&mut self, key: &[u8], words: &[&[u8]]) {
        write_command(&mut self.bytes, words.iter().copied());
        self.keys.extend_from_slice(key);
        self.ends.push((self.bytes.len(), self.keys.len()));
    }

    pub fn database(&self) -> u32 {
        self.database
    }

    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn key(&self, at: usize) -> &[u8] {
        &self.keys[at.checked_sub(1).map_or(0, |before| self.ends[before].1)..self.ends[at].1]
    }

    fn command(&self, at: usize) -> &[u8] {
        &self.bytes[at.checked_sub(1).map_or(0, |before| self.ends[before].0)..self.ends[at].0]
    }
}

impl Deployment {
    pub fn open(endpoint: &Endpoint, wait: Duration) -> Result<Deployment> {
        Deployment::discover(Server::new(&endpoint.address, &endpoint.access), endpoint, wait)
    }

    /// Connects again. In a cluster, any node that is known will do.
    pub fn reopen(&self) -> Result<Deployment> {
        let mut opened = Deployment::open(&self.endpoint, self.wait);
        for member in &self.members {
            opened = opened.or_else(|_| {
                let seed = Server::of_member(member, &self.endpoint.access)?;
                Deployment::discover(seed, &self.endpoint, self.wait)
            });
        }
        opened
    }

    fn discover(mut seed: Server, endpoint: &Endpoint, wait: Duration) -> Result<Deployment> {
        let (mut owners, mut members) = (Vec::new(), Vec::new());
        let servers = match seed.info("server")?.mode() {
            "sentinel" => {
                return Err(Error::new(format!("{} is a sentinel, not a data node", seed.address)));
            }
            "cluster" => {
                members = seed.members()?;
                members.cold_sort_by_key(|it| it.slots.first().copied().unwrap_or(u16::MAX));
                let primaries = members.iter().take_while(|it| !it.slots.is_empty());
                owners = vec![usize::MAX; SLOTS];
                for (at, primary) in primaries.clone().enumerate() {
                    primary.slots.iter().for_each(|slot| owners[usize::from(*slot)] = at);
                }
                if let Some(slot) = owners.iter().position(|owner| *owner == usize::MAX) {
                    return Err(Error::temporary(format!(
                        "{}: slot {slot} has no owner",
                        seed.address
                    )));
                }
                primaries
                    .map(|it| Server::of_member(it, &endpoint.access))
                    .collect::<Result<_>>()?
            }
            _ => vec![seed],
        };
        let primaries_len = servers.len();
        Ok(Deployment { endpoint: endpoint.clone(), wait, servers, primaries_len, owners, members })
    }

    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Returns the servers that had slots when the deployment was opened, or the only server.
    pub fn primaries(&mut self) -> &mut [Server] {
        &mut self.servers[..self.primaries_len]
    }

    /// Returns the nodes of a cluster, starting with its primaries in their order.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Returns the number of keys in the database that the URL selects, or else in each.
    pub fn keys_by_database(&mut self) -> Result<BTreeMap<u32, u64>> {
        let only = self.endpoint.database;
        let mut totals = BTreeMap::new();
        for primary in self.primaries() {
            for (database, keys) in primary.probe_databases(only)? {
                *totals.entry(database).or_default() += keys;
            }
        }
        Ok(totals)
    }

    /// Returns a text that changes when a primary restarts or is demoted, so may have lost keys.
    pub fn processes(&mut self) -> Result<String> {
        let mut lines = Vec::new();
        for primary in self.primaries() {
            let (server, replication) = (primary.info("server")?, primary.info("replication")?);
            if replication.field("master_link_status") == Some("down") {
                return Err(Error::temporary(format!(
                    "the replica {} has not synced",
                    primary.address
                )));
            }
            lines.push(
                [server.field("run_id"), replication.field("role")]
                    .map(Option::unwrap_or_default)
                    .join(" "),
            );
        }
        lines.cold_sort();
        Ok(lines.join("\n"))
    }

    /// Returns a text that changes whenever slots move, even if they move back. Fails if they are
    /// moving key by key, or no longer are where they were when the deployment was opened.
    pub fn slot_map(&mut self) -> Result<String> {
        let mut lines = Vec::new();
        for (server, known) in self.servers[..self.primaries_len].iter_mut().zip(&self.members) {
            let own = server.members()?.swap_remove(0);
            if let Some(slot) = own.open_slots().next() {
                return Err(Error::temporary(format!(
                    "{known} is migrating slot {slot} key by key"
                )));
            }
            if own.slots != known.slots {
                return Err(Error::temporary(format!("the slots of {known} have changed")));
            }
            let slots: Vec<String> = slot_ranges(&own.slots).collect();
            lines.push(format!("{} {} {}", own.id, own.config_epoch, slots.join(" ")));
        }
        Ok(lines.join("\n"))
    }

    /// Returns one reply for each command. Replies may be errors, but not redirections.
    pub fn run(&mut self, batch: Batch) -> Result<Vec<Value>> {
        let sent = self.start(batch)?;
        Ok(self.finish(sent)?.1)
    }

    /// Sends a batch, so that the servers work on it while the caller does something else.
    pub fn start(&mut self, batch: Batch) -> Result<SentBatch> {
        let owner = |key| match self.owners.is_empty() {
            true => 0,
            false => self.owners[usize::from(slot_of(key).number())],
        };
        let route =
            |command| Route { command, server: owner(batch.key(command)), is_asking: false };
        let routes: Vec<Route> = (0..batch.len()).map(route).collect();
        self.send(&batch, &routes)?;
        Ok(SentBatch { batch, routes })
    }

    /// Collects the replies. Repeats the commands that were redirected or refused for the moment.
    pub fn finish(&mut self, sent: SentBatch) -> Result<(Batch, Vec<Value>)> {
        let SentBatch { batch, mut routes } = sent;
        let mut replies = vec![Value::Null; batch.len()];
        let mut is_sent = true;
        // The inner error ends the wait at once, but stays temporary for the caller.
        retry(self.wait.max(Duration::from_secs(1)), || {
            let sent =
                if std::mem::take(&mut is_sent) { Ok(()) } else { self.send(&batch, &routes) };
            match sent.and_then(|()| self.receive(&batch, &mut routes, &mut replies)) {
                Ok(Some(refusal)) => Err(refusal),
                outcome => Ok(outcome),
            }
        })
        .map_err(|timeout| Error::temporary(timeout.to_string()))??;
        Ok((batch, replies))
    }

    fn send(&mut self, batch: &Batch, routes: &[Route]) -> Result<()> {
        let mut requests = vec![Vec::new(); self.servers.len()];
        for route in routes {
            if route.is_asking {
                write_command(&mut requests[route.server], [&b"ASKING"[..]].into_iter());
            }
            requests[route.server].extend_from_slice(batch.command(route.command));
        }
        for (server, request) in self.servers.iter_mut().zip(requests) {
            if !request.is_empty() {
                server.select(batch.database)?;
                server.with(|connection| connection.send(&request))?;
            }
        }
        Ok(())
    }

    /// Stores the replies, and leaves in `routes` the commands to repeat. Returns the reason for one
    /// of them, if there are any.
    fn receive(
        &mut self,
        batch: &Batch,
        routes: &mut Vec<Route>,
        replies: &mut [Value],
    ) -> Result<Option<Error>> {
        let (mut reason, mut repeated_keys) = (None, HashSet::new());
        for route in std::mem::take(routes) {
            let server = &mut self.servers[route.server];
            if route.is_asking {
                server.with(|connection| connection.receive())?;
            }
            let reply = server.with(|connection| connection.receive())?;
            let key = batch.key(route.command);
            if let Value::Error(error) = &reply
                && let Some(again) = self.reroute(route, error)
            {
                let address = &self.servers[route.server].address;
                reason = Some(Error::temporary(format!("{address}: {}", error_text(error))));
                repeated_keys.insert(key);
                routes.push(again);
            } else if repeated_keys.contains(key)
                && let Some(reason) = reason.take()
            {
                // The commands on this key can no longer run in their order.
                return Err(reason);
            }
            replies[route.command] = reply;
        }
        Ok(reason)
    }

    /// Returns where to repeat a command that got `error`, or `None` if that is its final reply.
    fn reroute(&mut self, route: Route, error: &[u8]) -> Option<Route> {
        let code = RemoteError::of(error);
        if self.owners.is_empty() || !matches!(code, RemoteError::Moved | RemoteError::Ask) {
            return is_unavailable(error).then_some(route);
        }
        let asked = &self.servers[route.server].address;
        let (slot, address) = redirection(&[b"-", error].concat(), code, asked)?;
        let server =
            self.servers.iter().position(|it| it.address == address).unwrap_or_else(|| {
                self.servers.push(Server::new(&address, &self.endpoint.access));
                self.servers.len() - 1
            });
        if code == RemoteError::Moved {
            self.owners[usize::from(slot)] = server;
        }
        Some(Route { server, is_asking: code == RemoteError::Ask, ..route })
    }
}
