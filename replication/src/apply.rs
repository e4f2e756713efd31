//! Splits a part of the replication stream into partitions that several workers can apply at once.
//!
//! Each stripe belongs to one partition, so every key's commands keep their order. The caller locks
//! the stripes of the whole [`Plan`], which makes it atomic: clients see the data before or after
//! it. A transaction therefore needs no MULTI, but is never split between plans.
//!
//! A plan ends before a command that is not a plain write, or whose keys are in different
//! partitions. That command runs on the link's own worker.

use std::sync::Arc;

use ringfort_commands::handlers::dry_run::has_options_or_payload;
use ringfort_commands::table::{self, Command, Flags, Handler, SessionCommand};
use ringfort_resp::slot::slot_of;
use ringfort_resp::text::number::parse_integer;
use ringfort_resp::{Batch, Limits, Parser};
use ringfort_store::KeyFilter;
use ringfort_store::number_set::NumberSet;

/// A plan ends once it has this many bytes. One worker applies them in about a millisecond, during
/// which the replica's clients wait.
pub const PLAN_BYTES_MAX: usize = 192 << 10;

/// Consecutive commands of one partition, in RESP.
#[derive(Debug, PartialEq, Eq)]
pub struct Run {
    pub database: usize,
    pub commands: Vec<u8>,
}

/// A part of the replication stream, divided into partitions that workers apply in parallel.
#[derive(Debug)]
pub struct Plan {
    /// The commands of each partition, in the order of the stream.
    pub partitions: Vec<Vec<Run>>,
    /// The stripes that the caller must lock.
    pub stripes: NumberSet,
    /// The length of the input that the plan covers.
    pub bytes: usize,
    pub commands: u64,
    /// The database that the stream has selected at the plan's end.
    pub database: usize,
    /// Whether the last partition is for the worker that builds the plan. That partition has half
    /// as many stripes as each of the others.
    pub has_own_partition: bool,
}

impl Plan {
    /// Returns the index of the partition that has the commands on `stripe`.
    pub fn partition_of(&self, stripe: usize) -> usize {
        match self.has_own_partition {
            true => stripe % (2 * self.partitions.len() - 1) / 2,
            false => stripe % self.partitions.len(),
        }
    }
}

/// Builds a [`Plan`] while its input arrives.
pub struct Planner {
    plan: Plan,
    databases: usize,
    /// The keys whose writes no plan may contain.
    excluded: Option<Arc<dyn KeyFilter>>,
    has_ended: bool,
    /// The writes of the command or transaction that is being read.
    unit: Vec<Write>,
}

struct Write {
    partition: usize,
    database: usize,
    range: std::ops::Range<usize>,
}

enum Step {
    Write { partition: usize },
    Select(usize),
    Multi,
    Exec,
    Ping,
}

impl Planner {
    /// Starts a plan with this many `partitions`, at a point where the stream has selected
    /// `database` of the node's `databases`.
    pub fn new(partitions: usize, database: usize, databases: usize) -> Planner {
        let partitions = (0..partitions).map(|_| Vec::new()).collect();
        let stripes = NumberSet::default();
        let plan =
            Plan { partitions, stripes, bytes: 0, commands: 0, database, has_own_partition: false };
        Planner { plan, databases, excluded: None, has_ended: false, unit: Vec::new() }
    }

    /// Adds a partition for the worker that plans. Call it before [`Planner::extend`].
    pub fn with_own_partition(mut self) -> Planner {
        self.plan.partitions.push(Vec::new());
        self.plan.has_own_partition = true;
        self
    }

    /// Ends the plan before a write to a key that `filter` covers.
    pub fn excluding(self, filter: Option<Arc<dyn KeyFilter>>) -> Planner {
        Planner { excluded: filter, ..self }
    }

    /// Extends the plan. `input` starts with the input of the earlier calls.
    pub fn extend(&mut self, input: &[u8]) {
        const BATCH_COMMANDS: usize = 64;
        let mut batch = Batch::default();
        let mut start = self.plan.bytes;
        let mut database = self.plan.database;
        let mut is_in_transaction = false;
        self.unit.clear();
        while !self.has_ended {
            let first = start;
            let rest = &input[start..];
            batch.clear();
            // A protocol error only stops the plan here. The link parses these bytes again, and
            // reports it.
            let _ = Parser::default().parse(rest, &Limits::NONE, BATCH_COMMANDS, &mut batch);
            if batch.is_empty() {
                return;
            }
            for at in 0..batch.len() {
                let range = start..first + batch.end(at);
                start = range.end;
                let args = batch.args(at, rest);
                let command = table::resolve(&args).ok().map(|spec| Command { spec, args });
                let step = match command {
                    Some(command) if input[range.start] == b'*' => self.step(&command),
                    _ => None,
                };
                match (step, is_in_transaction) {
                    (Some(Step::Write { partition }), _) => {
                        self.unit.push(Write { partition, database, range })
                    }
                    (Some(Step::Select(selected)), _) => database = selected,
                    (Some(Step::Multi), false) => is_in_transaction = true,
                    (Some(Step::Exec), true) => is_in_transaction = false,
                    (Some(Step::Ping), _) => {}
                    _ => self.has_ended = true,
                }
                if !is_in_transaction && !self.has_ended {
                    self.add_unit(input, start, database);
                }
                if self.has_ended {
                    return;
                }
            }
        }
    }

    /// Classifies a command, or returns `None` if no plan may contain it.
    #[inline]
    fn step(&mut self, command: &Command) -> Option<Step> {
        match command.spec.handler {
            Handler::Keys(_) if is_plain_write(command) => {}
            Handler::Session(SessionCommand::Multi) => return Some(Step::Multi),
            Handler::Session(SessionCommand::Exec) => return Some(Step::Exec),
            Handler::Session(SessionCommand::Ping) => return Some(Step::Ping),
            Handler::Session(SessionCommand::Select) => {
                let database = usize::try_from(parse_integer(command.args.at(1))?).ok()?;
                return (database < self.databases).then_some(Step::Select(database));
            }
            _ => return None,
        }
        if let Some(filter) = &self.excluded
            && command.keys().any(|key| filter.covers(key))
        {
            return None;
        }
        // A stripe of a command that turns out not to fit is locked needlessly, which is harmless.
        let mut partition_of = |key: &[u8]| {
            let stripe = slot_of(key).stripe();
            self.plan.stripes.insert(stripe);
            self.plan.partition_of(stripe)
        };
        if let Some(at) = command.spec.only_key() {
            return Some(Step::Write { partition: partition_of(command.args.at(at)) });
        }
        let mut partitions = command.keys().map(partition_of);
        let partition = partitions.next()?;
        partitions.all(|other| other == partition).then_some(Step::Write { partition })
    }

    #[inline]
    fn add_unit(&mut self, input: &[u8], end: usize, selected: usize) {
        let plan = &mut self.plan;
        plan.commands += self.unit.len() as u64;
        let capacity = PLAN_BYTES_MAX / plan.partitions.len();
        for Write { partition, database, range } in self.unit.drain(..) {
            let runs = &mut plan.partitions[partition];
            if runs.last().is_none_or(|run| run.database != database) {
                let commands = Vec::with_capacity(if runs.is_empty() { capacity } else { 0 });
                runs.push(Run { database, commands });
            }
            let run = runs.last_mut().expect("a run was just added");
            run.commands.extend_from_slice(&input[range]);
        }
        plan.bytes = end;
        plan.database = selected;
        self.has_ended = end >= PLAN_BYTES_MAX;
    }

    pub fn finish(self) -> Plan {
        self.plan
    }
}

/// Returns whether a write has a form that every version applies. An unknown option would fail in
/// the middle of a plan, where the link cannot stop at the preceding command.
#[inline]
fn is_plain_write(command: &Command) -> bool {
    let spec = command.spec;
    let args = &command.args;
    let is_number = |at| args.at(at).first().is_some_and(u8::is_ascii_digit);
    match (spec.name, args.len()) {
        ("set", 3) => true,
        ("set", 4) => args.is(3, "keepttl"),
        ("set", 5) => args.is(3, "pxat") && is_number(4),
        ("zadd", _) => is_number(2),
        _ => {
            spec.flags.contains(Flags::WRITE)
                && !spec
                    .flags
                    .intersects(Flags::BLOCKING | Flags::PATTERN_KEYS | Flags::LINKED_KEYS)
                && !has_options_or_payload(command)
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringfort_resp::encode::write_command;

    use super::*;

    fn encode(lines: &[&str]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for line in lines {
            let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
            write_command(&mut bytes, words.into_iter());
        }
        bytes
    }

    fn plan(input: &[u8], partitions: usize) -> Plan {
        let mut planner = Planner::new(partitions, 0, 2);
        planner.extend(input);
        planner.finish()
    }

    #[test]
    fn a_plan_ends_before_a_unit_that_it_cannot_contain() {
        let before = ["SET a 1", "PING", "SELECT 1", "MULTI", "INCR a", "INCR b", "EXEC"];
        for rest in [
            &["FLUSHALL"][..],
            &["SELECT 2"],
            &["REPLCONF GETACK *"],
            &["SET a 1 NEWOPTION"],
            &["NEWCOMMAND a"],
            &["EXEC"],
            &["RENAME a b"],
            &["MULTI", "SELECT 0", "SET a 2", "SWAPDB 0 1", "EXEC"],
            &["MULTI", "SET a 2"],
        ] {
            let plan = plan(&encode(&[&before, rest, &["SET c 1"]].concat()), 256);
            let expected = (encode(&before).len(), 3, 1);
            assert_eq!((plan.bytes, plan.commands, plan.database), expected, "{rest:?}");
        }
    }

    proptest! {
        #[test]
        fn each_partition_has_its_writes_in_order_however_the_input_arrives(
            writes in prop::collection::vec((0..20usize, 0..2usize, any::<bool>()), 0..100),
            partitions in 1..5usize,
            piece_bytes in 1..300usize,
        ) {
            let mut input = Vec::new();
            let mut expected = vec![Vec::new(); partitions];
            for (number, (key, database, is_wrapped)) in writes.into_iter().enumerate() {
                let select = format!("SELECT {database}");
                let write = format!("SET {key} {number}");
                let lines = ["MULTI", &select, &write, "EXEC"];
                input.extend(encode(if is_wrapped { &lines } else { &lines[1..3] }));
                let partition = slot_of(key.to_string().as_bytes()).stripe() % partitions;
                let bytes = encode(&[&write]).into_iter();
                expected[partition].extend(bytes.map(|byte| (database, byte)));
            }
            let mut planner = Planner::new(partitions, 0, 2);
            (0..input.len()).step_by(piece_bytes).for_each(|end| planner.extend(&input[..end]));
            planner.extend(&input);
            let plan = planner.finish();
            prop_assert_eq!(plan.bytes, input.len());
            for (runs, expected) in plan.partitions.iter().zip(expected) {
                let bytes = runs
                    .iter()
                    .flat_map(|run| run.commands.iter().map(|byte| (run.database, *byte)));
                prop_assert_eq!(bytes.collect::<Vec<_>>(), expected);
            }
        }
    }
}
