//! CLUSTER SLOTS: the primary of each range of slots, and the replicas that can serve it.

use ringfort_resp::Reply;
use ringfort_sort::ColdSort;

use super::{Endpoint, View};
use crate::state::Node;

impl View<'_> {
    /// Writes the reply to CLUSTER SLOTS, in slot order.
    pub fn write_slots(&self, reply: &mut Reply) {
        let replicas = self.replicas();
        let mut ranges: Vec<_> = self
            .state
            .nodes()
            .flat_map(|node| {
                self.port_ranges(node).into_iter().map(move |(first, last)| (first, last, node))
            })
            .collect();
        ranges.cold_sort_by_key(|(first, ..)| *first);
        reply.array(ranges.len());
        for (first, last, primary) in ranges {
            let replicas = replicas.get(&primary.id).map_or(&[][..], Vec::as_slice);
            // Omit replicas that have no data yet, because they would return empty results.
            let serving =
                || replicas.iter().filter(|node| !node.has_failed() && self.offset(node) > 0);
            reply.array(3 + serving().count());
            reply.int(first.number().into());
            reply.int(last.number().into());
            [primary].into_iter().chain(serving().copied()).for_each(|node| {
                self.write_node(reply, node, self.port_of(first, primary, node));
            });
        }
    }

    fn write_node(&self, reply: &mut Reply, node: &Node, port: u16) {
        reply.array(4);
        match self.endpoint {
            Endpoint::Unknown => reply.null(),
            Endpoint::Ip | Endpoint::HostName => reply.text(&self.endpoint(node)),
        }
        reply.int(port.into());
        reply.text(node.id.as_str());

        // The metadata omits whatever the endpoint already gives.
        let ip = (self.endpoint != Endpoint::Ip).then(|| self.ip(node));
        let host_name = (self.endpoint != Endpoint::HostName).then_some(&node.announced.host_name);
        let zone = Some(&node.announced.availability_zone);
        let more = [
            ("ip", ip.as_ref()),
            ("hostname", host_name.filter(|name| !name.is_empty())),
            ("availability-zone", zone.filter(|name| !name.is_empty())),
        ];
        let more = more.iter().filter_map(|(name, value)| Some((name, (*value)?)));
        reply.map(more.clone().count());
        for (name, value) in more {
            reply.field(name).text(value);
        }
    }
}
