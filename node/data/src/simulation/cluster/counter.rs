//! A cluster client that increments a key of its own, and checks each result.

use super::HOSTS;
use super::request::Request;
use crate::simulation::Random;
use crate::simulation::fleet::Fleet;
use crate::simulation::host::FIRST_PORT;
use crate::simulation::node::now_us;
use crate::simulation::resp::Frame;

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
    /// The last acknowledged value.
    pub value: i64,
    /// The number of increments that may have taken effect.
    attempts: i64,
}

impl Counter {
    pub fn new(key: String, fills_cache: bool) -> Counter {
        Counter { key, fills_cache, ..Counter::default() }
    }

    pub fn step(&mut self, fleet: &Fleet, random: &mut Random) {
        match self.request.as_mut().map(Request::poll) {
            Some(Some(reply)) => self.handle_reply(reply, random),
            None if now_us() >= self.next_us && !self.is_paused => self.send(fleet, random),
            _ => {}
        }
    }

    pub fn is_idle(&self) -> bool {
        self.request.is_none()
    }

    fn send(&mut self, fleet: &Fleet, random: &mut Random) {
        let filler = self.fills_cache.then(|| {
            format!("SETEX {}:{} 100000 {}", self.key, self.attempts, ".".repeat(FILLER_BYTES))
        });
        let increment = format!("INCR {}", self.key);
        let lines = [filler.as_deref(), self.is_asking.then_some("ASKING"), Some(&increment)];
        let lines: Vec<_> = lines.into_iter().flatten().collect();
        self.request = fleet.node(self.host).map(|node| Request::send(node, &lines));
        match self.request {
            Some(_) => self.attempts += 1,
            None => self.handle_reply(Frame::Error("connection refused".to_owned()), random),
        }
    }

    fn handle_reply(&mut self, reply: Frame, random: &mut Random) {
        let Counter { key, host, value, attempts, .. } = self;
        (self.request, self.is_asking) = (None, false);
        self.next_us = now_us() + random.up_to(200_000);
        match reply {
            Frame::Integer(new) => {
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
            Frame::Error(_) => *host = random.index(HOSTS),
            other => panic!("INCR replies {other:?}"),
        }
    }
}
