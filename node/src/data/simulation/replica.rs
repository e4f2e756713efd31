//! A simulated replica, which only records its full sync and the replication stream.

use ringfort_net::simulation::PipeId;

use super::node::Node;
use super::resp::{encode, number, words};

const MARK_BYTES: usize = 40;

pub struct Replica {
    pipe: PipeId,
    received: Vec<u8>,
    /// The snapshot point's offset and the RDB. `received` is then the stream after that point.
    snapshot: Option<(u64, Vec<u8>)>,
}

impl Replica {
    pub fn connect(node: &Node) -> Replica {
        let replica =
            Replica { pipe: node.network.connect(), received: Vec::new(), snapshot: None };
        replica.send(node, "REPLCONF capa eof capa psync2");
        replica.send(node, "PSYNC ? -1");
        replica
    }

    fn send(&self, node: &Node, line: &str) {
        let mut bytes = Vec::new();
        encode(&words(line), &mut bytes);
        node.network.write(self.pipe, &bytes);
    }

    /// Reads whatever the node is sending. Returns whether there was anything.
    pub fn step(&mut self, node: &Node) -> bool {
        if node.network.read(self.pipe, usize::MAX, &mut self.received) == 0 {
            return false;
        }
        if self.snapshot.is_none()
            && let Some((offset, rdb)) = full_sync_in(&self.received)
        {
            self.snapshot = Some((offset, rdb.to_vec()));
            self.received.clear();
            // The stream starts only after this.
            self.send(node, &format!("REPLCONF ACK {offset}"));
        }
        true
    }

    pub fn snapshot(&self) -> Option<(u64, &[u8])> {
        self.snapshot.as_ref().map(|(offset, rdb)| (*offset, &rdb[..]))
    }

    /// Returns the stream from the snapshot point to `offset`, if it has arrived.
    pub fn stream_until(&self, offset: u64) -> Option<&[u8]> {
        self.received.get(..(offset - self.snapshot()?.0) as usize)
    }
}

/// Returns the offset and the RDB of a diskless full sync, once `received` has all of it.
fn full_sync_in(received: &[u8]) -> Option<(u64, &[u8])> {
    let (mut offset, mut rest) = (None, received);
    loop {
        let end = rest.iter().position(|byte| *byte == b'\n')?;
        let line = rest[..end].trim_ascii_end();
        rest = &rest[end + 1..];
        if line.starts_with(b"+FULLRESYNC") {
            offset = line.rsplit(|byte| *byte == b' ').next().map(|it| number(it) as u64);
        } else if let Some(mark) = line.strip_prefix(b"$EOF:") {
            assert_eq!(mark.len(), MARK_BYTES);
            return offset.zip(rest.strip_suffix(mark));
        } else {
            assert!(line.is_empty() || line == b"+OK", "{}", line.escape_ascii());
        }
    }
}
