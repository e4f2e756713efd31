//! Commands on keys of several backends that the proxy cannot simply split: reads that it computes,
//! and pops and stream reads that it tries key by key. Each runs as a task.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use ringfort_commands::table::{Command, OwnedCommand};
use ringfort_core::account::Reservation;
use ringfort_resp::error::Error;
use ringfort_resp::{RemoteError, Value};
use ringfort_routing::compute::Copies;
use ringfort_routing::per_key;
use ringfort_routing::support::{self, Support};
use ringfort_server::access::{CallSite, Sender};
use ringfort_server::calls::{Answer, Calls};
use ringfort_server::outgoing::encoded;
use ringfort_server::tasks::{blocking, sleep_ms};
use ringfort_server::{ConnectionId, Role, Unblock};

use super::own_upstreams::null_array;
use super::queries::{checked, integer};
use super::stream_start::last_id;
use super::upstream::{Origin, PendingCommand, UpstreamKind};
use super::{Handle, Proxy};

/// The pause between two probes of a key on which clients are blocked.
const PROBE_MS: u64 = 10;

/// How long a command goes on after its client's input has ended. The client may still be reading,
/// but if it has left, an element that is popped for it is lost.
const AFTER_END_US: u64 = 100_000;

/// Larger values are processed on a background thread, so that other clients do not wait.
const INLINE_BYTES_MAX: usize = 16 << 10;

/// How many values of unknown size a command requests at once. A client can have as many GETs in
/// flight.
const UNMEASURED_KEYS_MAX: usize = 32;

/// The database and the encoded command that tell whether a key has data.
type Probe = (u16, Vec<u8>);

#[derive(Default)]
pub struct Across {
    /// The tasks' commands that have no reply yet.
    pub requests: Calls<Vec<u8>>,
    /// The calls of the blocked clients, which share their probes.
    probes: HashMap<Probe, BTreeSet<u64>>,
}

/// A client's command, and the settings of its connection.
struct Task {
    worker: Handle,
    command: OwnedCommand,
    kind: UpstreamKind,
    origin: Origin,
    began_us: u64,
}

/// The keys of a command that exist, each with its dump.
struct Fetched {
    values: Vec<(Vec<u8>, Vec<u8>)>,
    reservation: Reservation,
}

impl Proxy {
    pub(super) fn runs_across(command: &Command) -> bool {
        matches!(support::of(command.spec), Support::Computed | Support::PerKey)
    }

    /// Starts a command for which [`Proxy::runs_across`] is true. The client's later commands must
    /// wait for its reply.
    pub(super) fn run_across(&mut self, command: OwnedCommand, kind: UpstreamKind, origin: Origin) {
        let is_computed = support::of(command.spec) == Support::Computed;
        let kind = UpstreamKind { reads_replicas: kind.reads_replicas && is_computed, ..kind };
        let worker = self.server.handle();
        let began_us = self.server.now().mono_us;
        let task = Task { worker, command, kind, origin, began_us };
        self.server.spawn(async move {
            let reply = if is_computed { task.compute().await } else { task.try_keys().await };
            let mut proxy = task.worker.borrow_mut();
            match reply {
                Ok(reply) => proxy.answer(origin, &reply),
                Err(error) => proxy.answer_error(origin, &error.0),
            }
        });
    }

    /// Sends a command on `key` like a client's, with redirections and retries. It is a pop for the
    /// client `taker`, or else a read.
    fn request(
        &mut self,
        kind: UpstreamKind,
        key: &[u8],
        command: Vec<u8>,
        taker: Option<(ConnectionId, u32)>,
    ) -> Answer<Vec<u8>> {
        let (call, answer) = self.across.requests.expect();
        let waiting = PendingCommand::new(Origin::Task { call, taker }, self.server.now().mono_us);
        let place = self.places.place_of(key);
        self.submit_shared(
            kind,
            place,
            command,
            PendingCommand { is_read: taker.is_none(), is_write: taker.is_some(), ..waiting },
        );
        answer
    }
}

/// Whether `reply` ends the command. A blocked client ignores keys of other types.
fn has_found(reply: &[u8], has_blocked: bool) -> bool {
    let is_wrong_type =
        reply.strip_prefix(b"-").map(RemoteError::of) == Some(RemoteError::WrongType);
    !(per_key::is_nothing(reply) || has_blocked && is_wrong_type)
}

fn check_fetch_limit(bytes: usize, bytes_max: usize) -> Result<(), Error> {
    if bytes <= bytes_max {
        return Ok(());
    }
    Err(Error::text(format!(
        "ERR the proxy would have to fetch {bytes} bytes from several backends, but 'backend \
         fetch-limit' is {bytes_max}. Raise it, or keep the keys together with a hash tag"
    )))
}

async fn reply_of(answer: Answer<Vec<u8>>) -> Vec<u8> {
    answer.await.expect("a request has no deadline")
}

async fn value_of(answer: Answer<Vec<u8>>) -> Result<Value, Error> {
    let reply = reply_of(answer).await;
    match Value::parse(&reply) {
        Some(value) => checked(value),
        None => Err(Error::new("ERR a value is too large to be combined by the proxy")),
    }
}

/// Sends the read-only command `words` to the node that has `key`, and returns its reply.
pub async fn read_value(
    worker: &Handle,
    kind: UpstreamKind,
    key: &[u8],
    words: &[&[u8]],
) -> Result<Value, Error> {
    let answer = worker.borrow_mut().request(kind, key, encoded(words.iter().copied()), None);
    value_of(answer).await
}

impl Task {
    fn read(&self, key: &[u8], command: Vec<u8>) -> Answer<Vec<u8>> {
        self.worker.borrow_mut().request(self.kind, key, command, None)
    }

    /// Returns the memory that the values of `keys` use, or `None` if a backend refuses to tell.
    async fn measure(&self, keys: &[&[u8]]) -> Result<Option<usize>, Error> {
        let mut answers = Vec::new();
        for &key in keys {
            let words = [&b"MEMORY"[..], b"USAGE", key, b"SAMPLES", b"0"];
            answers.push(self.read(key, encoded(words)));
        }
        let mut bytes = 0usize;
        for answer in answers {
            match value_of(answer).await {
                Ok(size) => bytes = bytes.saturating_add(integer(&size) as usize),
                Err(error) if self.worker.borrow().has_timed_out(self.began_us) => {
                    return Err(error);
                }
                Err(_) => return Ok(None),
            }
        }
        Ok(Some(bytes))
    }

    /// Fetches the dumps of the command's keys within `backend fetch-limit`. Their sizes are
    /// requested first, because a shared connection must be read whatever arrives on it. Without
    /// the sizes, a few values are fetched at a time, and count as they arrive.
    async fn fetch(&self) -> Result<Fetched, Error> {
        let keys: BTreeSet<&[u8]> = self.command.get().keys().collect();
        let keys = Vec::from_iter(keys);
        let shared = Arc::clone(&self.worker.borrow().shared);
        let bytes_max = shared.backends.fetch_bytes_max;
        let measured_bytes = self.measure(&keys).await?;
        let mut bytes = measured_bytes.unwrap_or(0);
        check_fetch_limit(bytes, bytes_max)?;
        let mut reservation = shared.fetched.reserve(bytes, bytes_max).await;
        let batch_len = if measured_bytes.is_some() { usize::MAX } else { UNMEASURED_KEYS_MAX };
        let mut values = Vec::new();
        for batch in keys.chunks(batch_len) {
            let mut answers = Vec::new();
            for &key in batch {
                answers.push((key, self.read(key, encoded([&b"DUMP"[..], key]))));
            }
            for (key, answer) in answers {
                let Value::Bulk(payload) = value_of(answer).await? else { continue };
                if measured_bytes.is_none() {
                    bytes += payload.len();
                    check_fetch_limit(bytes, bytes_max)?;
                    reservation.add(payload.len() as isize);
                }
                values.push((key.to_vec(), payload));
            }
        }
        Ok(Fetched { values, reservation })
    }

    async fn compute(&self) -> Result<Vec<u8>, Error> {
        let Fetched { values, reservation: _reservation } = self.fetch().await?;
        let is_small = values.iter().map(|(_, dump)| dump.len()).sum::<usize>() <= INLINE_BYTES_MAX
            && self.command.spec.name != "lcs";
        let command = self.command.clone();
        let protocol = self.kind.protocol;
        let hasher = self.worker.borrow().shared.hasher.clone();
        let now_ms = self.worker.borrow().server.now().wall_ms;
        let run = move || {
            let mut copies = Copies::new(hasher, now_ms);
            values.into_iter().try_for_each(|(key, payload)| copies.add(&key, &payload))?;
            Ok(copies.run(&command.get(), protocol)?.expect("the command does not block"))
        };
        match is_small {
            true => run(),
            false => blocking(&self.worker, run)
                .await
                .map_err(|error| Error::text(format!("ERR {error}")))?,
        }
    }

    async fn try_keys(&self) -> Result<Vec<u8>, Error> {
        let command = self.command.get();
        let now = self.worker.borrow().server.now();
        // A run without keys checks the arguments, and tells how long the command blocks.
        let hasher = self.worker.borrow().shared.hasher.clone();
        let deadline_us =
            match Copies::new(hasher, now.wall_ms).run(&command, self.kind.protocol)? {
                Ok(_) => Some(0),
                Err(wait) => wait.deadline.map(|at_ms| {
                    now.mono_us.saturating_add(((at_ms - now.wall_ms) as u64).saturating_mul(1000))
                }),
            };
        let is_read = Proxy::only_reads(command.spec);
        let mut probes = match is_read {
            true => self.stream_reads().await?,
            false => command.keys().map(|key| (key, encoded([&b"EXISTS"[..], key]))).collect(),
        };
        let mut has_blocked = false;
        loop {
            let found = match is_read {
                true => self.read_streams(&probes, has_blocked).await?,
                false => self.pop(has_blocked).await?,
            };
            has_blocked = true;
            if let Some(reply) = found {
                return Ok(reply);
            }
            if is_read {
                // A stream for which `+` has found nothing is empty, and all its entries will be new.
                let streams = probes.iter_mut().zip(per_key::streams(&command));
                for ((key, read), _) in streams.filter(|(_, (_, id))| *id == b"+") {
                    *read = per_key::read(&command, key, b"0");
                }
            }
            let is_due = deadline_us.is_some_and(|us| us <= ringfort_net::clock::monotonic_us());
            if is_due || !self.wait_for_data(&probes, deadline_us).await? {
                return Ok(null_array(self.kind.protocol).to_vec());
            }
        }
    }

    /// Returns the connection of the client, if it is still there and may still run the command.
    fn check_client(&self) -> Result<(ConnectionId, u32), Error> {
        let Origin::Client { index, generation, .. } = self.origin else {
            unreachable!("no client")
        };
        let proxy = &mut *self.worker.borrow_mut();
        let is_late = proxy.server.now().mono_us > self.began_us + AFTER_END_US;
        let client = proxy.server.connection_of(index, generation).ok_or(Error::UNBLOCKED)?;
        if is_late && client.has_ended() {
            proxy.close_connection(index);
            return Err(Error::UNBLOCKED);
        }
        let sender = Sender::Client(client.id());
        let database = client.session().database;
        if let Some(user) = client.session().restricted_user().cloned() {
            proxy.server.enforce(
                sender,
                &user,
                &self.command.get(),
                database,
                CallSite::TopLevel,
            )?;
        }
        Ok((index, generation))
    }

    async fn pop(&self, has_blocked: bool) -> Result<Option<Vec<u8>>, Error> {
        let command = self.command.get();
        for key in command.keys() {
            let taker = self.check_client()?;
            let pop = per_key::pop(&command, key);
            let answer = self.worker.borrow_mut().request(self.kind, key, pop, Some(taker));
            let reply = reply_of(answer).await;
            if has_found(&reply, has_blocked) {
                return Ok(Some(per_key::popped(&command, key, &reply)));
            }
        }
        Ok(None)
    }

    /// Returns each stream with the command that reads it. `$` becomes its last ID.
    async fn stream_reads(&self) -> Result<Vec<(&[u8], Vec<u8>)>, Error> {
        let command = self.command.get();
        let mut reads = Vec::new();
        for (key, id) in per_key::streams(&command) {
            let mut id = id.to_vec();
            if id == b"$" {
                id = last_id(&self.worker, self.kind, key).await?;
            }
            reads.push((key, per_key::read(&command, key, &id)));
        }
        Ok(reads)
    }

    async fn read_streams(
        &self,
        reads: &[(&[u8], Vec<u8>)],
        has_blocked: bool,
    ) -> Result<Option<Vec<u8>>, Error> {
        let answers: Vec<_> =
            reads.iter().map(|(key, read)| self.read(key, read.clone())).collect();
        let mut replies = Vec::new();
        for answer in answers {
            let reply = reply_of(answer).await;
            if has_found(&reply, has_blocked) {
                replies.push(reply);
            }
        }
        self.check_client()?;
        Ok(per_key::merge_reads(&replies, self.kind.protocol))
    }

    /// Blocks the client until one of the `probes` finds something. Returns false after a timeout.
    async fn wait_for_data(
        &self,
        probes: &[(&[u8], Vec<u8>)],
        deadline_us: Option<u64>,
    ) -> Result<bool, Error> {
        let client = self.check_client()?;
        let blocked = Block::begin(&self.worker, client, deadline_us)?;
        let call = blocked.call;
        let database = self.kind.database;
        for (key, command) in probes {
            let proxy = &mut *self.worker.borrow_mut();
            let probe = (database, command.clone());
            if !proxy.across.probes.contains_key(&probe) {
                let task = run_probe(self.worker.clone(), self.kind, key.to_vec(), probe.clone());
                proxy.server.spawn(task);
            }
            proxy.across.probes.entry(probe).or_default().insert(call);
        }
        let end = blocked.end().await;
        for (_, command) in probes {
            let probes = &mut self.worker.borrow_mut().across.probes;
            probes.entry((database, command.clone())).and_modify(|calls| _ = calls.remove(&call));
        }
        Ok(end? == BlockEnd::Woken)
    }
}

/// Repeats a probe while clients wait for it, and wakes them in the order of their arrival.
async fn run_probe(worker: Handle, kind: UpstreamKind, key: Vec<u8>, probe: Probe) {
    loop {
        sleep_ms(&worker, PROBE_MS).await;
        let answer = worker.borrow_mut().request(kind, &key, probe.1.clone(), None);
        let has_data = !per_key::is_nothing(&reply_of(answer).await);
        let proxy = &mut *worker.borrow_mut();
        if has_data || proxy.across.probes[&probe].is_empty() {
            let calls = proxy.across.probes.remove(&probe).into_iter().flatten();
            return calls.for_each(|call| proxy.server.calls_mut().finish(call, ()));
        }
    }
}

/// A client's wait in the proxy itself, which CLIENT UNBLOCK and a disconnect end.
pub struct Block {
    worker: Handle,
    client: (ConnectionId, u32),
    call: u64,
    answer: Answer,
}

#[derive(PartialEq, Eq)]
pub enum BlockEnd {
    Woken,
    Deadline,
    /// CLIENT UNBLOCK asks for the reply of a timeout.
    Unblocked,
}

impl Block {
    pub fn begin(
        worker: &Handle,
        client: (ConnectionId, u32),
        deadline_us: Option<u64>,
    ) -> Result<Block, Error> {
        let proxy = &mut *worker.borrow_mut();
        if proxy.server.connection_of(client.0, client.1).ok_or(Error::UNBLOCKED)?.has_ended() {
            proxy.close_connection(client.0);
            return Err(Error::UNBLOCKED);
        }
        let (call, answer) = proxy.server.calls_mut().expect();
        deadline_us.into_iter().for_each(|us| proxy.server.calls_mut().limit(call, us));
        proxy.server.connection(client.0).expect("checked above").block_on(call);
        Ok(Block { worker: worker.clone(), client, call, answer })
    }

    pub async fn end(self) -> Result<BlockEnd, Error> {
        let is_woken = self.answer.await.is_some();
        let proxy = &mut *self.worker.borrow_mut();
        let (index, generation) = self.client;
        let client = proxy.server.connection_of(index, generation).ok_or(Error::UNBLOCKED)?;
        let _ = client.end_blocking();
        match client.take_unblocked() {
            Some(Unblock::Timeout) => Ok(BlockEnd::Unblocked),
            Some(Unblock::Error | Unblock::RoleChanged) => Err(Error::UNBLOCKED),
            None => Ok(if is_woken { BlockEnd::Woken } else { BlockEnd::Deadline }),
        }
    }
}
