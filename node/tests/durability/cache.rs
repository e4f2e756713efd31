//! A client that uses the shard as a cache, next to the clients whose history is checked.
//!
//! Its keys have expiry times, so they are the only ones that the primary evicts. It writes enough to
//! keep the shard at `maxmemory`, and to make a member that is absent for a second need a full sync.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use super::deployment::{COMMIT_TIMEOUT_MS, MEMBERS};
use crate::common::{Client, Random, Reply, eventually, field_in};

const VALUE_BYTES: usize = 10_000;
const PAUSE: Duration = Duration::from_millis(20);

pub struct CacheClient {
    members: [SocketAddr; MEMBERS],
    node: usize,
    connection: Option<Client>,
    random: Random,
    value: Vec<u8>,
}

impl CacheClient {
    pub fn new(members: [SocketAddr; MEMBERS], mut random: Random) -> CacheClient {
        CacheClient { members, node: 0, connection: None, value: random.bytes(VALUE_BYTES), random }
    }

    /// Writes until the primary evicts, or its tier has taken values instead.
    pub fn fill(mut self) {
        eventually("the cache is full", || {
            (0..50).try_for_each(|_| self.write())?;
            let stats = self.connection.as_mut()?.try_call(&["INFO", "stats", "tier"]).ok()?.text();
            let has_counted = |name| field_in(&stats, name).is_some_and(|count| count != "0");
            (has_counted("evicted_keys") || has_counted("tier_demotions")).then_some(())
        });
    }

    /// Writes at a limited rate until `is_over`. Returns the number of acknowledged writes.
    pub fn run(mut self, is_over: impl Fn() -> bool) -> u64 {
        let mut acknowledged = 0;
        while !is_over() {
            acknowledged += u64::from(self.write().is_some());
            thread::sleep(PAUSE);
        }
        acknowledged
    }

    /// Sets a new key. After a failure, the next call tries another member.
    fn write(&mut self) -> Option<()> {
        let key = format!("cached:{}", self.random.next());
        let ttl_ms = if self.random.one_in(4) { "200" } else { "86400000" };
        let command = [b"SET", key.as_bytes(), &self.value, b"PX", ttl_ms.as_bytes()];
        let connect = || Client::try_connect(self.members[self.node]).ok();
        self.connection = self.connection.take().or_else(connect).and_then(|mut client| {
            client.set_read_timeout(Duration::from_millis(2 * COMMIT_TIMEOUT_MS));
            (client.try_call(&command).ok()? == Reply::ok()).then_some(client)
        });
        if self.connection.is_none() {
            self.node = (self.node + 1) % MEMBERS;
            return None;
        }
        Some(())
    }
}
