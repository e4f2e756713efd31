//! A cache-aside client whose GETs follow a Zipf distribution while new keys replace old ones.
//!
//! The seeds are fixed, so every node gets the same GETs and new keys. Only the SETs after misses
//! differ, because nodes evict different keys.

use super::ideal_lru::Access;
use crate::client::{Client, Reply, encode_command};
use crate::error::Failure;
use crate::generator::Random;
use crate::keys::KeyShape;
use crate::replication::{RandomValues, fill_randomly, set_batch};
use crate::scenarios::cache::zipf::Zipf;
use crate::server::Server;

pub const VALUE_BYTES: usize = 4 << 10;

pub const GETS_PER_BATCH: u64 = 40;
pub const NEW_KEYS_PER_BATCH: u64 = 10;

pub struct Traffic {
    client: Client,
    zipf: Zipf,
    /// Chooses the ranks of new keys. It is separate from `value_random`, whose use depends on the
    /// node's misses.
    rank_random: Random,
    value_random: Random,
    values: RandomValues,
    /// The number of the key that has each rank, the most popular one first.
    key_by_rank: Vec<u64>,
    next_key: u64,
}

impl Traffic {
    /// Sets one key for each of `ranks`.
    pub fn start_filled(server: &Server, ranks: u64) -> Result<Traffic, Failure> {
        let values = RandomValues::new(VALUE_BYTES);
        fill_randomly(server, ranks, &values)?;
        Ok(Traffic {
            client: server.client()?,
            zipf: Zipf::new(ranks, 23),
            rank_random: Random::new(29),
            value_random: Random::new(31),
            values,
            key_by_rank: (0..ranks).collect(),
            next_key: ranks,
        })
    }

    /// Sends GETs, and then sets the missing keys and some new ones. Appends each use of a value to
    /// `trace`, in the order in which the node has run them.
    pub fn send_batch(&mut self, trace: &mut Vec<Access>) -> Result<(), Failure> {
        let mut keys_to_set = Vec::new();
        for key in self.send_gets()? {
            if self.receive_is_hit()? {
                trace.push(Access::Get(key));
            } else {
                keys_to_set.push(key);
            }
        }
        for _ in 0..NEW_KEYS_PER_BATCH {
            keys_to_set.push(self.replace_key());
        }
        trace.extend(keys_to_set.iter().copied().map(Access::Set));
        self.set(&keys_to_set)
    }

    /// Returns the numbers of the requested keys.
    fn send_gets(&mut self) -> Result<Vec<u64>, Failure> {
        let mut keys = Vec::new();
        let mut request = Vec::new();
        let mut name = Vec::new();
        for _ in 0..GETS_PER_BATCH {
            let rank = self.zipf.draw() as usize;
            let key = self.key_by_rank[rank - 1];
            name.clear();
            KeyShape::Benchmark.write(key, &mut name);
            encode_command(&mut request, &[b"GET", &name]);
            keys.push(key);
        }
        self.client.send(&request).map_err(Failure::io("sending GETs"))?;
        Ok(keys)
    }

    fn receive_is_hit(&mut self) -> Result<bool, Failure> {
        match self.client.reply().map_err(Failure::io("reading values"))? {
            Reply::Bulk(None) => Ok(false),
            Reply::Bulk(Some(value)) if value.len() == VALUE_BYTES => Ok(true),
            other => Err(Failure::Setup(format!("GET returned {other:?}"))),
        }
    }

    /// Gives a random rank to a new key, and returns that key. The rank's old key is never used
    /// again, so the node has to evict it.
    fn replace_key(&mut self) -> u64 {
        let key = self.next_key;
        self.next_key += 1;
        let index = self.rank_random.below(self.key_by_rank.len() as u64);
        self.key_by_rank[index as usize] = key;
        key
    }

    fn set(&mut self, keys: &[u64]) -> Result<(), Failure> {
        let count = keys.len() as u64;
        let mut keys = keys.iter();
        set_batch(&mut self.client, &self.values, &mut self.value_random, count, |_| {
            *keys.next().expect("there is one key for each SET")
        })
    }
}
