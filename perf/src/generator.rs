//! The built-in load generator: one thread drives many connections in a closed loop of pipelined
//! batches.
//!
//! It uses much less CPU per request than redis-benchmark, because it does not time individual
//! requests and only counts replies. With a dedicated CPU it can therefore saturate the server.
//!
//! Each connection has one batch in flight, and sends the next when all replies have arrived. Keys
//! come from a random sequence with a fixed seed.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use crate::client::encode_command;
use crate::error::Failure;
use crate::keys::BENCHMARK_KEY_DIGITS;
use crate::process::cpu_ns;
use crate::replies::ReplyCounter;
use crate::server::Server;
use crate::tools::{Load, Operation};

/// The load generator fails if none of its connections receives a reply for this long.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of socket events that the load generator takes from one poll. It checks its
/// deadline between polls.
const EVENTS_MAX: usize = 256;

/// The request count, throughput and server CPU cost that one run of the load generator measured,
/// excluding its warm-up.
#[derive(Clone, Copy, Debug)]
pub struct LoadResult {
    pub requests: u64,
    pub requests_per_second: f64,
    /// The server's CPU time per request. `None` if no process ID was given or no request
    /// completed.
    pub cpu_us_per_request: Option<f64>,
}

impl LoadResult {
    /// The server's CPU time per request in µs. Fails if no request completed.
    pub fn cpu_us(&self) -> Result<f64, Failure> {
        self.cpu_us_per_request.ok_or_else(|| Failure::Setup("no request completed".to_owned()))
    }
}

/// Sends `load` to the server on `port` for `warm_up`, then measures for `window`. `pid` is the
/// process whose CPU time is measured. Fails on an error reply or a null reply.
pub fn run(
    load: &Load,
    port: u16,
    pid: Option<u32>,
    warm_up: Duration,
    window: Duration,
) -> Result<LoadResult, Failure> {
    run_requests(&Requests::of_load(load), load.connections, port, pid, warm_up, window)
}

/// Like [`run`], for arbitrary requests: sends them to `port` for `warm_up`, then measures
/// throughput and the CPU time of process `pid` for `window`.
pub fn run_requests(
    requests: &Requests,
    connections: usize,
    port: u16,
    pid: Option<u32>,
    warm_up: Duration,
    window: Duration,
) -> Result<LoadResult, Failure> {
    let mut generator = Generator::connect(requests, connections, port)?;
    generator.run_until(Instant::now() + warm_up)?;

    let cpu_before = pid.map(cpu_ns).transpose()?;
    let answered_before = generator.answered;
    let started = Instant::now();
    generator.run_until(started + window)?;
    let elapsed = started.elapsed();
    let cpu_after = pid.map(cpu_ns).transpose()?;

    let requests = generator.answered - answered_before;
    let cpu_us_per_request = match (cpu_before, cpu_after) {
        (Some(before), Some(after)) if requests > 0 => {
            Some(after.saturating_sub(before) as f64 / 1_000.0 / requests as f64)
        }
        _ => None,
    };
    Ok(LoadResult {
        requests,
        requests_per_second: requests as f64 / elapsed.as_secs_f64(),
        cpu_us_per_request,
    })
}

/// A pipelined batch of RESP commands that the load generator sends repeatedly, with new random
/// numbers, such as key numbers, filled in each time.
#[derive(Clone, Debug)]
pub struct Requests {
    batch: Vec<u8>,
    /// The byte offsets in the request batch at which random numbers are filled in. Each has
    /// [`BENCHMARK_KEY_DIGITS`] digits.
    digits_at: Vec<usize>,
    /// The byte offset at which each command of the batch ends.
    ends: Vec<usize>,
    /// Whether the commands are sent together, instead of each after the previous one's reply.
    is_pipelined: bool,
    /// The exclusive upper bound of the random numbers that are filled into benchmark requests,
    /// such as key numbers.
    numbers: u64,
    /// An encoded setup command that each connection of the load generator sends once, before its
    /// first batch. Empty if there is none.
    greeting: Vec<u8>,
}

impl Requests {
    pub fn of_load(load: &Load) -> Requests {
        let value = vec![b'x'; load.value_bytes];
        let words: &[&[u8]] = match load.operation {
            Operation::Get => &[b"GET", b"key:#"],
            Operation::Set => &[b"SET", b"key:#", &value],
        };
        Requests::of_words(words, load.pipeline, load.keys)
    }

    /// Builds a batch that repeats one command `pipeline` times. Each `#` in `words` becomes a
    /// random number below `numbers`.
    pub fn of_words(words: &[&[u8]], pipeline: usize, numbers: u64) -> Requests {
        Requests::of_commands(&vec![words; pipeline], numbers)
    }

    /// Builds a pipelined batch for the load generator from `commands`. Each time it is sent, each
    /// `#` in an argument becomes a new random number below `numbers`.
    pub fn of_commands(commands: &[&[&[u8]]], numbers: u64) -> Requests {
        let placeholder = [b'0'; BENCHMARK_KEY_DIGITS];
        let mut batch = Vec::new();
        let (mut digits_at, mut ends) = (Vec::new(), Vec::new());
        for words in commands {
            let filled: Vec<Vec<u8>> = words
                .iter()
                .map(|word| {
                    let parts: Vec<&[u8]> = word.split(|byte| *byte == b'#').collect();
                    parts.join(&placeholder[..])
                })
                .collect();
            let start = batch.len();
            encode_command(&mut batch, &filled.iter().map(Vec::as_slice).collect::<Vec<_>>());
            ends.push(batch.len());
            // In RESP, each argument follows its length line and ends with CRLF.
            let mut at = start + format!("*{}\r\n", words.len()).len();
            for (word, filled) in words.iter().zip(&filled) {
                at += format!("${}\r\n", filled.len()).len();
                let mut in_word = at;
                for byte in *word {
                    if *byte == b'#' {
                        digits_at.push(in_word);
                        in_word += BENCHMARK_KEY_DIGITS;
                    } else {
                        in_word += 1;
                    }
                }
                at += filled.len() + 2;
            }
        }
        Requests { batch, digits_at, ends, is_pipelined: true, numbers, greeting: Vec::new() }
    }

    /// Makes each connection wait for a command's reply before it sends the batch's next command.
    pub fn one_at_a_time(self) -> Requests {
        Requests { is_pipelined: false, ..self }
    }

    /// Returns the end of the part of the batch that is sent from offset `start`, and the number of
    /// commands in it.
    fn part_from(&self, start: usize) -> (usize, u64) {
        match self.is_pipelined {
            true => (self.batch.len(), self.ends.len() as u64),
            false => (self.ends[self.ends.partition_point(|end| *end <= start)], 1),
        }
    }

    /// Makes each connection of the load generator send the command `words` once, before its first
    /// batch. The reply must be OK.
    pub fn with_greeting(mut self, words: &[&str]) -> Requests {
        encode_command(
            &mut self.greeting,
            &words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>(),
        );
        self
    }

    /// Sends this batch repeatedly to `server` over `connections` connections: first for `warm_up`,
    /// then for `window`, during which it measures throughput and the server's CPU time per
    /// request.
    pub fn run(
        &self,
        server: &Server,
        connections: usize,
        warm_up: Duration,
        window: Duration,
    ) -> Result<LoadResult, Failure> {
        run_requests(self, connections, server.port, Some(server.pid), warm_up, window)
    }

    fn greet(&self, mut stream: &std::net::TcpStream) -> io::Result<()> {
        if self.greeting.is_empty() {
            return Ok(());
        }
        let mut reply = [0; 5];
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        stream.write_all(&self.greeting)?;
        stream.read_exact(&mut reply)?;
        if &reply == b"+OK\r\n" {
            Ok(())
        } else {
            Err(io::Error::other("the connection's setup command was rejected"))
        }
    }
}

struct Generator<'a> {
    requests: &'a Requests,
    poll: Poll,
    connections: Vec<Connection>,
    random: Random,
    buffer: Vec<u8>,
    answered: u64,
}

struct Connection {
    stream: TcpStream,
    /// The encoded pipeline of requests that this load generator connection has in flight, of which
    /// `sent` bytes have been written. The buffer is built once; after that only its random numbers
    /// change.
    batch: Vec<u8>,
    sent: usize,
    /// The end of the part of `batch` that may be written before the next reply.
    end: usize,
    replies_due: u64,
    counter: ReplyCounter,
}

impl<'a> Generator<'a> {
    fn connect(
        requests: &'a Requests,
        connections: usize,
        port: u16,
    ) -> Result<Generator<'a>, Failure> {
        let poll = Poll::new().map_err(Failure::io("creating an epoll instance"))?;
        let mut generator = Generator {
            requests,
            poll,
            connections: Vec::with_capacity(connections),
            random: Random::new(seed_of_thread()),
            buffer: vec![0; 64 * 1024],
            answered: 0,
        };
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        for index in 0..connections {
            // Connect in blocking mode, so that a refused connection fails immediately.
            let stream = std::net::TcpStream::connect(address)
                .and_then(|stream| {
                    stream.set_nodelay(true)?;
                    requests.greet(&stream)?;
                    stream.set_nonblocking(true)?;
                    Ok(stream)
                })
                .map_err(Failure::io(format!("connecting to port {port}")))?;
            let mut stream = TcpStream::from_std(stream);
            generator
                .poll
                .registry()
                .register(&mut stream, Token(index), Interest::READABLE | Interest::WRITABLE)
                .map_err(Failure::io("registering a connection"))?;
            generator.connections.push(Connection {
                stream,
                batch: requests.batch.clone(),
                sent: 0,
                end: requests.batch.len(),
                replies_due: 0,
                counter: ReplyCounter::default(),
            });
        }
        for index in 0..connections {
            generator.next_batch(index)?;
        }
        Ok(generator)
    }

    fn run_until(&mut self, deadline: Instant) -> Result<(), Failure> {
        let mut events = Events::with_capacity(EVENTS_MAX);
        while Instant::now() < deadline {
            match self.poll.poll(&mut events, Some(REPLY_TIMEOUT)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                other => other.map_err(Failure::io("waiting for replies"))?,
            }
            if events.is_empty() {
                return Err(Failure::Setup(format!("no reply for {} s", REPLY_TIMEOUT.as_secs())));
            }
            for event in &events {
                let index = event.token().0;
                if event.is_writable() {
                    self.connections[index].send()?;
                }
                if event.is_readable() {
                    self.receive(index)?;
                }
            }
        }
        Ok(())
    }

    fn receive(&mut self, index: usize) -> Result<(), Failure> {
        loop {
            let connection = &mut self.connections[index];
            let count = match connection.stream.read(&mut self.buffer) {
                Ok(0) => return Err(Failure::Setup("the server closed a connection".to_owned())),
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(Failure::io("reading replies")(error)),
            };
            let counts = connection.counter.take(&self.buffer[..count]).map_err(Failure::Setup)?;
            if let Some(error) = &connection.counter.first_error {
                return Err(Failure::Setup(format!("the server returned {error}")));
            }
            if counts.nulls > 0 {
                return Err(Failure::Setup(
                    "a request returned null: the server is missing data (see --fill and --keys)"
                        .to_owned(),
                ));
            }
            self.answered += counts.replies;
            connection.replies_due = connection
                .replies_due
                .checked_sub(counts.replies)
                .ok_or_else(|| Failure::Setup("more replies than requests".to_owned()))?;
            if connection.replies_due == 0 {
                self.next_batch(index)?;
            }
            // A short read has drained the socket, and later data triggers a new event (epoll(7)).
            // Skip the read that would return `WouldBlock`: it costs as much as a useful one.
            if count < self.buffer.len() {
                return Ok(());
            }
        }
    }

    fn next_batch(&mut self, index: usize) -> Result<(), Failure> {
        let connection = &mut self.connections[index];
        if connection.end == connection.batch.len() {
            for at in &self.requests.digits_at {
                let digits = &mut connection.batch[*at..*at + BENCHMARK_KEY_DIGITS];
                write_digits(self.random.below(self.requests.numbers), digits);
            }
            connection.sent = 0;
        }
        (connection.end, connection.replies_due) = self.requests.part_from(connection.sent);
        connection.send()
    }
}

fn write_digits(mut number: u64, digits: &mut [u8]) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

impl Connection {
    /// Writes as much of the unsent part of the request batch as the non-blocking socket accepts.
    fn send(&mut self) -> Result<(), Failure> {
        while self.sent < self.end {
            match self.stream.write(&self.batch[self.sent..self.end]) {
                Ok(count) => self.sent += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(Failure::io("sending requests")(error)),
            }
        }
        Ok(())
    }
}

/// An xorshift64* generator: fast, and random enough to pick keys.
pub struct Random(u64);

impl Random {
    /// Creates a random number generator. A zero seed is replaced by 1, because xorshift would only
    /// produce zeros from it.
    pub fn new(seed: u64) -> Random {
        Random(seed.max(1))
    }

    /// Returns a number in `0..bound`. `bound` must not exceed 2³².
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        let drawn = self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 32;
        (drawn * bound) >> 32
    }
}

/// Returns a seed that differs between the threads that generate load at the same time.
fn seed_of_thread() -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(std::thread::current().id()) | 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};
    use std::net::TcpListener;

    /// Starts a fake server that sends `reply` after every `lines_per_request` lines. Returns its
    /// port.
    fn serve(lines_per_request: usize, reply: &'static [u8]) -> u16 {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                std::thread::spawn(move || {
                    let mut writer = stream.try_clone().unwrap();
                    let mut lines = BufReader::new(stream).lines();
                    while lines.by_ref().take(lines_per_request).filter_map(Result::ok).count()
                        == lines_per_request
                    {
                        if writer.write_all(reply).is_err() {
                            break;
                        }
                    }
                });
            }
        });
        port
    }

    fn load(operation: Operation, pipeline: usize) -> Load {
        Load { operation, pipeline, connections: 3, value_bytes: 8, keys: 1000 }
    }

    fn run_briefly(load: &Load, port: u16) -> Result<LoadResult, Failure> {
        let pid = Some(std::process::id());
        run(load, port, pid, Duration::from_millis(10), Duration::from_millis(50))
    }

    #[test]
    fn replies_are_counted_against_a_plain_server() {
        let measured =
            run_briefly(&load(Operation::Get, 7), serve(5, b"$8\r\nxxxxxxxx\r\n")).unwrap();
        assert!(measured.requests > 0);
        assert!(measured.cpu_us_per_request.is_some());
        let measured = run_briefly(&load(Operation::Set, 1), serve(7, b"+OK\r\n")).unwrap();
        assert!(measured.requests > 0);
    }

    #[test]
    fn errors_and_missing_values_end_the_run() {
        assert!(run_briefly(&load(Operation::Get, 2), serve(5, b"-ERR no\r\n")).is_err());
        assert!(run_briefly(&load(Operation::Get, 2), serve(5, b"$-1\r\n")).is_err());
        assert!(run_briefly(&load(Operation::Get, 2), serve(5, b"+OK\r\n+OK\r\n+OK\r\n")).is_err());
    }

    #[test]
    fn a_batch_changes_only_in_the_digits_of_its_keys() {
        let Requests { mut batch, digits_at, .. } = Requests::of_load(&load(Operation::Set, 2));
        assert_eq!(digits_at.len(), 2);
        write_digits(42, &mut batch[digits_at[1]..][..BENCHMARK_KEY_DIGITS]);
        let mut expected = Vec::new();
        encode_command(&mut expected, &[b"SET", b"key:000000000000", b"xxxxxxxx"]);
        encode_command(&mut expected, &[b"SET", b"key:000000000042", b"xxxxxxxx"]);
        assert_eq!(batch, expected);
    }

    #[test]
    fn a_batch_is_sent_whole_or_one_command_at_a_time() {
        let requests = Requests::of_words(&[b"PING"], 2, 1);
        assert_eq!(requests.part_from(0), (28, 2));
        let requests = requests.one_at_a_time();
        assert_eq!([requests.part_from(0), requests.part_from(14)], [(14, 1), (28, 1)]);
    }

    #[test]
    fn numbers_replace_the_placeholders() {
        let Requests { mut batch, digits_at, .. } =
            Requests::of_words(&[b"ZADD", b"z", b"#", b"m:#:x"], 1, 10);
        assert_eq!(digits_at.len(), 2);
        for at in digits_at {
            write_digits(7, &mut batch[at..][..BENCHMARK_KEY_DIGITS]);
        }
        let mut expected = Vec::new();
        encode_command(&mut expected, &[b"ZADD", b"z", b"000000000007", b"m:000000000007:x"]);
        assert_eq!(batch, expected);
    }

    #[test]
    fn random_numbers_cover_exactly_their_range() {
        let mut random = Random::new(7);
        let mut seen = [false; 10];
        for _ in 0..1000 {
            seen[random.below(10) as usize] = true;
        }
        assert!(seen.iter().all(|seen| *seen));
    }
}
