//! CLUSTER INFO. The fields are Valkey's, which include Redis's. If something is wrong, additional
//! `ringfort_…` fields explain it in words.

use std::fmt::Write;

use ringfort_resp::Reply;
use ringfort_resp::slot::Slot;

use super::View;
use super::node_line::config_epoch;
use crate::message::NodeFlags;
use crate::slots::SlotSet;
use crate::state::{ClusterState, FailReason, Health, Node, Traffic};

/// The cluster bus counters for CLUSTER INFO: bytes sent and received. Message counts are in the
/// cluster state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BusStats {
    pub bytes_sent: u64,
    pub bytes_received: u64,
    /// The number of bytes of Pub/Sub messages sent on the cluster bus. They are also counted in
    /// `bytes_sent`.
    pub published_bytes_sent: u64,
    pub published_bytes_received: u64,
    /// The number of Pub/Sub messages that did not fit in a link's queue.
    pub published_dropped: u64,
}

/// The names that Redis and Valkey use for message types, indexed by type number.
const MESSAGE_NAMES: [&str; crate::state::MESSAGE_TYPES] = [
    "ping",
    "pong",
    "meet",
    "fail",
    "publish",
    "auth-req",
    "auth-ack",
    "update",
    "mfstart",
    "module",
    "publishshard",
    "auth-nack",
];

impl View<'_> {
    /// Writes the reply to CLUSTER INFO.
    pub fn write_info(&self, reply: &mut Reply, bus: &BusStats) {
        reply.verbatim("txt", info(self.state, bus));
    }
}

/// Returns the text of CLUSTER INFO, as `name:value` lines like those of INFO.
pub fn info(state: &ClusterState, bus: &BusStats) -> String {
    let nodes = |counts: &dyn Fn(&Node) -> bool| state.nodes().filter(|node| counts(node)).count();
    let slots = |counts: &dyn Fn(&Node) -> bool| -> usize {
        state.nodes().filter(|node| counts(node)).map(Node::slots_len).sum()
    };
    let is_maybe_failed = |node: &Node| node.flags.contains(NodeFlags::MAYBE_FAILED);
    let mut text = String::new();
    let mut field = |name: &str, value: &dyn std::fmt::Display| {
        write!(text, "{name}:{value}\r\n").expect("writing to a String cannot fail");
    };
    field("cluster_state", &if state.health == Health::Ok { "ok" } else { "fail" });
    field("cluster_slots_assigned", &state.slots_assigned());
    field("cluster_slots_ok", &slots(&|node| !node.is_suspect()));
    field("cluster_slots_pfail", &slots(&|node| is_maybe_failed(node) && !node.has_failed()));
    field("cluster_slots_fail", &slots(&Node::has_failed));
    field("cluster_nodes_pfail", &nodes(&is_maybe_failed));
    field("cluster_nodes_fail", &nodes(&Node::has_failed));
    field("cluster_voting_nodes_pfail", &nodes(&|node| node.may_vote() && is_maybe_failed(node)));
    field("cluster_voting_nodes_fail", &nodes(&|node| node.may_vote() && node.has_failed()));
    field("cluster_known_nodes", &state.nodes_len());
    field("cluster_size", &nodes(&Node::may_vote));
    field("cluster_current_epoch", &state.current_epoch);
    field("cluster_my_epoch", &config_epoch(state, state.myself()));

    let Traffic { sent, received } = &state.traffic;
    for (way, counts) in [("sent", sent), ("received", received)] {
        for (name, count) in MESSAGE_NAMES.iter().zip(counts).filter(|(_, count)| **count > 0) {
            field(&format!("cluster_stats_messages_{name}_{way}"), count);
        }
        field(&format!("cluster_stats_messages_{way}"), &counts.iter().sum::<u64>());
    }
    field("cluster_stats_bytes_sent", &bus.bytes_sent);
    field("cluster_stats_bytes_received", &bus.bytes_received);
    field("cluster_stats_pubsub_bytes_sent", &bus.published_bytes_sent);
    field("cluster_stats_pubsub_bytes_received", &bus.published_bytes_received);
    field("cluster_stats_module_bytes_sent", &0);
    field("cluster_stats_module_bytes_received", &0);
    field("total_cluster_links_buffer_limit_exceeded", &bus.published_dropped);

    if let Health::Failed(reason) = state.health {
        field("ringfort_cluster_fail_reason", &reason_in_words(reason));
        let uncovered = uncovered_slots(state);
        if !uncovered.is_empty() {
            field("ringfort_uncovered_slots", &in_words(&uncovered));
        }
    }
    if !state.why_no_failover.is_empty() {
        field("ringfort_no_failover_reason", &state.why_no_failover);
    }
    text
}

fn reason_in_words(reason: FailReason) -> &'static str {
    match reason {
        FailReason::Starting => "this node has just started and is waiting to hear from the others",
        FailReason::SlotsUncovered => "some slots have no working owner",
        FailReason::NoMajority => "a majority of the primaries is unreachable",
    }
}

/// Returns the slots that have no owner or a failed one.
fn uncovered_slots(state: &ClusterState) -> SlotSet {
    let all: SlotSet = Slot::all().collect();
    let owners = state.nodes().filter(|node| node.slots_len() > 0 && !node.has_failed());
    owners.fold(all, |uncovered, node| uncovered.without(node.slots()))
}

/// The maximum number of uncovered slot ranges that CLUSTER INFO lists. Further ones are only
/// counted.
const RANGES_MAX: usize = 16;

fn in_words(slots: &SlotSet) -> String {
    let ranges: Vec<_> = slots.ranges().collect();
    let named: Vec<String> = ranges
        .iter()
        .take(RANGES_MAX)
        .map(|(first, last)| match (first.number(), last.number()) {
            (first, last) if first == last => first.to_string(),
            (first, last) => format!("{first}-{last}"),
        })
        .collect();
    match ranges.len().saturating_sub(RANGES_MAX) {
        0 => named.join(","),
        more => format!("{} and {more} more", named.join(",")),
    }
}
