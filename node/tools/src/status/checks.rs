//! Collects the problems of all processes, and compares their views of each other.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;

use ringfort_client::Address;
use ringfort_client::terminal::listed;
use ringfort_health::{Check, Problem, ProcessKind};
use ringfort_sort::ColdSort;

use super::fleet::Fleet;
use super::probe::{Monitored, Peer, State};
use super::shards;
use crate::members::{Member, slot_ranges};

/// A failover needs a majority of the primaries, without the failed one.
const CLUSTER_PRIMARIES_MIN: usize = 3;

/// Each problem, worst first, with the processes that have it.
pub type Findings = BTreeMap<Problem, BTreeSet<Address>>;

pub fn findings(fleet: &Fleet) -> Findings {
    let mut checker = Checker { fleet, findings: Findings::new() };
    for process in fleet.processes() {
        match &process.state {
            Ok(state) => checker.check(&process.address, state),
            Err(problem) => checker.add(&process.address, problem.clone()),
        }
    }
    checker.findings
}

struct Checker<'f> {
    fleet: &'f Fleet,
    findings: Findings,
}

impl Checker<'_> {
    fn add(&mut self, address: &Address, problem: Problem) {
        let address = self.fleet.canonical(address).clone();
        self.findings.entry(problem).or_default().insert(address);
    }

    fn check(&mut self, address: &Address, state: &State) {
        let mut info = state.info.clone();
        for (number, group) in state.monitored.iter().enumerate() {
            info.add(&format!("watch{number}"), self.watch_record(group));
            self.check_group(address, group);
        }
        for problem in ringfort_health::problems(&info).iter().chain(&state.problems) {
            self.add(address, problem.clone());
        }
        let has_no_slots = state.cluster.first().is_some_and(|own| own.slots.is_empty());
        if info.kind() == ProcessKind::Primary && !has_no_slots {
            for (node, problem) in shards::problems(self.fleet, address, state) {
                self.add(node, problem);
            }
        }
        self.check_roles(address, state);
        if !state.cluster.is_empty() {
            self.check_cluster_view(address, &state.cluster);
        }
    }

    /// Returns the record that a Ringfort sentinel gives its dashboard. Another sentinel does not
    /// count for the quorum if it is down or has removed the group, even if this one cannot tell.
    fn watch_record(&self, group: &Monitored) -> String {
        let count_up = |peers: &[Peer]| peers.iter().filter(|peer| peer.is_up).count();
        let can_vote = |peer: &&Peer| match self.fleet.at(&peer.address).map(|it| &it.state) {
            Some(Ok(other)) if other.problems.is_empty() => {
                other.monitored.iter().any(|it| it.name == group.name)
            }
            Some(Err(problem)) => problem.check != Check::Unreachable,
            _ => true,
        };
        let voters = 1 + group.sentinels.iter().filter(|peer| peer.is_up).filter(can_vote).count();
        let sentinels = 1 + group.sentinels.len();
        let has_quorum = voters >= group.quorum && 2 * voters > sentinels;
        format!(
            "name={},ok_slaves={},ok_sentinels={},has_quorum={}",
            group.name,
            count_up(&group.replicas),
            1 + count_up(&group.sentinels),
            u8::from(has_quorum)
        )
    }

    /// Compares a sentinel's view of `group` with the nodes' roles and the other sentinels' views.
    fn check_group(&mut self, sentinel: &Address, group: &Monitored) {
        let fleet = self.fleet;
        let name = &group.name;
        let has_kind =
            |address, kind| fleet.state_at(address).is_some_and(|it| it.info.kind() == kind);
        if has_kind(&group.primary, ProcessKind::Replica) {
            let text = format!("is a replica, but a sentinel names it as the primary of '{name}'");
            self.add(&group.primary, Check::WrongPrimary.outage(text));
        }
        for replica in
            group.replicas.iter().filter(|it| has_kind(&it.address, ProcessKind::Primary))
        {
            let text = format!("is a primary, but a sentinel counts it as a replica of '{name}'");
            self.add(&replica.address, Check::WrongPrimary.risk(text));
        }
        let sentinels = 1 + group.sentinels.len();
        if sentinels == 2 || sentinels > 2 && sentinels == group.quorum {
            let text = format!("cannot fail '{name}' over if one sentinel fails too");
            self.add(sentinel, Check::NoSpareSentinel.risk(text));
        }
        let primary = fleet.canonical(&group.primary);
        let others = group.sentinels.iter().filter_map(|peer| fleet.state_at(&peer.address));
        let mut views = others.flat_map(|other| &other.monitored).filter(|it| it.name == *name);
        if views.any(|view| fleet.canonical(&view.primary) != primary) {
            let text =
                format!("names {primary} as the primary of '{name}', unlike another sentinel");
            self.add(sentinel, Check::Disagreement.risk(text));
        }
    }

    /// Finds nodes that are replicas although clients must be able to write to them.
    fn check_roles(&mut self, address: &Address, state: &State) {
        let fleet = self.fleet;
        for backend in state.backends() {
            if fleet.state_at(&backend).is_some_and(|it| it.info.kind() == ProcessKind::Replica) {
                self.add(
                    &backend,
                    Check::WrongPrimary.outage("is a replica, but a proxy sends it writes"),
                );
            }
        }
        let upstream = successors(state.primary(), |address| fleet.state_at(address)?.primary());
        if upstream.take(fleet.processes().len()).any(|it| fleet.canonical(&it) == address) {
            self.add(
                address,
                Check::WrongPrimary.outage("is in a loop of replicas without a primary"),
            );
        }
    }

    fn check_cluster_view(&mut self, address: &Address, view: &[Member]) {
        let fleet = self.fleet;
        let mut open: Vec<u16> = view[0].open_slots().collect();
        if view[0].primary.is_none() && !open.is_empty() {
            open.cold_sort();
            let text = format!("has open slots: {}", listed(slot_ranges(&open)));
            self.add(address, Check::OpenSlot.risk(text));
        }
        // A proxy may lead to several clusters.
        let shares_cluster =
            |(_, other): &(_, &State)| other.cluster.iter().any(|it| it.id == view[0].id);
        let Some((first_address, first)) = fleet.states().find(shares_cluster) else { return };
        if roles_in(view) != roles_in(&first.cluster) {
            let text = format!("disagrees with {first_address} about the members or their slots");
            self.add(address, Check::Disagreement.risk(text));
        }
        if first_address != address {
            return;
        }
        if view.iter().filter(|member| !member.slots.is_empty()).count() < CLUSTER_PRIMARIES_MIN {
            let text = "is in a cluster with too few primaries to elect a replica";
            self.add(address, Check::FewPrimaries.risk(text));
        }
        for member in view[1..].iter().filter(|member| member.addresses().next().is_none()) {
            let text = format!("knows no address of the node {}", member.id);
            self.add(address, Check::LostNode.risk(text));
        }
    }
}

fn roles_in(view: &[Member]) -> BTreeMap<&String, (&Option<String>, &Vec<u16>)> {
    view.iter().map(|member| (&member.id, (&member.primary, &member.slots))).collect()
}
