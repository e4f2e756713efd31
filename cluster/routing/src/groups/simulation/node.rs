//! A simulated group primary, with only the behaviour that proxies can observe.

use super::tables::Tables;
use super::*;

#[derive(Clone, Debug, Default)]
pub(super) struct Data {
    pub tables: Tables,
    pub keys: BTreeMap<Vec<u8>, u64>,
}

#[derive(Debug, Default)]
pub(super) struct Node {
    pub data: Data,
    /// The simulated replica's copy of the data, which may lag and is what a failover keeps.
    pub replicated: Data,
    /// Whether the simulated backend node is out of memory and rejects commands that add keys.
    pub is_full: bool,
}

/// The number of keys that a simulated node examines per SCAN call. It is small, so that many
/// events occur during a scan.
const PAGE: usize = 3;

impl Node {
    /// Replaces the node with its replica. If `loses_all` is set, both restart with no data.
    pub fn fail_over(&mut self, loses_all: bool) {
        if loses_all {
            self.replicated = Data::default();
        }
        let run = self.data.tables.run + 1;
        self.data = self.replicated.clone();
        self.data.tables.run = run;
    }

    pub fn record(&self, slot: Slot) -> Option<SlotRecord> {
        let text = self.data.tables.slots.get(&slot.to_string())?;
        SlotRecord::read(text.as_bytes())
    }

    fn scan(&self, cursor: &[u8]) -> Value {
        let from: usize = number(cursor);
        let to = from + PAGE;
        let mut found: Vec<Vec<u8>> = (from..to).map(key).collect();
        found.retain(|key| self.data.keys.contains_key(key));
        found.push(b"{ringfort-proxy}:slots".to_vec());
        let next = if to >= TAGS * KEYS_OF_TAG { 0 } else { to };
        let found = found.into_iter().map(Value::Bulk).collect();
        Value::Array(vec![Value::Bulk(next.to_string().into_bytes()), Value::Array(found)])
    }
}

fn number<T: std::str::FromStr>(word: &[u8]) -> T {
    str::from_utf8(word).ok().and_then(|text| text.parse().ok()).expect("a number")
}

fn ok() -> Value {
    Value::Simple(b"OK".to_vec())
}

impl World {
    pub(super) fn run_command(&mut self, at: usize, command: &[Vec<u8>]) -> Value {
        let words: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        if self.nodes[at].data.tables.is_shut && matches!(words[0], b"SET" | b"DEL" | b"MIGRATE") {
            return Value::Error(b"NOREPLICAS Not enough good replicas to write.".to_vec());
        }
        match words[..] {
            [b"HELLO"] => ok(),
            [b"EVAL", ..] => {
                let Data { tables, keys } = &mut self.nodes[at].data;
                tables.now_ms = self.clock.now_ms;
                tables.run(command, |key| keys.remove(key).is_some())
            }
            [b"SCAN", cursor, ..] => self.nodes[at].scan(cursor),
            [b"CLIENT", b"LIST"] => {
                let open = self
                    .connections
                    .values()
                    .filter(|connection| connection.group == at && !connection.is_closed[NODE]);
                let lines = open.map(|connection| {
                    format!("id={} name={} age=1\n", connection.id, connection.name)
                });
                Value::Bulk(lines.collect::<String>().into_bytes())
            }
            [b"CLIENT", b"KILL", b"ID", client] => {
                let client: i64 = number(client);
                self.clock.trace(|| format!("group {at} kills connection {client}"));
                self.close_connections(NODE, |connection| {
                    connection.group == at && connection.id == client
                });
                Value::Integer(1)
            }
            // GET-IF-PRESENT models GET followed by EXISTS at the source of a move.
            [name @ (b"GET" | b"GET-IF-PRESENT"), key] => {
                let value = self.nodes[at].data.keys.get(key).copied();
                if name == b"GET" {
                    self.check_command(at, key);
                }
                if name == b"GET" || value.is_some() {
                    self.check_read(key, value);
                }
                value.map_or(Value::Null, |value| Value::Integer(value as i64))
            }
            [b"SET", ..] if self.nodes[at].is_full => Value::Error(b"OOM".to_vec()),
            [b"SET", key, value] => {
                let value = number(value);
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
            [b"MIGRATE", to, ..] => self.migrate(at, number(to), &command[2..]),
            _ => panic!("{:?}", String::from_utf8_lossy(&command.concat())),
        }
    }

    fn migrate(&mut self, from: usize, to: usize, keys: &[Vec<u8>]) -> Value {
        let error = |text: &str| Value::Error(text.as_bytes().to_vec());
        let refusal =
            |text: &str| error(&format!("ERR Target instance replied with error: {text}"));
        let mut reply = Value::Simple(b"NOKEY".to_vec());
        for key in keys {
            let Some(value) = self.nodes[from].data.keys.get(key).copied() else { continue };
            self.check_migration(from, to, key);
            // The target may have received the key even though its reply was lost.
            let is_lost = self.is_migration_blocked && self.random.one_in(2);
            if self.is_migration_blocked && !is_lost {
                return error("IOERR error or timeout writing to target instance");
            }
            if self.nodes[to].data.tables.is_shut {
                return refusal("NOREPLICAS");
            }
            if self.nodes[to].is_full {
                return refusal("OOM");
            }
            let target = &mut self.nodes[to].data.keys;
            if target.contains_key(key) {
                reply = refusal("BUSYKEY Target key name already exists.");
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
