//! A Rust model of the Lua scripts, used by the simulation and by a test that compares it with a
//! real node. It does not use the state machine, and parses commands as a node does.

use std::collections::BTreeMap;

use ringfort_resp::Value;

/// A model of the slot table and leases that a backend node stores for the proxies, with the node's
/// clock.
#[derive(Clone, Debug, Default)]
pub struct Tables {
    /// The run ID of the simulated backend node's process.
    pub run: u64,
    pub now_ms: u64,
    pub slots: BTreeMap<String, String>,
    /// For each proxy ID, the expiry time of its lease and the slot table version that it has
    /// acknowledged.
    leases: BTreeMap<String, (u64, i64)>,
    version: i64,
    /// A backup of the simulated node's slot table, if it has one, and the table version at which
    /// it was taken.
    copy: Option<(BTreeMap<String, String>, i64)>,
    mover: Option<(String, u64)>,
    /// The incarnation of the simulated node's slot table, if it has begun: the process's run ID,
    /// the incarnation's name, and the time from which `leases` is known to be complete.
    life: Option<(u64, String, u64)>,
    lives: u64,
    /// When the simulated backend node last recorded a proxy's lease.
    granted_ms: u64,
    /// Whether the simulated backend node rejects writes.
    pub is_shut: bool,
}

/// If a backend node has recorded no proxy lease for this long, it may have been unable to record
/// them.
const QUIET_MS: u64 = 2000;

fn text(text: &str) -> Value {
    Value::Bulk(text.as_bytes().to_vec())
}

fn texts<'a>(all: impl Iterator<Item = &'a String>) -> Value {
    Value::Array(all.map(|word| text(word)).collect())
}

fn epoch(record: &str) -> u64 {
    let epoch = record.split(' ').next().and_then(|epoch| epoch.parse().ok());
    epoch.expect("a record begins with its epoch")
}

impl Tables {
    /// Emulates the EVAL `command` of one of the proxy's Lua scripts, identified by its return
    /// statement, and returns its reply. `remove` deletes a key and returns whether it existed.
    pub fn run(&mut self, command: &[Vec<u8>], remove: impl FnMut(&[u8]) -> bool) -> Value {
        let script = &command[1];
        let keys = text_of(&command[2]).parse::<usize>();
        let (keys, words) = command[3..].split_at(keys.expect("a count"));
        let words: Vec<String> = words.iter().map(|word| text_of(word)).collect();
        let lease_ms = words[0].parse().expect("a number");
        let run = self.run;
        let is_quiet = self.now_ms > self.granted_ms + QUIET_MS;
        let is_new = self.life.as_ref().is_none_or(|(of, ..)| *of != run);
        let returns = |what: &str| script.trim_ascii_end().ends_with(what.as_bytes());
        let grants = returns("{ life, version, is_mover, records }");
        if self.is_shut {
            if is_new || !is_quiet || !grants {
                return Value::Error(b"NOREPLICAS Not enough good replicas to write.".to_vec());
            }
        } else if is_new {
            self.leases.clear();
            self.lives += 1;
            let name = format!("{run}:{}.{}", self.now_ms, self.lives);
            self.life = Some((run, name, self.now_ms + lease_ms));
            self.granted_ms = self.now_ms;
        } else if let Some((.., trusted_ms)) = self.life.as_mut()
            && (is_quiet || self.leases.is_empty())
        {
            *trusted_ms = self.now_ms + lease_ms;
            self.granted_ms = self.now_ms;
        }
        if !self.is_shut {
            self.restore_or_copy();
        }
        if grants {
            self.lease(lease_ms, &words[1..])
        } else if returns("{ life, version, written }") {
            self.change(&words[1..])
        } else if returns("{ waiting, ids }") {
            self.survey(&words[1..])
        } else {
            assert!(returns("removed"), "{}", script.escape_ascii());
            self.remove(&keys[3..], &words[1..], remove)
        }
    }

    /// Simulates the eviction of one of the proxies' three state hashes (slots, leases, state),
    /// given the suffix of its name.
    pub fn evict(&mut self, key: &str) {
        match key {
            "slots" => self.slots.clear(),
            "leases" => self.leases.clear(),
            _ => {
                self.version = 0;
                self.granted_ms = 0;
                self.copy = None;
                self.mover = None;
                self.life = None;
            }
        }
    }

    fn restore_or_copy(&mut self) {
        match &self.copy {
            Some((copy, _)) if self.slots.is_empty() => {
                self.slots = copy.clone();
                self.version += 1;
            }
            Some((_, version)) if *version == self.version => {}
            None if self.slots.is_empty() => {}
            _ => self.copy = Some((self.slots.clone(), self.version)),
        }
    }

    fn life(&self) -> &str {
        self.life.as_ref().map_or("", |(_, life, _)| life)
    }

    fn forget_ended_leases(&mut self) {
        let now_ms = self.now_ms;
        self.leases.retain(|_, (ends_ms, _)| now_ms < *ends_ms);
    }

    fn lease(&mut self, lease_ms: u64, words: &[String]) -> Value {
        let [id, life, in_force, known, part] = words else { panic!("{words:?}") };
        let is_known = life == self.life();
        let in_force = if is_known { in_force.parse().expect("a number") } else { 0 };
        let known = if is_known { known.parse().expect("a number") } else { -1 };
        let is_mover = !self.is_shut && self.note_lease(lease_ms, id, in_force, part);
        let records = if known == self.version { None } else { Some(&self.slots) };
        let records = records.into_iter().flatten().flat_map(|(slot, record)| [slot, record]);
        Value::Array(vec![
            text(self.life()),
            Value::Integer(self.version),
            Value::Integer(i64::from(is_mover)),
            texts(records),
        ])
    }

    /// Records or releases the lease of proxy `id`, which acknowledges slot table version
    /// `in_force` and requests the role `part`. Returns whether it is the proxy that moves slots
    /// away from this group.
    fn note_lease(&mut self, lease_ms: u64, id: &str, in_force: i64, part: &str) -> bool {
        let now_ms = self.now_ms;
        if !self.leases.contains_key(id) {
            self.forget_ended_leases();
        }
        if part == "gone" {
            self.leases.remove(id);
        } else {
            self.leases.insert(id.to_owned(), (now_ms + lease_ms, in_force));
            self.granted_ms = now_ms;
        }
        let is_free =
            self.mover.as_ref().is_none_or(|(mover, ends_ms)| mover == id || now_ms >= *ends_ms);
        let is_mover = is_free && part == "mover";
        if is_free {
            self.mover = is_mover.then(|| (id.to_owned(), now_ms + lease_ms));
        }
        is_mover
    }

    fn change(&mut self, words: &[String]) -> Value {
        let mut written = Vec::new();
        for change in words.chunks_exact(3) {
            let [slot, expected, record] = change else { unreachable!("chunks of three") };
            let known = self.slots.get(slot).map_or(0, |record| epoch(record));
            let fits =
                if expected == "*" { epoch(record) > known } else { expected.parse() == Ok(known) };
            if fits {
                self.slots.insert(slot.clone(), record.clone());
                written.push(slot);
            }
        }
        self.version += i64::from(!written.is_empty());
        if !written.is_empty() {
            self.copy = Some((self.slots.clone(), self.version));
        }
        let written = texts(written.into_iter());
        Value::Array(vec![text(self.life()), Value::Integer(self.version), written])
    }

    fn survey(&mut self, words: &[String]) -> Value {
        let answer = |waiting, ids| Value::Array(vec![Value::Integer(waiting), ids]);
        if words[0] != self.life() {
            return answer(-1, Value::Array(Vec::new()));
        }
        self.forget_ended_leases();
        let version: i64 = words[1].parse().expect("a number");
        let late = self.leases.values().filter(|(_, in_force)| *in_force < version).count();
        let trusted_ms = self.life.as_ref().map_or(0, |(.., ms)| *ms);
        let waiting = late as i64 + i64::from(self.now_ms < trusted_ms);
        answer(waiting, texts(self.leases.keys()))
    }

    fn remove(
        &self,
        keys: &[Vec<u8>],
        words: &[String],
        mut remove: impl FnMut(&[u8]) -> bool,
    ) -> Value {
        let mut removed = 0;
        for (key, words) in keys.iter().zip(words.chunks_exact(2)) {
            let known = self.slots.get(&words[0]).map_or(0, |record| epoch(record));
            if words[1].parse() == Ok(known) {
                removed += i64::from(remove(key));
            }
        }
        Value::Integer(removed)
    }
}

fn text_of(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
