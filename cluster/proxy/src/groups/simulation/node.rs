//! A simulated group primary, with only the behaviour that proxies can observe.

use std::collections::BTreeMap;

use ringfort_resp::Value;

use super::tables::Tables;
use super::{KEYS_OF_TAG, TAGS, World, key};

#[derive(Clone, Debug, Default)]
struct Data {
    tables: Tables,
    keys: BTreeMap<Vec<u8>, u64>,
}

#[derive(Debug, Default)]
pub(super) struct Node {
    data: Data,
    /// The simulated replica's copy of the data, which may lag and is what a failover keeps.
    replicated: Data,
    run: u64,
    /// Whether the simulated backend node is out of memory and rejects commands that add keys.
    pub is_full: bool,
}

/// The number of keys that a simulated node examines per SCAN call. It is small, so that many
/// events occur during a scan.
const PAGE: usize = 3;

impl Node {
    pub fn replicate(&mut self) {
        self.replicated = self.data.clone();
    }

    pub fn become_replica(&mut self) {
        self.data = self.replicated.clone();
        self.run += 1;
        self.data.tables.run = self.run;
    }

    /// Restarts the simulated backend node and its replica with no data.
    pub fn lose_all(&mut self) {
        self.replicated = Data::default();
        self.become_replica();
    }

    /// Sets whether the simulated backend node rejects all writes.
    pub fn set_shut(&mut self, is_shut: bool) {
        self.data.tables.is_shut = is_shut;
    }

    pub fn evict(&mut self, key: &str) {
        self.data.tables.evict(key);
    }

    fn is_shut(&self) -> bool {
        self.data.tables.is_shut
    }

    pub fn keys(&self) -> &BTreeMap<Vec<u8>, u64> {
        &self.data.keys
    }

    /// Inserts a stale value for `key` into this simulated node, if the key's slot belongs to
    /// backend group 0.
    pub fn put_if_foreign(&mut self, key: Vec<u8>) {
        let record = self.record(super::Slot::of(&key)).expect("every slot has a record");
        if record.place == super::Location::At(super::group(0)) {
            self.data.keys.insert(key, u64::MAX);
        }
    }

    pub fn record(&self, slot: super::Slot) -> Option<super::SlotRecord> {
        let text = self.data.tables.slots.get(&slot.to_string())?;
        super::SlotRecord::read(text.as_bytes())
    }

    fn scan(&self, cursor: &[u8]) -> Value {
        let from: usize = std::str::from_utf8(cursor).unwrap().parse().unwrap();
        let to = from + PAGE;
        let mut found: Vec<Vec<u8>> = (from..to).map(key).collect();
        found.retain(|key| self.data.keys.contains_key(key));
        found.push(b"{ringfort-proxy}:slots".to_vec());
        let next = if to >= TAGS * KEYS_OF_TAG { 0 } else { to };
        let found = found.into_iter().map(Value::Bulk).collect();
        Value::Array(vec![Value::Bulk(next.to_string().into_bytes()), Value::Array(found)])
    }
}

fn ok() -> Value {
    Value::Simple(b"OK".to_vec())
}

impl World {
    pub(super) fn run_command(&mut self, at: usize, command: &[Vec<u8>]) -> Value {
        let now_ms = self.clock.now_ms;
        let words: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        if self.nodes[at].is_shut() && matches!(words[0], b"SET" | b"DEL" | b"MIGRATE") {
            return Value::Error(b"NOREPLICAS Not enough good replicas to write.".to_vec());
        }
        match words[..] {
            [b"HELLO"] => ok(),
            [b"EVAL", ..] => {
                let Data { tables, keys } = &mut self.nodes[at].data;
                tables.now_ms = now_ms;
                tables.run(command, |key| keys.remove(key).is_some())
            }
            [b"SCAN", cursor, ..] => self.nodes[at].scan(cursor),
            [b"CLIENT", b"LIST"] => {
                let open = self.wires.values().filter(|wire| wire.group == at && wire.is_open[0]);
                let lines =
                    open.map(|wire| format!("id={} name={} age=1\n", wire.client, wire.name));
                Value::Bulk(lines.collect::<String>().into_bytes())
            }
            [b"CLIENT", b"KILL", b"ID", client] => {
                let client: i64 = std::str::from_utf8(client).unwrap().parse().unwrap();
                self.clock.trace(|| format!("group {at} kills connection {client}"));
                self.break_wires(|wire| wire.group == at && wire.client == client);
                Value::Integer(1)
            }
            [b"GET", key] => {
                let value = self.nodes[at].data.keys.get(key).copied();
                self.check_command(at, key);
                self.check_read(key, value);
                value.map_or(Value::Null, |value| Value::Integer(value as i64))
            }
            // Models GET followed by EXISTS at the source of a move.
            [b"GET-IF-PRESENT", key] => {
                let Some(value) = self.nodes[at].data.keys.get(key).copied() else {
                    return Value::Null;
                };
                self.check_read(key, Some(value));
                Value::Integer(value as i64)
            }
            [b"SET", ..] if self.nodes[at].is_full => Value::Error(b"OOM".to_vec()),
            [b"SET", key, value] => {
                let value = std::str::from_utf8(value).unwrap().parse().unwrap();
                self.check_command(at, key);
                self.truth.insert(key.to_vec(), value);
                self.nodes[at].data.keys.insert(key.to_vec(), value);
                ok()
            }
            [b"DEL", key] => {
                self.check_command(at, key);
                self.truth.remove(key);
                Value::Integer(i64::from(self.nodes[at].data.keys.remove(key).is_some()))
            }
            [b"MIGRATE", to, ..] => {
                let to = std::str::from_utf8(to).unwrap().parse().unwrap();
                self.migrate(at, to, &command[2..])
            }
            _ => panic!("{:?}", String::from_utf8_lossy(&command.concat())),
        }
    }

    fn migrate(&mut self, from: usize, to: usize, keys: &[Vec<u8>]) -> Value {
        let error = |text: &str| Value::Error(text.as_bytes().to_vec());
        let mut reply = Value::Simple(b"NOKEY".to_vec());
        for key in keys {
            let Some(value) = self.nodes[from].data.keys.get(key).copied() else { continue };
            self.check_migration(from, to, key);
            // The target may have received the key even though its reply was lost.
            let is_lost = self.is_migration_blocked && self.random.below(2) == 0;
            if self.is_migration_blocked && !is_lost {
                return error("IOERR error or timeout writing to target instance");
            }
            if self.nodes[to].is_shut() {
                return error("ERR Target instance replied with error: NOREPLICAS");
            }
            if self.nodes[to].is_full {
                return error("ERR Target instance replied with error: OOM");
            }
            let target = &mut self.nodes[to].data.keys;
            if target.contains_key(key) {
                reply = error(
                    "ERR Target instance replied with error: BUSYKEY Target key name already exists.",
                );
                continue;
            }
            target.insert(key.clone(), value);
            if is_lost {
                return error("IOERR error or timeout reading to target instance");
            }
            self.nodes[from].data.keys.remove(key);
            if !reply.is_error() {
                reply = ok();
            }
        }
        reply
    }
}
