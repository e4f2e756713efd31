//! Uniform GETs on [`DEPTH`] connections, each with one request in flight.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use super::Data;
use super::memcached::TextClient;
use crate::background::BackgroundTask;
use crate::client::{Client, Reply};
use crate::error::Failure;
use crate::generator::Random;
use crate::keys::KeyShape;

pub const DEPTH: usize = 32;

pub enum Connection {
    Resp(Client),
    Text(TextClient),
}

impl Connection {
    /// Returns the length of the value, or `None` for a miss.
    fn get(&mut self, key: &[u8]) -> io::Result<Option<usize>> {
        match self {
            Connection::Text(client) => client.get(key),
            Connection::Resp(client) => match client.command(&[b"GET", key])? {
                Reply::Bulk(value) => Ok(value.map(|value| value.len())),
                other => Err(io::Error::other(format!("GET returned {other:?}"))),
            },
        }
    }

    fn read_until(mut self, stop: &AtomicBool, data: Data, seed: u64) -> Result<Counts, Failure> {
        let mut random = Random::new(seed);
        let mut counts = Counts::default();
        let mut key = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            key.clear();
            KeyShape::Benchmark.write(random.below(data.keys()), &mut key);
            match self.get(&key).map_err(Failure::io("reading values"))? {
                None => counts.misses += 1,
                Some(length) if length == data.value_bytes => counts.hits += 1,
                Some(length) => return Err(Failure::Setup(format!("GET returned {length} bytes"))),
            }
        }
        Ok(counts)
    }
}

#[derive(Default)]
pub struct Counts {
    pub hits: u64,
    pub misses: u64,
}

pub struct Readers {
    tasks: Vec<BackgroundTask<Counts>>,
}

impl Readers {
    /// Runs that follow each other need different seeds, or the second reads the same keys again.
    pub fn start(
        data: Data,
        seed: u64,
        connect: impl Fn() -> io::Result<Connection>,
    ) -> Result<Readers, Failure> {
        let mut tasks = Vec::new();
        for index in 0..DEPTH as u64 {
            let connection = connect().map_err(Failure::io("connecting"))?;
            let seed = seed * DEPTH as u64 + index;
            tasks.push(BackgroundTask::start(move |stop| connection.read_until(stop, data, seed)));
        }
        Ok(Readers { tasks })
    }

    pub fn stop(self) -> Result<Counts, Failure> {
        let mut sum = Counts::default();
        for task in self.tasks {
            let counts = task.finish()?;
            sum.hits += counts.hits;
            sum.misses += counts.misses;
        }
        Ok(sum)
    }
}
