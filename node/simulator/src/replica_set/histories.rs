//! Every state that any primary's data has had, by replication ID and offset. It is built by
//! replaying the primaries' logs on the model.

use std::collections::BTreeMap;

use ringfort_replication::identity::Replid;
use ringfort_replication::log::Reader;
use ringfort_replication::replica::LinkState;

use crate::history::units_from;
use crate::model::Model;
use crate::node::Node;

/// One replication ID's history, including the part that it has inherited.
pub struct Branch {
    /// Each state with the offset from which it holds.
    states: Vec<(u64, Model)>,
    pub end: u64,
    /// The database that the log has selected.
    database: Option<usize>,
}

impl Branch {
    /// Iterates over the states at `offset` and later, with their offsets.
    pub fn states_from(&self, offset: u64) -> impl Iterator<Item = &(u64, Model)> {
        let after = self.states.partition_point(|(from, _)| *from <= offset);
        self.states[after.saturating_sub(1)..].iter()
    }

    /// Returns the first offset whose state is known.
    pub fn start(&self) -> u64 {
        self.states[0].0
    }

    fn fork(&self, offset: u64) -> Branch {
        assert!(offset <= self.end, "a primary continues at {offset} a history of {}", self.end);
        let states = self.states.iter().filter(|(from, _)| *from <= offset).cloned().collect();
        Branch { states, end: offset, database: None }
    }

    fn extend(&mut self, reader: &mut Reader, end: u64) {
        let mut stream = Vec::new();
        while let Some(piece) = reader.read(end.saturating_sub(reader.offset()) as usize) {
            stream.extend_from_slice(&piece);
        }
        for unit in units_from(&stream, self.end, &mut self.database) {
            let mut model = self.states.last().expect("a branch has a state").1.clone();
            unit.apply_to(&mut model);
            self.states.push((unit.end, model));
        }
        self.end = reader.offset();
    }
}

pub struct Histories {
    /// Keys expire, also on nodes without a log.
    has_expiry: bool,
    branches: BTreeMap<String, Branch>,
    /// The branch that each primary is writing, by host.
    recordings: BTreeMap<usize, (Replid, Reader)>,
}

impl Histories {
    pub fn new(has_expiry: bool) -> Histories {
        Histories { has_expiry, branches: BTreeMap::new(), recordings: BTreeMap::new() }
    }

    pub fn branch(&self, replid: Replid) -> Option<&Branch> {
        self.branches.get(replid.as_str())
    }

    /// Checks that `data`, which belongs to no known history, is empty or was any primary's.
    pub fn check_anonymous(&self, host: usize, data: &Model) {
        let mut states = self.branches.values().flat_map(|branch| &branch.states);
        let is_known = *data == Model::default() || states.any(|(_, state)| state == data);
        assert!(is_known || self.has_expiry, "host {host} has data that no primary has had");
    }

    pub fn is_recording(&self, host: usize) -> bool {
        self.recordings.contains_key(&host)
    }

    pub fn stop_recording(&mut self, host: usize) {
        self.recordings.remove(&host);
    }

    /// Records the new writes of the node on `host`. Call it after each of the node's steps.
    pub fn record(&mut self, host: usize, node: &Node) {
        let (history, identity) = (&node.shared.history, node.shared.history.identity().clone());
        let parent = identity.replid2().map(|(replid, first_own)| (replid, first_own - 1));
        if let Some((replid, reader)) = self.recordings.get_mut(&host) {
            let is_current = *replid == identity.replid();
            let end = parent.filter(|_| !is_current).map_or(history.log.end(), |(_, end)| end);
            self.branches.get_mut(replid.as_str()).expect("it is recorded").extend(reader, end);
            // A former primary finishes its own writes before it connects to another.
            if is_current && node.shared.replication.follower().state() == LinkState::Connect {
                return;
            }
            self.stop_recording(host);
        }
        if history.is_replica() || !history.log.is_active() || node.is_loading() {
            return;
        }
        let parent = parent.and_then(|(replid, offset)| {
            Some((self.branch(replid).filter(|it| it.start() <= offset)?, offset))
        });
        let branch = match (parent, parent.is_none().then(|| node.data()).flatten()) {
            (Some((parent, offset)), _) => parent.fork(offset),
            (None, Some(data)) => {
                self.check_anonymous(host, &data);
                let (end, database) = (history.log.end(), history.log.database());
                Branch { states: vec![(end, data)], end, database: database.map(|it| it as usize) }
            }
            (None, None) => return,
        };
        let reader = history.log.reader_at(branch.end).expect("the backlog has the first write");
        let previous = self.branches.insert(identity.replid().to_string(), branch);
        assert!(previous.is_none(), "two primaries use the replication ID {}", identity.replid());
        self.recordings.insert(host, (identity.replid(), reader));
        self.record(host, node);
    }
}
