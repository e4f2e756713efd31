//! Reports the node and cluster state stored in a `nodes.conf`.

use std::io;
use std::path::Path;

use ringfort_cluster::nodes_conf;
use ringfort_cluster::slots::SlotSet;
use ringfort_cluster::state::{ClusterState, Node};
use ringfort_config::read_file;
use ringfort_resp::slot::Slot;

use super::report::{Damage, Report, counted, listed};

pub fn report(path: &Path) -> io::Result<Report> {
    let mut report = Report::new(path, "cluster state (nodes.conf)");
    // The TLS flag only affects how ports are interpreted, not whether the file is valid.
    match nodes_conf::parse(&read_file(path)?, false) {
        Ok(Some(state)) => describe(&state, &mut report),
        Ok(None) => {
            let empty = "The file is empty: a node starts with a new node ID and no cluster.";
            report.warnings.push(empty.to_owned());
        }
        Err(error) => {
            let advice = "A node does not start with this file. Restore a copy, or delete it and \
                          add the node to the cluster again; then run CLUSTER FORGET with its \
                          old ID on the other nodes.";
            report.damage = Some(Damage::new(error.to_string(), advice));
        }
    }
    Ok(report)
}

fn describe(state: &ClusterState, report: &mut Report) {
    let myself = state.myself();
    let role = if myself.is_replica() { "a replica" } else { "a primary" };
    report.add("this node", format!("{}, {role}", named(myself)));
    let (current, voted) = (state.current_epoch, state.last_vote_epoch);
    report.add("epochs", format!("current {current}, last vote {voted}"));
    let primaries = state.nodes().filter(|node| !node.is_replica()).map(|node| {
        let (slots, epoch) = (ranges(node.slots()), node.config_epoch);
        format!("{}, config epoch {epoch}, slots {slots}", named(node))
    });
    report.add_all("primaries", primaries);
    let replicas = state.nodes().filter(|node| node.is_replica()).map(|node| {
        let primary = node.primary.map_or("unknown".to_owned(), |id| id.to_string());
        format!("{}, replica of {primary}", named(node))
    });
    report.add_all("replicas", replicas);
    let missing: SlotSet = Slot::all().filter(|slot| state.owner(*slot).is_none()).collect();
    let covered = state.slots_assigned();
    report.add("slots", format!("{covered} of {} covered", covered + missing.len()));
    if !missing.is_empty() {
        let count = counted(missing.len() as u64, "slot");
        report.warnings.push(format!("No node serves {count}: {}.", ranges(&missing)));
    }
    for (label, way, open) in
        [("migrating", "to", &state.migrating), ("importing", "from", &state.importing)]
    {
        let moves = open.iter().map(|(slot, id)| format!("{} {way} {id}", slot.number()));
        report.add_all(label, (!open.is_empty()).then(|| listed(moves)));
    }
}

fn named(node: &Node) -> String {
    let ip = node.ip.map(|ip| ip.to_string()).unwrap_or_default();
    let port = if node.ports.client == 0 { node.ports.client_tls } else { node.ports.client };
    let failed = if node.has_failed() { " (failed)" } else { "" };
    format!("{} at {ip}:{port}{failed}", node.id)
}

fn ranges(slots: &SlotSet) -> String {
    listed(slots.ranges().map(|(first, last)| match first == last {
        true => first.number().to_string(),
        false => format!("{}-{}", first.number(), last.number()),
    }))
}
