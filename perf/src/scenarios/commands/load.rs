//! Sets up one workload on a server, and sends its requests.
//!
//! Unlike `generator.rs`, a measurement starts and ends with no request in flight. It is too short
//! to ignore unfinished batches, whose CPU time would be counted without their requests. Requests
//! are expanded in advance, so their numbers need no fixed width.

use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use super::deployment::{DeployedServer, Deployment};
use super::template::{Bindings, Template, parse_size};
use super::workload::{Pattern, Workload};
use crate::client::{Client, Reply};
use crate::error::Failure;
use crate::replies::{ReplyCounter, ReplyCounts};

/// Long enough for a command with a superlinear cost to appear in the report as a figure.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// The connections cycle through about this many requests in total, times the scale.
const POOL_REQUESTS: usize = 50_000;
/// Limits the pool for large requests. Each connection has at least one batch.
const POOL_BYTES: usize = 8 << 20;
/// Enlarges the pool for a full cache, which must have evicted a key before the pool repeats it.
const FULL_CACHE_POOL_FACTOR: usize = 8;

/// A workload with its templates parsed, ready to be measured on several servers.
pub struct PreparedWorkload {
    workload: &'static Workload,
    scale: usize,
    setup_commands: Vec<u8>,
    setup_count: u64,
    request: Template,
    reply_size: Option<u64>,
    greeting: Template,
    /// The command of the subscribers, consumers or readers. Empty if there are none.
    listen_command: Template,
    /// For each connection, the batches that it cycles through.
    batches: Vec<Vec<Vec<u8>>>,
    /// The value of `<reply>` in `batches`. It can differ between servers, as DUMP's does.
    setup_reply: Option<Vec<u8>>,
}

impl PreparedWorkload {
    pub fn new(workload: &'static Workload, scale: u64) -> Result<Self, Failure> {
        let setup = Template::parse(workload.setup, scale)?;
        let mut setup_commands = Vec::new();
        // No load connection has this number, so its random sequence is independent.
        setup.expand(&mut Bindings::new(workload.connections as u64, b""), &mut setup_commands);
        let parse_reply_size = |text| {
            parse_size(text, scale).ok_or_else(|| Failure::Setup(format!("invalid size: {text}")))
        };
        Ok(PreparedWorkload {
            workload,
            scale: scale as usize,
            setup_commands,
            setup_count: setup.command_count(),
            request: Template::parse(workload.request, scale)?,
            reply_size: workload.reply_size.map(parse_reply_size).transpose()?,
            greeting: Template::parse(workload.greeting, scale)?,
            listen_command: Template::parse(workload.pattern.listeners().1, scale)?,
            batches: Vec::new(),
            setup_reply: None,
        })
    }

    /// Returns the CPU time per request of a server, which must be empty, in µs. Sends at least one
    /// batch per connection, however short `window` is. Fails on any unexpected reply.
    pub fn measure(&mut self, deployed: &DeployedServer, window: Duration) -> Result<f64, Failure> {
        let server = deployed.server();
        let reply = self.set_up(&mut server.client()?)?;
        if self.setup_reply.as_ref() != Some(&reply) {
            let connections = 0..self.workload.connections as u64;
            self.batches = connections.map(|number| self.expand_batches(number, &reply)).collect();
            self.setup_reply = Some(reply);
        }
        let mut driver = Driver::connect(self, server.port)?;
        driver.run(window / 10)?;
        deployed.wait_for_replica()?;
        let before_ns = server.cpu_ns()?;
        let requests = driver.run(window)?;
        deployed.wait_for_replica()?;
        let used_ns = server.cpu_ns()?.saturating_sub(before_ns);
        deployed.check_evictions()?;
        if self.workload.expects_invalidations && driver.invalidations == 0 {
            return Err(Failure::Setup("no invalidation message arrived".into()));
        }
        match used_ns {
            0 => Err(Failure::Setup("no CPU time was recorded; increase --seconds".into())),
            cpu_ns => Ok(cpu_ns as f64 / 1_000.0 / requests as f64),
        }
    }

    /// Sends the set-up commands, and returns the last bulk string among the replies.
    fn set_up(&self, client: &mut Client) -> Result<Vec<u8>, Failure> {
        // Servers buffer replies without limit for a normal client, so one pipeline cannot deadlock.
        client.send(&self.setup_commands).map_err(Failure::io("sending the set-up"))?;
        let mut last = Vec::new();
        for _ in 0..self.setup_count {
            match client.reply().map_err(Failure::io("reading the set-up's replies"))? {
                Reply::Error(error) => {
                    return Err(Failure::Setup(format!("the set-up returned {error}")));
                }
                Reply::Bulk(Some(bytes)) if self.workload.request.contains("<reply>") => {
                    last = bytes;
                }
                _ => {}
            }
        }
        Ok(last)
    }

    fn expand_batches(&self, connection: u64, setup_reply: &[u8]) -> Vec<Vec<u8>> {
        let Workload { connections, pipeline, deployment, .. } = *self.workload;
        let factor =
            if deployment == Deployment::FullCache { FULL_CACHE_POOL_FACTOR } else { self.scale };
        let share = |total: usize| total * factor / connections;
        let count = if self.request.is_random() { share(POOL_REQUESTS) / pipeline } else { 1 };
        let mut bindings = Bindings::new(connection, setup_reply);
        let (mut batches, mut bytes) = (Vec::new(), 0);
        while batches.len() < count.max(1) && bytes < share(POOL_BYTES) {
            let mut batch = Vec::new();
            (0..pipeline).for_each(|_| self.request.expand(&mut bindings, &mut batch));
            bytes += batch.len();
            batches.push(batch);
        }
        batches
    }
}

/// The connections of one measurement. One thread drives them all.
struct Driver<'a> {
    prepared: &'a PreparedWorkload,
    port: u16,
    poll: Poll,
    /// The connections that send requests, followed by the listeners: subscribers, consumers or
    /// readers.
    connections: Vec<Connection<'a>>,
    buffer: Vec<u8>,
    /// The replies and messages that all connections together still expect.
    outstanding: u64,
    requests_sent: u64,
    /// The number of push messages that the connections that send requests have received.
    invalidations: u64,
}

struct Connection<'a> {
    stream: TcpStream,
    unsent: &'a [u8],
    batches_sent: usize,
    replies_due: u64,
    /// The number of replies that a listener has received to its blocking command.
    received: u64,
    counter: ReplyCounter,
}

impl<'a> Driver<'a> {
    fn connect(prepared: &'a PreparedWorkload, port: u16) -> Result<Self, Failure> {
        let Workload { connections: senders, pattern, .. } = *prepared.workload;
        let mut driver = Driver {
            prepared,
            port,
            poll: Poll::new().map_err(Failure::io("creating an epoll instance"))?,
            connections: Vec::new(),
            buffer: vec![0; 256 * 1024],
            outstanding: 0,
            requests_sent: 0,
            invalidations: 0,
        };
        for index in 0..senders + pattern.listeners().0 {
            let connection = Connection {
                stream: driver.open(index)?,
                unsent: &[],
                batches_sent: 0,
                replies_due: 0,
                received: 0,
                counter: ReplyCounter::default(),
            };
            driver.connections.push(connection);
            if index < senders {
                continue;
            }
            driver.listen(index)?;
            if matches!(pattern, Pattern::Subscribers(..)) {
                // Waiting for each confirmation also keeps the accept queue from overflowing.
                driver.outstanding += 1;
                driver.drain(None)?;
            }
        }
        Ok(driver)
    }

    fn open(&self, index: usize) -> Result<TcpStream, Failure> {
        let mut stream = Client::open(self.port).map_err(Failure::io("opening a connection"))?;
        self.greet(&mut stream, index)?;
        let register = || {
            stream.set_nonblocking(true)?;
            let mut stream = TcpStream::from_std(stream);
            let interest = Interest::READABLE | Interest::WRITABLE;
            self.poll.registry().register(&mut stream, Token(index), interest)?;
            Ok(stream)
        };
        register().map_err(Failure::io("registering a connection"))
    }

    /// Sends the workload's greeting on a blocking stream, and waits for the replies.
    fn greet(&self, stream: &mut std::net::TcpStream, index: usize) -> Result<(), Failure> {
        let greeting = &self.prepared.greeting;
        let mut commands = Vec::new();
        greeting.expand(&mut Bindings::new(index as u64, b""), &mut commands);
        stream.write_all(&commands).map_err(Failure::io("sending the greeting"))?;
        let mut counter = ReplyCounter::default();
        let mut replies = 0;
        while replies < greeting.command_count() {
            let mut buffer = [0; 1024];
            let count = stream.read(&mut buffer).map_err(Failure::io("reading replies"))?;
            replies += count_replies(&mut counter, &buffer[..count])?.replies;
        }
        Ok(())
    }

    /// Sends the command of the listener at `index`. Its `<c>` counts the listeners from 0.
    fn listen(&mut self, index: usize) -> Result<(), Failure> {
        let connection = &mut self.connections[index];
        let number = index - self.prepared.workload.connections;
        let mut bindings = Bindings::new(number as u64, b"");
        bindings.received = connection.received;
        let mut command = Vec::new();
        self.prepared.listen_command.expand(&mut bindings, &mut command);
        // The command is short and the socket's send buffer is empty, so the write cannot block.
        connection.stream.write_all(&command).map_err(Failure::io("sending a listener's command"))
    }

    /// Sends requests for `duration`, waits for all replies, and returns the number of requests.
    fn run(&mut self, duration: Duration) -> Result<u64, Failure> {
        let Workload { connections: senders, pattern, .. } = *self.prepared.workload;
        let deadline = Instant::now() + duration;
        self.requests_sent = 0;
        while self.requests_sent == 0 || Instant::now() < deadline {
            for index in 0..senders {
                if pattern == Pattern::Reconnect {
                    self.connections[index].stream = self.open(index)?;
                }
                self.send_batch(index)?;
            }
            // The other patterns run in lockstep. Senders would otherwise outrun the receivers,
            // and the server's queues and output buffers would grow.
            self.drain((pattern == Pattern::ClosedLoop).then_some(deadline))?;
        }
        Ok(self.requests_sent)
    }

    /// Handles events until nothing is outstanding. Until `refill_until`, a connection sends its
    /// next batch as soon as the previous one is answered.
    fn drain(&mut self, refill_until: Option<Instant>) -> Result<(), Failure> {
        let mut events = Events::with_capacity(256);
        while self.outstanding > 0 {
            match self.poll.poll(&mut events, Some(REPLY_TIMEOUT)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                other => other.map_err(Failure::io("waiting for replies"))?,
            }
            if events.is_empty() {
                return Err(Failure::Setup(format!("no reply for {} s", REPLY_TIMEOUT.as_secs())));
            }
            let refills = refill_until.is_some_and(|deadline| Instant::now() < deadline);
            for event in &events {
                let index = event.token().0;
                self.connections[index].flush()?;
                if event.is_readable() {
                    self.receive(index, refills)?;
                }
            }
        }
        Ok(())
    }

    fn receive(&mut self, index: usize, refills: bool) -> Result<(), Failure> {
        let workload = self.prepared.workload;
        let connection = &mut self.connections[index];
        let counts = connection.read_replies(&mut self.buffer)?;
        if counts.nulls > 0 && !workload.allows_null {
            return Err(Failure::Setup("a request returned null or an empty array".into()));
        }
        let is_sender = index < workload.connections;
        let mut replies = counts.replies;
        if is_sender {
            self.invalidations += counts.pushes;
        } else {
            replies += counts.pushes;
        }
        if replies == 0 {
            return Ok(());
        }
        let excess = || Failure::Setup("more replies than requests".into());
        self.outstanding = self.outstanding.checked_sub(replies).ok_or_else(excess)?;
        if is_sender {
            connection.replies_due =
                connection.replies_due.checked_sub(replies).ok_or_else(excess)?;
            if connection.replies_due > 0 {
                return Ok(());
            }
            connection.check_last_reply(self.prepared.reply_size)?;
            if refills {
                self.send_batch(index)?;
            }
        } else if matches!(workload.pattern, Pattern::Consumers(..) | Pattern::Readers(..)) {
            connection.received += replies;
            self.listen(index)?;
        }
        Ok(())
    }

    fn send_batch(&mut self, index: usize) -> Result<(), Failure> {
        let PreparedWorkload { workload, batches, request, .. } = self.prepared;
        let (connection, batches) = (&mut self.connections[index], &batches[index]);
        let requests = workload.pipeline as u64;
        connection.unsent = &batches[connection.batches_sent % batches.len()];
        connection.batches_sent += 1;
        connection.replies_due = requests * request.command_count();
        self.outstanding += connection.replies_due + requests * workload.pattern.deliveries();
        self.requests_sent += requests;
        connection.flush()
    }
}

impl Connection<'_> {
    fn flush(&mut self) -> Result<(), Failure> {
        while !self.unsent.is_empty() {
            match self.stream.write(self.unsent) {
                Ok(count) => self.unsent = &self.unsent[count..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(Failure::io("sending requests")(error)),
            }
        }
        Ok(())
    }

    /// Reads all available input, and counts the replies and messages that it completed.
    fn read_replies(&mut self, buffer: &mut [u8]) -> Result<ReplyCounts, Failure> {
        let mut total = ReplyCounts::default();
        loop {
            let count = match self.stream.read(buffer) {
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(total),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(Failure::io("reading replies")(error)),
            };
            let counts = count_replies(&mut self.counter, &buffer[..count])?;
            total.replies += counts.replies;
            total.nulls += counts.nulls;
            total.pushes += counts.pushes;
            // A short read has drained the socket, and later data triggers a new event.
            if count < buffer.len() {
                return Ok(total);
            }
        }
    }

    fn check_last_reply(&self, expected_size: Option<u64>) -> Result<(), Failure> {
        let size = self.counter.last_size();
        match expected_size {
            Some(expected) if size != expected => {
                Err(Failure::Setup(format!("a reply has size {size} instead of {expected}")))
            }
            _ => Ok(()),
        }
    }
}

/// Counts the replies in the `bytes` of one read. Fails on an error reply, and on an empty read,
/// which is the end of the stream.
fn count_replies(counter: &mut ReplyCounter, bytes: &[u8]) -> Result<ReplyCounts, Failure> {
    if bytes.is_empty() {
        return Err(Failure::Setup("the server closed a connection".into()));
    }
    let counts = counter.take(bytes).map_err(Failure::Setup)?;
    match &counter.first_error {
        Some(error) => Err(Failure::Setup(format!("the server returned {error}"))),
        None => Ok(counts),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::allowed_cpus;
    use crate::scenarios::commands::workload::row;
    use crate::scenarios::commands::{flush, libraries};
    use crate::server::{Program, Server, find_on_path};

    const PASSING: &[Workload] = &[
        row("map", "HSET hash a 1 b 2", "HGETALL hash").greeting("HELLO 3").returns("2"),
        row("consumers", "", "RPUSH queue a").serial().consumers(3, "BLPOP queue 0"),
        row("readers", "XADD stream 1-0 a b", "XADD stream 1-* a b")
            .serial()
            .readers(3, "XREAD COUNT 1 BLOCK 0 STREAMS stream 1-<received>"),
        row("broadcast", "", "SET a b")
            .serial()
            .greeting("HELLO 3")
            .subscribers(3, "CLIENT TRACKING ON BCAST"),
        // The invalidation follows the reply to SET. The PING makes the driver wait for it.
        row("invalidations", "SET a b", "GET a; SET a b; PING")
            .serial()
            .greeting("HELLO 3; CLIENT TRACKING ON")
            .invalidations(),
    ];

    /// Each workload's name is a part of the failure that it must cause.
    const FAILING: &[Workload] = &[
        row("size 3 instead of 4", "SET a abc", "GET a").returns("4"),
        row("returned null", "", "GET a"),
        row("WRONGPASS", "", "PING").greeting("AUTH nobody secret"),
        row("no invalidation", "", "PING").invalidations(),
    ];

    fn measure(workload: &'static Workload, deployed: &DeployedServer) -> Result<f64, Failure> {
        flush(deployed.server())?;
        PreparedWorkload::new(workload, 1)?.measure(deployed, Duration::from_millis(10))
    }

    #[test]
    fn workloads_pass_only_with_the_expected_replies() {
        let Some(path) = find_on_path("redis-server") else {
            assert!(std::env::var_os("CI").is_none(), "redis-server is required in CI");
            eprintln!("SKIPPED: redis-server is not on PATH");
            return;
        };
        let command = vec![path.display().to_string()];
        let program = Program { name: "redis-server".into(), command, is_ringfort: false };
        let cpus = allowed_cpus().unwrap();
        let server = Server::start(&program, &cpus, &["--bind", "127.0.0.1"]).unwrap();
        let deployed = DeployedServer::standalone(server);
        for workload in PASSING.iter().chain(libraries::WORKLOADS) {
            let result = measure(workload, &deployed);
            assert!(result.is_ok(), "{}: {result:?}", workload.name);
        }
        for workload in FAILING {
            let failure = measure(workload, &deployed).unwrap_err().to_string();
            assert!(failure.contains(workload.name), "{failure}");
        }
    }
}
