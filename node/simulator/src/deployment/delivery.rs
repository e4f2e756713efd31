//! Checks that a promoted replica has every write that its link has delivered to it.

use std::cell::Cell;
use std::rc::Rc;

use ringfort_replication::identity::Replid;
use ringfort_replication::log::Reader;

use super::Run;
use crate::resp::Frame;

/// The streams from one primary to its replicas, since a moment at which all were complete.
pub struct Deliveries {
    replid: Replid,
    start_offset: u64,
    log: Reader,
    /// What has been read from `log`.
    stream: Vec<u8>,
    links: Vec<Delivery>,
    has_promotion: bool,
}

struct Delivery {
    replica: usize,
    /// The link's counter of delivered bytes, and its value at the start.
    bytes: Rc<Cell<usize>>,
    start_bytes: usize,
}

impl Run {
    pub(super) fn watch_deliveries(&mut self, shard: usize, primary: usize) -> Deliveries {
        let replicas: Vec<_> = self.shards[shard].clone().filter(|host| *host != primary).collect();
        self.pause_clients();
        self.retry("the replicas have the whole log", |run| {
            let position = run.node(primary).position();
            let has_all = |host: &usize| run.node(*host).position() == position;
            run.is_healthy(shard) && replicas.iter().all(has_all)
        });
        self.resume_clients();
        let delivery_to = |replica: usize| {
            let mut links = self.fleet.links.iter().rev().filter(|link| !link.is_bus);
            let ends = [replica, primary];
            let link = links.find(|link| link.ends.each_ref().map(|end| end.host) == ends);
            let bytes = Rc::clone(&link.expect("a healthy replica has a link").delivered_bytes);
            Delivery { replica, start_bytes: bytes.get(), bytes }
        };
        let node = self.node(primary);
        let (replid, start_offset) = node.position();
        let log = node.shared.history.log.reader_at(start_offset).expect("the log is active");
        let links = replicas.into_iter().map(delivery_to).collect();
        Deliveries { replid, start_offset, log, stream: Vec::new(), links, has_promotion: false }
    }

    /// Checks the replicas that have just been promoted. A second failover would hide that later.
    pub(super) fn check_promotions(&mut self) {
        let Some(deliveries) = &mut self.deliveries else { return };
        while let Some(bytes) = deliveries.log.read(usize::MAX) {
            deliveries.stream.extend_from_slice(&bytes);
        }
        for Delivery { replica, bytes, start_bytes } in &deliveries.links {
            let Some(node) = self.fleet.node(*replica) else { continue };
            let history = &node.shared.history;
            let previous = history.identity().replid2();
            let Some((replid, first_own_offset)) = previous else { continue };
            if history.is_replica() || replid != deliveries.replid {
                continue;
            }
            let delivered = &deliveries.stream[..bytes.get() - start_bytes];
            let offset = deliveries.start_offset + complete_bytes(delivered) as u64;
            assert!(
                first_own_offset > offset,
                "host {replica} was promoted before {first_own_offset}, but had received {offset}"
            );
            deliveries.has_promotion = true;
        }
    }

    pub(super) fn end_deliveries(&mut self) {
        self.check_promotions();
        let has_promotion = self.deliveries.take().is_none_or(|it| it.has_promotion);
        assert!(has_promotion, "no replica has been promoted");
    }
}

/// Returns the length of the complete commands and transactions at the start of `stream`.
fn complete_bytes(stream: &[u8]) -> usize {
    let mut rest = stream;
    let mut complete = 0;
    let mut is_in_transaction = false;
    while let Some(command) = Frame::parse(&mut rest) {
        match &command.into_words()[0][..] {
            b"MULTI" => is_in_transaction = true,
            b"EXEC" => is_in_transaction = false,
            _ => {}
        }
        if !is_in_transaction {
            complete = stream.len() - rest.len();
        }
    }
    complete
}
