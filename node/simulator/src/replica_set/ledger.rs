//! Clients of a synchronous shard that append unique entries to one string and read it. Whatever they
//! are told must still be true at the end of the run.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::Random;
use crate::client::Client;
use crate::model::Model;
use crate::node::Node;
use crate::resp::{Frame, words};
use crate::workload::Operation;

const KEY: &str = "s:ledger";

/// A database that the other writers neither use nor swap.
const DATABASE: usize = 2;

#[derive(Default)]
pub struct Ledger {
    /// A writer and a reader for each host that leads. They are separate, so that reads do not wait
    /// merely because they follow a write.
    clients: BTreeMap<usize, [Client; 2]>,
    entries: usize,
    /// Each acknowledged entry, with the length of the string after it.
    acknowledged: Vec<(Bytes, usize)>,
    reads: Vec<Bytes>,
}

impl Ledger {
    /// Sends and receives on `host`. `leads` says whether its node is the elected primary.
    pub fn step(&mut self, host: usize, node: &Node, leads: bool, random: &mut Random) {
        if leads && !self.clients.contains_key(&host) {
            let connect = |()| Client::connect(node, DATABASE, random.fork()).patient();
            self.clients.insert(host, [(); 2].map(connect));
        }
        let Some([writer, reader]) = self.clients.get_mut(&host) else { return };
        if writer.is_done() && random.percent(3) {
            self.entries += 1;
            writer.plan([Operation::Command(words(&format!("APPEND {KEY} <{}>", self.entries)))]);
        }
        if reader.is_done() && random.percent(10) {
            reader.plan([Operation::Command(words(&format!("GET {KEY}")))]);
        }
        writer.step_if_open(node);
        reader.step_if_open(node);
        for record in writer.finished.drain(..) {
            if let (Operation::Command(command), [Frame::Integer(length)]) =
                (&record.operation, &record.replies[..])
            {
                self.acknowledged.push((command[2].clone(), *length as usize));
            }
        }
        // A former primary answers as a replica, which may have uncommitted writes.
        for record in reader.finished.drain(..).filter(|_| leads) {
            if let (Operation::Command(_), [Frame::Text(value)]) =
                (&record.operation, &record.replies[..])
            {
                self.reads.push(value.clone());
            }
        }
        if !leads && writer.is_done() || writer.is_closed(node) || reader.is_closed(node) {
            self.clients.remove(&host).into_iter().flatten().for_each(|it| it.disconnect(node));
        }
    }

    pub fn forget_host(&mut self, host: usize) {
        self.clients.remove(&host);
    }

    pub fn has_entries(&self) -> bool {
        !self.acknowledged.is_empty()
    }

    /// Checks the replies so far against the `data` of the last primary.
    pub fn check(&self, data: &Model) {
        let Frame::Text(value) = data.database(DATABASE).get(&Bytes::from(KEY)) else {
            panic!("the ledger is lost");
        };
        for (entry, length) in &self.acknowledged {
            let is_kept = value.get(..*length).is_some_and(|start| start.ends_with(entry));
            assert!(is_kept, "the acknowledged {entry:?} is not at {length} in {value:?}");
        }
        for read in &self.reads {
            assert!(value.starts_with(read), "{read:?} was read, but the ledger is {value:?}");
        }
        eprintln!("{} acknowledged entries, {} reads", self.acknowledged.len(), self.reads.len());
    }
}
