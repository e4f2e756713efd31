//! A client that writes to a primary in bursts, without checking the replies.

use crate::Random;
use crate::client::Client;
use crate::node::Node;
use crate::replica_set::histories::Branch;
use crate::resp::{Frame, words};
use crate::workload::{Features, Operation, Workload, define};

/// The number of keys that make a full sync long enough for faults to hit it.
const BULK_KEYS: usize = 50;

pub struct Writer {
    pub client: Client,
    workload: Workload,
    random: Random,
}

impl Writer {
    /// Connects the run's writer with this `number`.
    pub fn connect(node: &Node, number: usize, features: Features, mut random: Random) -> Writer {
        let client = Client::connect(node, random.pick(&[0, 0, 1]), random.fork()).patient();
        let workload = Workload::new(number, features, random.fork());
        let mut writer = Writer { client, workload, random };
        writer.client.plan(features.search.then(|| define(&[])));
        (0..BULK_KEYS / 2).for_each(|_| writer.plan_bulk(10_000));
        writer
    }

    pub fn plan_burst(&mut self, value_bytes_max: usize, may_flush: bool) {
        let is_bulk = self.random.percent(30);
        for _ in 0..self.random.within(1..=12) {
            match self.random.within(0..=199) {
                0 if may_flush => self.plan("FLUSHALL"),
                1..=3 => self.plan("SWAPDB 0 1"),
                4..=6 => self.plan("WAIT 1 20"),
                _ if is_bulk => self.plan_bulk(value_bytes_max),
                _ => self.client.plan(self.workload.next()),
            }
        }
    }

    fn plan_bulk(&mut self, value_bytes_max: usize) {
        let (key, value) = (self.random.within(1..=BULK_KEYS), self.workload.value());
        let padding = ".".repeat(self.random.pick(&[0, 2000, value_bytes_max]));
        let name = self.random.pick(&["SET", "SET", "SET", "APPEND"]);
        self.plan(&format!("{name} s:bulk{key} {value}{padding}"));
    }

    fn plan(&mut self, line: &str) {
        self.client.plan([Operation::Command(words(line))]);
    }

    /// Returns the offset in `branch` of the last SET that the node has acknowledged.
    pub fn acknowledged_offset(&self, branch: &Branch) -> Option<u64> {
        let (record, set) = self.client.finished.iter().rev().find_map(|record| {
            let Operation::Command(command) = &record.operation else { return None };
            (command[0] == "SET" && record.replies == [Frame::OK]).then_some((record, command))
        })?;
        let value = Frame::Text(set[2].clone());
        let found = branch
            .states_from(record.sent.log_end)
            .find(|(_, state)| state.database(self.client.database).get(&set[1]) == value);
        Some(found.expect("an acknowledged write is in the log").0)
    }
}
