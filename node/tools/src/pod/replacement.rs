//! Decides how a cluster node that has lost its volume returns to its shard.
//!
//! Such a node has a new ID. The cluster still lists its *predecessor*, with the same host name.

use crate::members::Member;

/// What the replacement has found out.
pub struct Situation<'a> {
    /// The replacement, as it sees itself.
    pub own: &'a Member,
    /// The members, as a node that lists a predecessor sees them.
    pub cluster: &'a [Member],
    /// The host names of the shard's pods.
    pub hostnames: &'a [&'a str],
    /// The nodes that now run in the shard's other pods, as each sees itself.
    pub running: &'a [Member],
}

#[derive(Debug, PartialEq)]
pub enum Decision<'a> {
    /// The shard's slots belong to a node that is down, and may still have their keys.
    AwaitPrimary,
    Replicate(&'a Member),
    /// No copy of these slots is left, so the replacement serves them without keys.
    TakeSlots(&'a [u16]),
    /// The node has its role already, or its shard has no slots.
    OnlyForget,
}

impl<'a> Situation<'a> {
    pub fn predecessors(&self) -> impl Iterator<Item = &'a Member> + Clone {
        self.cluster.iter().filter(|it| is_predecessor(it, self.own))
    }

    pub fn decide(&self) -> Decision<'a> {
        if let Some(owner) = self.predecessors().find(|it| !it.slots.is_empty()) {
            let mut copies = self.cluster.iter().filter(|it| it.shard() == owner.id);
            return match copies.all(|it| self.is_lost(it)) {
                true => Decision::TakeSlots(&owner.slots),
                false => Decision::AwaitPrimary,
            };
        }
        // A node that has lost only its cluster state claims the slots of its keys, so its own view
        // of those does not count.
        let is_owner = self.cluster.iter().any(|it| it.id == self.own.id && !it.slots.is_empty());
        if self.own.primary.is_some() || is_owner {
            return Decision::OnlyForget;
        }
        let running = || {
            self.cluster.iter().filter(|member| self.running.iter().any(|it| it.id == member.id))
        };
        if let Some(primary) = running().find(|it| !it.slots.is_empty()) {
            return Decision::Replicate(primary);
        }
        let listed = |id: &str| self.cluster.iter().find(|it| it.id == id);
        let mut former_primaries = self.predecessors().map(|it| listed(it.shard()));
        if former_primaries.clone().any(|it| it.is_none()) {
            // The node that takes the slots has had its predecessor forgotten. If it is
            // synchronous, it needs a replica before it can have slots.
            let is_heir = |node: &&Member| {
                node.primary.is_none() && !self.cluster.iter().any(|it| is_predecessor(it, node))
            };
            return running().find(is_heir).map_or(Decision::AwaitPrimary, Decision::Replicate);
        }
        // After a failover, the predecessor looks like a primary without slots.
        let mut shard =
            self.cluster.iter().filter(|it| self.hostnames.contains(&it.hostname.as_str()));
        let has_slots = |it: &Member| !it.slots.is_empty();
        if shard.any(has_slots) || former_primaries.any(|it| it.is_some_and(has_slots)) {
            Decision::AwaitPrimary
        } else {
            Decision::OnlyForget
        }
    }

    /// Only another node in a member's pod proves that the member's volume is gone.
    fn is_lost(&self, member: &Member) -> bool {
        self.running.iter().chain([self.own]).any(|node| is_predecessor(member, node))
    }
}

pub fn is_predecessor(member: &Member, node: &Member) -> bool {
    member.id != node.id && member.hostname == node.hostname && !node.hostname.is_empty()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// One shard of a cluster whose gossip is instant. Its first pod starts as the primary.
    struct Shard {
        cluster: Vec<Member>,
        pods: Vec<SimulatedPod>,
    }

    struct SimulatedPod {
        node: Member,
        is_up: bool,
        has_keys: bool,
    }

    impl Shard {
        fn new(size: usize) -> Shard {
            let node = |pod: usize| Member {
                id: pod.to_string(),
                hostname: format!("pod{pod}"),
                primary: (pod > 0).then(|| "0".to_owned()),
                slots: if pod == 0 { vec![7] } else { Vec::new() },
                ..Member::default()
            };
            let pod = |at| SimulatedPod { node: node(at), is_up: true, has_keys: true };
            Shard { cluster: (0..size).map(node).collect(), pods: (0..size).map(pod).collect() }
        }

        fn owner(&self) -> Option<&SimulatedPod> {
            self.pods.iter().find(|it| it.is_up && !it.node.slots.is_empty())
        }

        fn lose_volume(&mut self, pod: usize, id: String) {
            let node = Member { id, hostname: format!("pod{pod}"), ..Member::default() };
            self.pods[pod] = SimulatedPod { node, is_up: true, has_keys: false };
        }

        /// Promotes `pod` if it is a replica and no owner is running.
        fn fail_over(&mut self, pod: usize) {
            let SimulatedPod { node, is_up, .. } = &self.pods[pod];
            if !is_up || node.primary.is_none() || self.owner().is_some() {
                return;
            }
            let id = node.id.clone();
            let running: Vec<String> = self.pods.iter().map(|it| it.node.id.clone()).collect();
            for member in &mut self.cluster {
                member.slots = if member.id == id { vec![7] } else { Vec::new() };
                if running.contains(&member.id) {
                    member.primary = (member.id != id).then(|| id.clone());
                }
            }
            for pod in &mut self.pods {
                if let Some(member) = self.cluster.iter().find(|it| it.id == pod.node.id) {
                    pod.node = member.clone();
                }
            }
        }

        fn rejoin(&mut self, pod: usize) {
            let others = self.pods.iter().enumerate().filter(|(at, it)| *at != pod && it.is_up);
            let running: Vec<Member> = others.map(|(_, it)| it.node.clone()).collect();
            let mut own = self.pods[pod].node.clone();
            let hostnames = &["pod0", "pod1", "pod2"];
            let situation =
                Situation { own: &own, cluster: &self.cluster, hostnames, running: &running };
            if !self.pods[pod].is_up || situation.predecessors().next().is_none() {
                return;
            }
            match situation.decide() {
                Decision::AwaitPrimary => return,
                Decision::Replicate(primary) => {
                    self.pods[pod].has_keys = self.owner().is_some_and(|it| it.has_keys);
                    own.primary = Some(primary.id.clone());
                }
                Decision::TakeSlots(slots) => {
                    assert!(self.pods.iter().all(|it| !it.has_keys), "a copy is abandoned");
                    own.slots = slots.to_vec();
                }
                Decision::OnlyForget => panic!("the node stays outside a shard that has slots"),
            }
            self.cluster.retain(|it| it.hostname != own.hostname);
            self.cluster.push(own.clone());
            self.pods[pod].node = own;
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5000))]

        #[test]
        fn every_pod_returns_to_its_shard_and_no_copy_is_abandoned(
            size in 1..=3usize, events in vec((0..5, 0..3usize), 0..14)
        ) {
            let mut shard = Shard::new(size);
            for (step, (event, pod)) in events.into_iter().enumerate() {
                let pod = pod % size;
                match event {
                    0 => shard.lose_volume(pod, format!("new{step}")),
                    1 => shard.pods[pod].is_up ^= true,
                    2 => shard.fail_over(pod),
                    _ => shard.rejoin(pod),
                }
            }
            shard.pods.iter_mut().for_each(|it| it.is_up = true);
            for pod in (0..size).cycle().take(3 * size) {
                shard.fail_over(pod);
                shard.rejoin(pod);
            }
            let owner = &shard.owner().expect("the slot is served").node;
            prop_assert_eq!(shard.cluster.len(), size);
            prop_assert!(shard.pods.iter().all(|it| it.node.shard() == owner.id));
        }
    }
}
