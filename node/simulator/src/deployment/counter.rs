//! A client that increments and reads a key of its own, and checks each result. It counts with the
//! length of a list, because RPUSH can be a long command.

use super::request::Request;
use crate::Random;
use crate::fleet::Fleet;
use crate::host::FIRST_PORT;
use crate::node::now_us;
use crate::resp::Frame;

const FILLER_BYTES: usize = 8000;

#[derive(Default)]
pub struct Counter {
    key: String,
    /// Whether each increment comes with a write of an evictable key in the same slot.
    fills_cache: bool,
    host: usize,
    is_asking: bool,
    request: Option<Request>,
    next_us: u64,
    pub is_paused: bool,
    /// Whether an asynchronous failover may take increments back.
    pub may_lose_writes: bool,
    /// Whether it makes no reads, which can be stale on an asynchronous node.
    pub only_writes: bool,
    /// The last value that was acknowledged or read.
    value: i64,
    /// The number of acknowledged increments.
    pub increments: u64,
    is_reading: bool,
    /// The number of increments that may have taken effect.
    attempts: i64,
}

impl Counter {
    pub fn new(key: String, fills_cache: bool) -> Counter {
        Counter { key, fills_cache, ..Counter::default() }
    }

    /// `route` is the primary according to the sentinel, or `None` in a cluster.
    pub fn step(&mut self, fleet: &Fleet, route: Option<usize>, random: &mut Random) {
        match self.request.as_mut().map(Request::poll) {
            Some(Some(reply)) => self.handle_reply(reply, fleet, random),
            None if now_us() >= self.next_us && !self.is_paused => self.send(fleet, route, random),
            _ => {}
        }
    }

    pub fn key(&self) -> &str {
        &self.key
    }

    /// Requires the key to have at least `value` from now on, whatever has been acknowledged.
    pub fn expect(&mut self, value: i64) {
        self.value = value;
    }

    pub fn is_idle(&self) -> bool {
        self.request.is_none()
    }

    fn send(&mut self, fleet: &Fleet, route: Option<usize>, random: &mut Random) {
        self.host = route.unwrap_or(self.host);
        // A read goes to any node, so that it finds a former primary that has not noticed yet.
        self.is_reading = !self.is_asking && random.percent(30) && !self.only_writes;
        let host = if self.is_reading { random.index(fleet.hosts.len()) } else { self.host };
        let filler = (self.fills_cache && !self.is_reading).then(|| {
            format!("SETEX {}:{} 100000 {}", self.key, self.attempts, ".".repeat(FILLER_BYTES))
        });
        let command = match self.is_reading {
            true => format!("LLEN {}", self.key),
            false => format!("RPUSH {} 1", self.key),
        };
        let lines = [
            route.map(|_| "CLIENT CAPA redirect"),
            filler.as_deref(),
            self.is_asking.then_some("ASKING"),
            Some(&command),
        ];
        let lines: Vec<_> = lines.into_iter().flatten().collect();
        self.request = fleet.node(host).map(|node| Request::send(node, &lines));
        match self.request {
            Some(_) => self.attempts += i64::from(!self.is_reading),
            None => self.handle_reply(Frame::Error("connection refused".to_owned()), fleet, random),
        }
    }

    fn handle_reply(&mut self, reply: Frame, fleet: &Fleet, random: &mut Random) {
        if self.may_lose_writes {
            self.value = 0;
        }
        let Counter { key, host, value, attempts, .. } = self;
        (self.request, self.is_asking) = (None, false);
        self.next_us = now_us() + random.up_to(200_000);
        match reply {
            Frame::Error(_) if self.is_reading => self.next_us = 0,
            Frame::Integer(read) if self.is_reading => {
                assert!(read >= *value, "stale read: {key} is {read} after {value}");
                *value = read;
            }
            Frame::Integer(new) => {
                self.increments += 1;
                assert!(new > *value, "lost write: host {host} counts {key} from {value} to {new}");
                assert!(new <= *attempts, "{key} is {new} after {attempts} increments");
                *value = new;
            }
            Frame::Error(text) if text.starts_with("MOVED ") || text.starts_with("ASK ") => {
                let port: u16 = text.rsplit(':').next().unwrap().parse().unwrap();
                (*host, self.is_asking) = (usize::from(port - FIRST_PORT), text.starts_with("ASK"));
                *attempts -= 1;
                self.next_us = now_us() + 10_000;
            }
            Frame::Error(_) => *host = random.index(fleet.hosts.len()),
            other => panic!("RPUSH replies {other:?}"),
        }
    }
}
