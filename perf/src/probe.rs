//! A latency probe: sends a GET every millisecond while the server is busy with other work.
//!
//! The probe shares its CPU with the load, and even a real-time thread runs late on a kernel that
//! does not preempt system calls. Each GET is therefore timed twice: until the client has read the
//! reply, and until the reply reached its socket according to the kernel's timestamp
//! (`SO_TIMESTAMPNS`, socket(7)). On loopback the sender's CPU takes that timestamp, so the second
//! time depends only on the server.
//!
//! Both times start when the GET was due, not when it was sent, to avoid coordinated omission: a
//! 100 ms stall delays a hundred GETs, not one. If the probe itself is late, the schedule shifts by
//! that delay, and the second time excludes it.

use std::io::{self, ErrorKind, IoSliceMut, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, SystemTime};

use nix::sys::socket::sockopt::ReceiveTimestampns;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt};
use nix::sys::time::TimeSpec;

use crate::background::BackgroundTask;
use crate::client::{Client, encode_command};
use crate::error::Failure;
use crate::generator::Random;
use crate::keys::KeyShape;
use crate::machine;
use crate::server::Server;

const INTERVAL: Duration = Duration::from_millis(1);

/// The latency of each GET of a periodic probe, in microseconds from when it was scheduled to be
/// sent.
#[derive(Debug, Default)]
pub struct ProbeSamples {
    /// For each probe GET, the microseconds from when it was due until the reply reached the
    /// client's socket.
    pub at_socket: Vec<f64>,
    /// For each probe GET, the microseconds from when it was due until the client had read the
    /// reply.
    pub at_client: Vec<f64>,
}

pub struct Probe {
    task: BackgroundTask<()>,
    /// The GET latency samples collected since the last [`Probe::take`].
    times: Arc<Mutex<ProbeSamples>>,
}

impl Probe {
    /// Starts measuring the server's latency in the background, with GETs of random keys in
    /// `0..keys`, which must all exist.
    pub fn start(server: &Server, keys: u64) -> Result<Probe, Failure> {
        let random_key = move |random: &mut Random, key: &mut Vec<u8>| {
            KeyShape::Benchmark.write(random.below(keys), key);
        };
        Probe::start_with(server, random_key)
    }

    /// Starts measuring the server's latency in the background, with GETs of the keys that
    /// `next_key` writes into the buffer it is given.
    pub fn start_with(
        server: &Server,
        next_key: impl Fn(&mut Random, &mut Vec<u8>) + Send + 'static,
    ) -> Result<Probe, Failure> {
        Probe::start_requests(server, b"", move |random, request| {
            let mut key = Vec::new();
            next_key(random, &mut key);
            encode_command(request, &[b"GET", &key]);
        })
    }

    /// Starts measuring the latency of the pipelines that `next_request` writes. The replies to each
    /// must be `earlier_replies`, followed by a bulk string.
    pub fn start_requests(
        server: &Server,
        earlier_replies: &'static [u8],
        next_request: impl Fn(&mut Random, &mut Vec<u8>) + Send + 'static,
    ) -> Result<Probe, Failure> {
        Probe::start_every(server, INTERVAL, earlier_replies, next_request)
    }

    /// Like [`Probe::start_requests`], with another `interval` than a millisecond. A probe has one
    /// request in flight, so its latencies grow without bound if a round trip takes longer than that.
    pub fn start_every(
        server: &Server,
        interval: Duration,
        earlier_replies: &'static [u8],
        next_request: impl Fn(&mut Random, &mut Vec<u8>) + Send + 'static,
    ) -> Result<Probe, Failure> {
        let mut socket = TimestampedSocket::connect(server.port).map_err(probing())?;
        let times = Arc::new(Mutex::new(ProbeSamples::default()));
        let found = Arc::clone(&times);
        let task = BackgroundTask::start(move |stop| {
            machine::set_realtime_priority();
            let mut random = Random::new(19);
            let mut request = Vec::new();
            let mut due = SystemTime::now();
            let mut last_arrived = due;
            while !stop.load(Ordering::Relaxed) {
                due += interval;
                thread::sleep(since(SystemTime::now(), due));
                request.clear();
                next_request(&mut random, &mut request);
                let sent = SystemTime::now();
                let arrived = socket.ask(&request, earlier_replies).map_err(probing())?;
                let at_client = since(due, SystemTime::now());
                // Shift the schedule by the probe's own delay, which is not the server's fault.
                due += since(due.max(last_arrived), sent);
                let at_socket = since(due, arrived);
                last_arrived = arrived;
                let mut found = found.lock().unwrap_or_else(|poison| poison.into_inner());
                found.at_socket.push(at_socket.as_secs_f64() * 1e6);
                found.at_client.push(at_client.as_secs_f64() * 1e6);
            }
            Ok(())
        });
        Ok(Probe { task, times })
    }

    /// Removes and returns the GET latency samples collected so far.
    pub fn take(&self) -> ProbeSamples {
        let mut times = self.times.lock().unwrap_or_else(|poison| poison.into_inner());
        std::mem::take(&mut *times)
    }

    pub fn stop(self) -> Result<(), Failure> {
        self.task.finish()
    }
}

fn probing() -> impl FnOnce(io::Error) -> Failure {
    Failure::io("measuring latency")
}

fn since(from: SystemTime, to: SystemTime) -> Duration {
    to.duration_since(from).unwrap_or_default()
}

/// A connection that reads bulk string replies together with their kernel receive timestamps.
struct TimestampedSocket {
    stream: TcpStream,
    reply: Vec<u8>,
}

impl TimestampedSocket {
    fn connect(port: u16) -> io::Result<TimestampedSocket> {
        let stream = Client::open(port)?;
        setsockopt(&stream, ReceiveTimestampns, &true)?;
        Ok(TimestampedSocket { stream, reply: Vec::new() })
    }

    /// Sends a request and reads its `earlier` replies and a bulk string. Returns the kernel's
    /// timestamp of when the last byte reached the socket, or the current time if there is none.
    fn ask(&mut self, request: &[u8], earlier: &[u8]) -> io::Result<SystemTime> {
        self.stream.write_all(request)?;
        self.reply.clear();
        loop {
            let stamp = self.receive()?;
            let (front, last) = self.reply.split_at(earlier.len().min(self.reply.len()));
            if !earlier.starts_with(front) {
                return Err(invalid(&format!("the probe got {}", front.escape_ascii())));
            }
            if is_complete_bulk_string(last)? {
                // Timestamps only start some time after the socket option is set.
                return Ok(stamp.unwrap_or_else(SystemTime::now));
            }
        }
    }

    fn receive(&mut self) -> io::Result<Option<SystemTime>> {
        let mut buffer = [0; 16 << 10];
        let mut control = nix::cmsg_space!(TimeSpec);
        let mut parts = [IoSliceMut::new(&mut buffer)];
        let message = recvmsg::<()>(
            self.stream.as_raw_fd(),
            &mut parts,
            Some(&mut control),
            MsgFlags::empty(),
        )?;
        if message.bytes == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let stamp = message.cmsgs()?.find_map(|control| match control {
            ControlMessageOwned::ScmTimestampns(time) => {
                Some(SystemTime::UNIX_EPOCH + Duration::from(time))
            }
            _ => None,
        });
        let received = message.bytes;
        self.reply.extend_from_slice(&buffer[..received]);
        Ok(stamp)
    }
}

/// Returns whether `reply` is a complete bulk string. Fails if it is another type of reply or has
/// trailing data.
fn is_complete_bulk_string(reply: &[u8]) -> io::Result<bool> {
    let Some(line) = reply.windows(2).position(|end| end == b"\r\n") else { return Ok(false) };
    let length = reply[..line]
        .strip_prefix(b"$")
        .and_then(|digits| std::str::from_utf8(digits).ok()?.parse::<usize>().ok());
    let Some(length) = length else {
        let text = String::from_utf8_lossy(&reply[..line]).into_owned();
        return Err(invalid(&format!("GET returned {text}")));
    };
    match reply.len().cmp(&(line + 2 + length + 2)) {
        std::cmp::Ordering::Less => Ok(false),
        std::cmp::Ordering::Equal => Ok(true),
        std::cmp::Ordering::Greater => Err(invalid("unexpected data after the reply")),
    }
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Latencies {
    pub p50_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
    pub max_us: f64,
}

impl Latencies {
    /// Computes the percentiles of latency samples. Fails if there are none.
    pub fn of(mut microseconds: Vec<f64>) -> Result<Latencies, Failure> {
        microseconds.sort_by(f64::total_cmp);
        let last = microseconds.len().checked_sub(1);
        let last = last.ok_or_else(|| Failure::Setup("the probe received no reply".to_owned()))?;
        let at = |per_mille: usize| microseconds[last * per_mille / 1000];
        let (p50_us, p99_us, p999_us) = (at(500), at(990), at(999));
        Ok(Latencies { p50_us, p99_us, p999_us, max_us: microseconds[last] })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;
    use std::time::Instant;

    #[test]
    fn percentiles_use_sorted_samples() {
        let times: Vec<f64> = (1..=101).rev().map(f64::from).collect();
        let latencies = Latencies::of(times).unwrap();
        let expected = Latencies { p50_us: 51.0, p99_us: 100.0, p999_us: 100.0, max_us: 101.0 };
        assert_eq!(latencies, expected);
        assert!(Latencies::of(Vec::new()).is_err());
    }

    #[test]
    fn bulk_string_is_complete_only_with_its_last_byte() {
        let reply = b"$3\r\na\r\n\r\n";
        for cut in 0..reply.len() {
            assert!(!is_complete_bulk_string(&reply[..cut]).unwrap(), "{cut}");
        }
        assert!(is_complete_bulk_string(reply).unwrap());
        for wrong in [&b"$-1\r\n"[..], b"-ERR no\r\n", b"$1\r\na\r\n+"] {
            assert!(is_complete_bulk_string(wrong).is_err());
        }
    }

    /// The probe reports when a reply reached the socket, not when it was read.
    ///
    /// Timestamps start a few milliseconds after a socket requests them, and sometimes only after
    /// another socket does too. Until then the read time is reported, and a clock adjustment also
    /// invalidates an attempt. The test therefore retries with new sockets.
    #[test]
    fn reply_timestamp_is_arrival_time_not_read_time() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let begun = Instant::now();
        loop {
            let mut socket = TimestampedSocket::connect(port).unwrap();
            let (mut server, _) = listener.accept().unwrap();
            let connected = Instant::now();
            while connected.elapsed() < Duration::from_millis(100) {
                server.write_all(b"$2\r\n").unwrap();
                let before = SystemTime::now();
                server.write_all(b"ab\r\n").unwrap();
                let after = SystemTime::now();
                let arrived = socket.ask(b"request", b"").unwrap();
                assert_eq!(socket.reply, b"$2\r\nab\r\n");
                if (before..=after).contains(&arrived) {
                    return;
                }
            }
            assert!(begun.elapsed() < Duration::from_secs(20), "no reply had a kernel timestamp");
        }
    }
}
