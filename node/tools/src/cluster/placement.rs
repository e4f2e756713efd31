//! Decides which nodes form a shard, so that its members are on different hosts. A host is an IP
//! address.

use std::cmp::Reverse;

use ringfort_sort::ColdSort;

use crate::members::Member;

/// Divides `nodes` into shards of `size` members, each with its primary first. The result depends
/// only on the nodes' order and hosts, so a second run gets the same.
pub fn group(nodes: &[Member], size: usize) -> Vec<Vec<Member>> {
    let first_on = |ip: &str| nodes.iter().position(|it| it.ip == ip);
    let count_on = |ip: &str| nodes.iter().filter(|it| it.ip == ip).count();
    let mut by_host: Vec<&Member> = nodes.iter().collect();
    by_host.cold_sort_by_key(|it| (Reverse(count_on(&it.ip)), first_on(&it.ip)));
    // Dealing them out in turn separates a host's nodes, unless it has more than there are shards.
    let shards_len = nodes.len() / size;
    let mut shards: Vec<Vec<Member>> = Vec::new();
    for first in 0..shards_len {
        let mut shard: Vec<Member> =
            by_host[first..].iter().step_by(shards_len).map(|it| (*it).clone()).collect();
        shard.cold_sort_by_key(|node| shards.iter().filter(|it| it[0].ip == node.ip).count());
        shards.push(shard);
    }
    shards
}

/// A model of a cluster in which replicas are assigned.
pub struct Placement {
    pub members: Vec<Member>,
    /// Each replica with its new primary, in the order in which they must change.
    pub changes: Vec<(Member, Member)>,
}

impl Placement {
    /// Returns the primary of the shard that `group` is or will be.
    pub fn primary_of(&self, group: &[Member]) -> Member {
        let listed = || group.iter().filter_map(|it| self.member(&it.id));
        let primary = (listed().find(|it| !it.slots.is_empty()))
            .or_else(|| listed().find(|it| self.shard(&it.id).count() > 1 && it.primary.is_none()))
            .or_else(|| listed().find_map(|it| self.member(it.primary.as_ref()?)));
        primary.unwrap_or(&group[0]).clone()
    }

    /// Makes the unused nodes of `group` replicas of its primary. If `may_swap` is set, a node that
    /// would share a host with that shard changes places with a replica of another.
    pub fn complete(&mut self, group: &[Member], may_swap: bool) {
        let primary = self.primary_of(group);
        for node in group.iter().filter(|it| it.id != primary.id) {
            let is_unused = |it: &Member| it.slots.is_empty() && it.primary.is_none();
            if !self.member(&node.id).is_some_and(is_unused) || self.shard(&node.id).count() > 1 {
                continue;
            }
            let place =
                may_swap.then(|| self.other_shard_for(node, &primary, group.len())).flatten();
            self.follow(node, place.as_ref().unwrap_or(&primary));
        }
    }

    /// Returns the primary of another shard for `node`, after making room there, if its own does
    /// not suit.
    fn other_shard_for(&mut self, node: &Member, own: &Member, size: usize) -> Option<Member> {
        let has_host = |shard: &str, ip: &str, but: &str| {
            self.shard(shard).any(|it| it.ip == ip && it.id != but)
        };
        if self.shard(&own.id).count() >= size {
            // An interrupted run has made only the first half of a swap.
            let is_short = |it: &&Member| {
                it.primary.is_none() && it.id != node.id && self.shard(&it.id).count() < size
            };
            let short = self.members.iter().filter(is_short);
            return short
                .filter(|it| !it.slots.is_empty())
                .find(|it| !has_host(&it.id, &node.ip, ""))
                .cloned();
        }
        if !has_host(&own.id, &node.ip, "") {
            return None;
        }
        let suits = |it: &&Member| {
            it.primary.is_some()
                && !has_host(&own.id, &it.ip, "")
                && !has_host(it.shard(), &node.ip, &it.id)
        };
        let other = self.members.iter().find(suits)?.clone();
        let place = self.member(other.shard())?.clone();
        self.follow(&other, own);
        Some(place)
    }

    fn follow(&mut self, replica: &Member, primary: &Member) {
        let member = self.members.iter_mut().find(|it| it.id == replica.id).expect("a member");
        member.primary = Some(primary.id.clone());
        self.changes.push((replica.clone(), primary.clone()));
    }

    fn member(&self, id: &str) -> Option<&Member> {
        self.members.iter().find(|it| it.id == id)
    }

    pub fn shard(&self, primary: &str) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(move |it| it.shard() == primary)
    }
}

/// Returns a warning for each shard that has two members on one host.
pub fn shared_hosts(members: &[Member]) -> Vec<String> {
    let warning = |primary: &Member| {
        let shard: Vec<&Member> = members.iter().filter(|it| it.shard() == primary.id).collect();
        let (_, second) = shard
            .iter()
            .enumerate()
            .find(|(at, it)| shard[..*at].iter().any(|one| one.ip == it.ip))?;
        Some(format!("the shard of {primary} has several members on the host {}", second.ip))
    };
    members.iter().filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns one node for each letter, which names its host.
    fn nodes(hosts: &str) -> Vec<Member> {
        let node = |(id, host): (usize, char)| Member {
            id: id.to_string(),
            ip: host.into(),
            ..Member::default()
        };
        hosts.chars().enumerate().map(node).collect()
    }

    fn changes(placement: &Placement) -> Vec<String> {
        placement
            .changes
            .iter()
            .map(|(replica, primary)| format!("{replica} follows {primary}"))
            .collect()
    }

    #[test]
    fn primaries_are_spread_over_the_hosts() {
        let shards = group(&nodes("aabbcc"), 2);
        assert_eq!(shards.iter().map(|it| &*it[0].ip).collect::<String>(), "acb");
    }

    #[test]
    fn two_nodes_on_a_new_host_swap_with_an_existing_replica() {
        let mut members = nodes("abcc");
        (members[0].slots, members[1].primary) = (vec![0], Some("0".to_owned()));
        let new = members[2..].to_vec();
        let mut placement = Placement { members: members.clone(), changes: Vec::new() };
        placement.complete(&new, true);
        assert_eq!(changes(&placement), ["1 follows 2", "3 follows 0"]);

        // A run that was interrupted between the two changes is completed.
        members[1].primary = Some("2".to_owned());
        let mut placement = Placement { members, changes: Vec::new() };
        placement.complete(&new, true);
        assert_eq!(changes(&placement), ["3 follows 0"]);
    }

    proptest! {
        #[test]
        fn members_share_a_host_only_if_they_must(hosts in "[a-e]{12}", size in 1..=4usize) {
            let members = nodes(&hosts);
            let shards = group(&members, size);
            let mut placement = Placement { members, changes: Vec::new() };
            shards.iter().for_each(|shard| placement.complete(shard, true));
            let sizes = placement.members.iter().map(|it| placement.shard(it.shard()).count());
            prop_assert!(sizes.into_iter().all(|it| it == size));
            let is_possible = hosts.chars().all(|host| hosts.matches(host).count() <= shards.len());
            prop_assert_eq!(shared_hosts(&placement.members).is_empty(), is_possible || size == 1);

            let changes_len = placement.changes.len();
            shards.iter().for_each(|shard| placement.complete(shard, true));
            prop_assert_eq!(placement.changes.len(), changes_len);
        }
    }
}
