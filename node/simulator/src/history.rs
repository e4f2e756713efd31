//! Checks the clients' records against the replication log.
//!
//! The log orders all writes, so replaying it gives every state that the data has had. A client's
//! operation must fit one of those between its request and its reply, and no earlier one than its
//! previous operation. That is linearizability, with the log as the proposed order.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringfort_net::simulation::wall_clock_us;

use super::client::{Moment, Record};
use super::model::Model;
use super::resp::{Frame, Words, number, shown, shown_command};
use super::workload::{Operation, keys_of};

/// A command or a transaction in the log.
pub struct Unit {
    /// The log offset after it.
    pub end: u64,
    database: usize,
    commands: Vec<Words>,
}

impl Unit {
    pub fn apply_to(&self, model: &mut Model) {
        for command in &self.commands {
            let (_, propagated) = model.apply(self.database, command);
            assert!(propagated.is_some(), "{} is logged without effect", shown_command(command));
        }
    }

    /// Applies the unit to a snapshot that may omit keys, so that a deletion can have no effect.
    pub fn apply_to_partial(&self, model: &mut Model) {
        self.commands.iter().for_each(|command| drop(model.apply(self.database, command)));
    }

    /// Iterates over the keys that expire or are evicted in this unit.
    fn removed_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.commands.iter().filter(|it| it[0] == "DEL").flat_map(|it| &it[1..])
    }

    fn writes(&self) -> Vec<Words> {
        self.commands.iter().filter(|it| it[0] != "DEL").map(|it| without_time(it)).collect()
    }

    fn touches(&self, database: usize, key: &Bytes) -> bool {
        let touches = |command: &Words| keys_of(command).any(|it| it == key);
        self.database == database && self.commands.iter().any(touches)
    }
}

/// Removes the expiry time from a command, which is relative in the request and absolute in the log.
fn without_time(command: &[Bytes]) -> Words {
    match command {
        [name, key, value, _, _] if name == "SET" => {
            vec![name.clone(), key.clone(), value.clone(), "PX".into()]
        }
        [name, key, _] if name.starts_with(b"PEXPIRE") => vec!["PEXPIRE".into(), key.clone()],
        _ => command.to_vec(),
    }
}

/// Splits a replication stream or an AOF, which starts at `offset`, into units.
pub fn units_in(stream: &[u8], offset: u64) -> Vec<Unit> {
    units_from(stream, offset, &mut None)
}

/// Like [`units_in`], for a part of a stream. `database` is the selected one before and after it.
pub fn units_from(stream: &[u8], offset: u64, database: &mut Option<usize>) -> Vec<Unit> {
    let (mut units, mut commands, mut rest) = (Vec::new(), Vec::new(), stream);
    let mut is_in_transaction = false;
    while let Some(first) = rest.first() {
        if *first == b'#' {
            rest = &rest[rest.iter().position(|byte| *byte == b'\n').expect("a line") + 1..];
            continue;
        }
        let command = Frame::parse(&mut rest).expect("a whole command").into_words();
        match &*command[0].to_ascii_uppercase() {
            b"PING" | b"REPLCONF" => {}
            b"SELECT" => *database = Some(number(&command[1]) as usize),
            b"MULTI" => is_in_transaction = true,
            b"EXEC" => is_in_transaction = false,
            _ => commands.push(command),
        }
        if !is_in_transaction && !commands.is_empty() {
            let end = offset + (stream.len() - rest.len()) as u64;
            let database = database.expect("a SELECT precedes the first write");
            units.push(Unit { end, database, commands: std::mem::take(&mut commands) });
        }
    }
    assert!(!is_in_transaction, "a transaction is truncated");
    units
}

/// The keys that the node may evict.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Evictable {
    None,
    Volatile,
    All,
}

pub struct History {
    units: Vec<Unit>,
    /// The state before each unit, and the final one.
    states: Vec<Model>,
    /// How often the clients' operations have made each sequence of writes, by database.
    claimed: BTreeMap<(usize, Vec<Words>), usize>,
}

impl History {
    pub fn new(stream: &[u8], offset: u64) -> History {
        let units = units_in(stream, offset);
        let (mut states, mut model) = (vec![Model::default()], Model::default());
        for unit in &units {
            unit.apply_to(&mut model);
            states.push(model.clone());
        }
        History { units, states, claimed: BTreeMap::new() }
    }

    fn position_of(&self, offset: u64) -> usize {
        self.units.partition_point(|unit| unit.end <= offset)
    }

    pub fn state_at(&self, offset: u64) -> &Model {
        &self.states[self.position_of(offset)]
    }

    /// Whether the data has been `state` at some point after `offset`.
    pub fn has_state_after(&self, offset: u64, state: &Model) -> bool {
        self.states[self.position_of(offset)..].contains(state)
    }

    pub fn print(&self) {
        for Unit { end, database, commands } in &self.units {
            let commands: Vec<_> = commands.iter().map(|it| shown_command(it)).collect();
            eprintln!("log {end}, database {database}: {}", commands.join("; "));
        }
    }

    /// Checks that each removed key had expired or was evictable. `moments` are samples of the run.
    pub fn check_removals(&self, moments: &[Moment], evictable: Evictable) {
        for (unit, before) in self.units.iter().zip(&self.states) {
            let logged = moments[moments.partition_point(|it| it.log_end < unit.end)];
            for key in unit.removed_keys() {
                let is_allowed = match before.database(unit.database).expire_at(key) {
                    Some(at) => evictable != Evictable::None || at < wall_clock_ms(logged),
                    None => evictable == Evictable::All,
                };
                assert!(is_allowed, "{} is removed without a reason at {}", shown(key), unit.end);
            }
        }
    }

    /// Checks one client's operations. `may_refuse` says whether an error is justified.
    pub fn check_client(
        &mut self,
        database: usize,
        records: &[Record],
        may_refuse: impl Fn(&Record, &Frame) -> bool,
    ) {
        let mut position = 0;
        for (index, record) in records.iter().enumerate() {
            let Record { operation, sent, answered, replies, .. } = record;
            let described = || format!("{operation} -> {replies:?}, from {sent:?} to {answered:?}");
            let reply = replies.last().expect("an operation has a reply");
            let inner = if let Frame::Array(items) = reply { &items[..] } else { &[] };
            let errors = replies.iter().chain(inner).filter(|it| matches!(it, Frame::Error(_)));
            let mut causes = errors.filter(|it| !it.is_error_with("previous errors"));
            assert!(causes.all(|error| may_refuse(record, error)), "refused: {}", described());
            if matches!(reply, Frame::Error(_)) || operation.commands().is_empty() {
                continue;
            }
            let watch = match operation {
                Operation::Transaction { is_watching: true, .. } => Some(&records[index - 1]),
                _ => None,
            };
            if let (Some(watch), Frame::Null) = (watch, reply) {
                assert!(self.may_have_changed(database, watch, *answered), "{}", described());
                continue;
            }
            let first = position.max(self.position_of(sent.log_end));
            let found = (first..=self.position_of(answered.log_end))
                .find_map(|at| Some((at, self.writes_if_it_fits(database, record, at)?)));
            let (at, writes) = found.unwrap_or_else(|| panic!("fits no state: {}", described()));
            let is_unchanged = |watch| self.is_unchanged(database, watch, at);
            assert!(watch.is_none_or(is_unchanged), "a watched key has changed: {}", described());
            position = at + usize::from(!writes.is_empty());
            *self.claimed.entry((database, writes)).or_default() += 1;
        }
    }

    /// Returns the writes of an operation, if it returns its reply in the state at position `at`,
    /// and those writes are the next unit.
    fn writes_if_it_fits(&self, database: usize, record: &Record, at: usize) -> Option<Vec<Words>> {
        let unit = self.units.get(at).filter(|unit| unit.database == database);
        let is_logged = unit.is_some_and(|unit| unit.end <= record.answered.log_end);
        let before = &self.states[at];
        if replays(before, database, record).any(|writes| writes.is_empty()) {
            return Some(Vec::new());
        }
        // An operation has one time, so the keys that it finds expired were so from its start.
        let (unit, mut model) = (unit.filter(|_| is_logged)?, before.clone());
        for key in unit.removed_keys() {
            model.apply(database, &["DEL".into(), key.clone()]);
        }
        replays(&model, database, record).find(|it| !it.is_empty() && *it == unit.writes())
    }

    /// Whether the key of `watch` may have changed or expired before `until`.
    fn may_have_changed(&self, database: usize, watch: &Record, until: Moment) -> bool {
        let Operation::Watch(key) = &watch.operation else { panic!("not a WATCH") };
        let (first, last) = (self.position_of(watch.sent.log_end), self.position_of(until.log_end));
        let before = self.states[first].database(database);
        self.units[first..last].iter().any(|unit| unit.touches(database, key))
            || before.has(key) && !self.states[last].database(database).has(key)
            || before.expire_at(key).is_some_and(|at| at < wall_clock_ms(until))
    }

    /// Whether the key of `watch` has kept its value from that reply until position `until`. The
    /// removal of a key that had already expired is no change.
    fn is_unchanged(&self, database: usize, watch: &Record, until: usize) -> bool {
        let Operation::Watch(key) = &watch.operation else { panic!("not a WATCH") };
        let before = self.state_at(watch.answered.log_end).database(database);
        let after = self.states[until].database(database).get(key);
        let had_expired =
            before.expire_at(key).is_some_and(|at| at < wall_clock_ms(watch.answered));
        before.get(key) == after || had_expired && after == Frame::Null
    }

    /// Checks that the log has each write of the checked clients exactly once, and no other in
    /// their `databases`.
    pub fn check_claims(mut self, databases: &[usize]) {
        self.claimed.retain(|(_, writes), _| !writes.is_empty());
        for unit in self.units.iter().filter(|unit| databases.contains(&unit.database)) {
            let writes = unit.writes();
            if !writes.is_empty() {
                let count = self.claimed.entry((unit.database, writes)).or_default();
                assert!(*count > 0, "no client has made the write at {}", unit.end);
                *count -= 1;
            }
        }
        for ((_, writes), count) in self.claimed {
            assert_eq!(count, 0, "several clients have made one {}", shown_command(&writes[0]));
        }
    }
}

fn wall_clock_ms(moment: Moment) -> i64 {
    wall_clock_us(moment.time_us) / 1000
}

/// Iterates over the writes of each way in which an operation can return its reply on `model`.
///
/// While a script that cannot restart is suspended, reads hide an expired key instead of deleting
/// it. A write must still delete it first, or a replica would apply the write to the old value.
fn replays(model: &Model, database: usize, record: &Record) -> impl Iterator<Item = Vec<Words>> {
    let mut expired: Vec<(i64, Bytes)> = Vec::new();
    for key in record.operation.commands().iter().flat_map(|command| keys_of(command)) {
        if let Some(at) = model.database(database).expire_at(key)
            && at < wall_clock_ms(record.answered)
        {
            expired.push((at, key.clone()));
        }
    }
    // An operation has one time, so the hidden keys are those that expire first.
    expired.sort();
    (0..=expired.len()).filter_map(move |hidden_count| {
        let hidden = &expired[..hidden_count];
        let mut model = model.clone();
        for (_, key) in hidden {
            model.apply(database, &["DEL".into(), key.clone()]);
        }
        let writes = replay(model, database, record)?;
        let is_written = |key| writes.iter().any(|write| keys_of(write).any(|used| used == key));
        if hidden.iter().any(|(_, key)| is_written(key)) {
            return None;
        }
        Some(writes)
    })
}

/// Runs an operation on `model`, and returns its writes if it returns the recorded reply and has
/// read no key that had expired before its request.
fn replay(mut model: Model, database: usize, record: &Record) -> Option<Vec<Words>> {
    let replies = match (&record.operation, record.replies.last()?) {
        (Operation::Command(_), reply) => std::slice::from_ref(reply),
        (_, Frame::Array(replies)) => &replies[..],
        _ => return None,
    };
    let commands = record.operation.commands();
    // Permissions may be revoked between the queueing of a command and EXEC.
    let ran = commands.iter().zip(replies).filter(|(_, reply)| !matches!(reply, Frame::Error(_)));
    let has_expired = |key: &Bytes| {
        model.database(database).expire_at(key).is_some_and(|at| at < wall_clock_ms(record.sent))
    };
    // COPY does not look at its destination unless the source exists.
    let read_count = |command: &Words| if command[0] == "COPY" { 1 } else { usize::MAX };
    if ran.clone().flat_map(|(it, _)| keys_of(it).take(read_count(it))).any(has_expired) {
        return None;
    }
    let mut writes = Vec::new();
    for (command, reply) in ran {
        if command[0] == "FT.SEARCH" {
            // A query hides the keys that have expired, but does not delete them.
            let mut times = wall_clock_ms(record.sent)..=wall_clock_ms(record.answered);
            times.find(|now_ms| model.search(command, *now_ms) == reply.found())?;
            continue;
        }
        let (expected, propagated) = model.apply(database, command);
        let mut reply = reply.clone();
        if let (Frame::Array(keys), true) = (&mut reply, command[0] == "KEYS") {
            let mut sorted = Frame::Array(std::mem::take(keys)).into_words();
            sorted.sort();
            keys.extend(sorted.into_iter().map(Frame::Text));
        }
        if expected != reply {
            return None;
        }
        writes.extend(propagated.map(|it| without_time(&it)));
    }
    (commands.len() == replies.len()).then_some(writes)
}
