//! Sets up one workload on a server, and sends its requests.
//!
//! Unlike `generator.rs`, a measurement starts and ends with no request in flight. It is too short
//! to ignore unfinished batches, whose CPU time would be counted without their requests. Requests
//! are expanded in advance, so their numbers need no fixed width.

use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use super::template::{Bindings, Template};
use super::workload::{Pattern, Workload};
use crate::client::{Client, Reply};
use crate::error::Failure;
use crate::replies::ReplyCounter;
use crate::server::Server;

/// Long enough for a command with a superlinear cost to appear in the report as a figure.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// The connections cycle through about this many requests in total, times the scale.
const POOL_REQUESTS: usize = 50_000;
/// Limits the pool for large requests. Each connection has at least one batch.
const POOL_BYTES: usize = 8 << 20;

/// A workload with its templates parsed, ready to be measured on several servers.
pub struct PreparedWorkload {
    workload: &'static Workload,
    scale: usize,
    setup_commands: Vec<u8>,
    setup_count: u64,
    request: Template,
    /// The command of the subscribers or consumers. Empty if there are none.
    listen_command: Vec<u8>,
    /// For each connection, the batches that it cycles through.
    batches: Vec<Vec<Vec<u8>>>,
    /// The value of `<reply>` in `batches`. It can differ between servers, as DUMP's does.
    setup_reply: Option<Vec<u8>>,
}

impl PreparedWorkload {
    pub fn new(workload: &'static Workload, scale: u64) -> Result<Self, Failure> {
        let expand = |text| -> Result<_, Failure> {
            let (template, mut bytes) = (Template::parse(text, scale)?, Vec::new());
            // No load connection has this number, so its random sequence is independent.
            template.expand(&mut Bindings::new(workload.connections as u64, b""), &mut bytes);
            Ok((bytes, template.command_count()))
        };
        let (setup_commands, setup_count) = expand(workload.setup)?;
        Ok(PreparedWorkload {
            workload,
            scale: scale as usize,
            setup_commands,
            setup_count,
            request: Template::parse(workload.request, scale)?,
            listen_command: expand(workload.pattern.listeners().1)?.0,
            batches: Vec::new(),
            setup_reply: None,
        })
    }

    /// Returns the CPU time per request of `server`, which must be empty, in µs. Sends at least one
    /// batch per connection, however short `window` is. Fails on any error reply.
    pub fn measure(&mut self, server: &Server, window: Duration) -> Result<f64, Failure> {
        let reply = self.set_up(&mut server.client()?)?;
        if self.setup_reply.as_ref() != Some(&reply) {
            let connections = 0..self.workload.connections as u64;
            self.batches = connections.map(|number| self.expand_batches(number, &reply)).collect();
            self.setup_reply = Some(reply);
        }
        let mut driver = Driver::connect(self, server.port)?;
        driver.run(window / 10)?;
        let before_ns = server.cpu_ns()?;
        let requests = driver.run(window)?;
        match server.cpu_ns()?.saturating_sub(before_ns) {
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
        let Workload { connections, pipeline, .. } = *self.workload;
        let share = |total: usize| total * self.scale / connections;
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
    /// The connections that send requests, followed by the subscribers or consumers.
    connections: Vec<Connection<'a>>,
    buffer: Vec<u8>,
    /// The replies and messages that all connections together still expect.
    outstanding: u64,
    requests_sent: u64,
}

struct Connection<'a> {
    stream: TcpStream,
    unsent: &'a [u8],
    batches_sent: usize,
    replies_due: u64,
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
        };
        for index in 0..senders + pattern.listeners().0 {
            let unsent: &[u8] = if index < senders { &[] } else { &prepared.listen_command };
            let (stream, counter) = (driver.open(index)?, ReplyCounter::default());
            let connection =
                Connection { stream, unsent, batches_sent: 0, replies_due: 0, counter };
            driver.connections.push(connection);
            driver.connections[index].flush()?;
            if index >= senders && matches!(pattern, Pattern::Subscribers(..)) {
                // Waiting for each confirmation also keeps the accept queue from overflowing.
                driver.outstanding += 1;
                driver.drain(None)?;
            }
        }
        Ok(driver)
    }

    fn open(&self, index: usize) -> Result<TcpStream, Failure> {
        let open = || {
            let stream = Client::open(self.port)?;
            stream.set_nonblocking(true)?;
            let mut stream = TcpStream::from_std(stream);
            let interest = Interest::READABLE | Interest::WRITABLE;
            self.poll.registry().register(&mut stream, Token(index), interest)?;
            Ok(stream)
        };
        open().map_err(Failure::io("opening a connection"))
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
        let replies = connection.read_replies(&mut self.buffer, workload.allows_null)?;
        if replies == 0 {
            return Ok(());
        }
        let excess = || Failure::Setup("more replies than requests".into());
        self.outstanding = self.outstanding.checked_sub(replies).ok_or_else(excess)?;
        if index < workload.connections {
            connection.replies_due =
                connection.replies_due.checked_sub(replies).ok_or_else(excess)?;
            if connection.replies_due == 0 && refills {
                self.send_batch(index)?;
            }
        } else if matches!(workload.pattern, Pattern::Consumers(..)) {
            connection.unsent = &self.prepared.listen_command;
            connection.flush()?;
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

    /// Reads all available input, and returns the number of replies that it completed.
    fn read_replies(&mut self, buffer: &mut [u8], allows_null: bool) -> Result<u64, Failure> {
        let mut replies = 0;
        loop {
            let count = match self.stream.read(buffer) {
                Ok(0) => return Err(Failure::Setup("the server closed a connection".into())),
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(replies),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(Failure::io("reading replies")(error)),
            };
            let counts = self.counter.take(&buffer[..count]).map_err(Failure::Setup)?;
            if let Some(error) = &self.counter.first_error {
                return Err(Failure::Setup(format!("the server returned {error}")));
            }
            if counts.nulls > 0 && !allows_null {
                return Err(Failure::Setup("a request returned null or an empty array".into()));
            }
            replies += counts.replies;
            // A short read has drained the socket, and later data triggers a new event.
            if count < buffer.len() {
                return Ok(replies);
            }
        }
    }
}
