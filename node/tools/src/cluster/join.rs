//! Plans `ringfort cluster create` and `add`.

use ringfort_client::Address;
use ringfort_client::terminal::counted;
use ringfort_resp::slot::SLOTS;

use super::placement::{self, Placement};
use super::plan::{Plan, Step};
use super::session::{Session, Survey};
use crate::error::{Error, Result, retry};
use crate::members::Member;
use crate::server::Server;

/// The number of members that a new node is introduced to. Gossip alone would take seconds.
const PEERS_MAX: usize = 8;

/// A failover needs the votes of a majority of the primaries, without the failed one.
const SHARDS_FOR_FAILOVER_MIN: usize = 3;

/// A node that the command line lists.
struct Listed {
    address: Address,
    /// Its view of its cluster, with itself first.
    view: Vec<Member>,
    keys: u64,
    is_synchronous: bool,
}

pub fn plan(
    session: &mut Session,
    groups: &[Vec<Address>],
    replicas: Option<usize>,
    is_new_cluster: bool,
) -> Result<Plan> {
    let ask = |address| retry(session.wait, || Listed::ask(session, address));
    let listed: Vec<Listed> = groups.iter().flatten().map(ask).collect::<Result<_>>()?;
    let nodes: Vec<Member> = listed.iter().map(|it| it.view[0].clone()).collect();
    let groups = grouped(&nodes, groups, replicas)?;
    if is_new_cluster {
        // An earlier run may have begun with any of them.
        let begun = listed.iter().find(|it| !it.view[0].slots.is_empty());
        session.use_seed(
            &begun.or(listed.iter().find(|it| it.view.len() > 1)).unwrap_or(&listed[0]).address,
        );
    }
    let survey = session.settled()?;
    check_compatible(&survey, &listed, is_new_cluster)?;

    let mut plan = Plan { awaited: nodes.clone(), ..Plan::default() };
    let mut placement = Placement { members: survey.members.clone(), changes: Vec::new() };
    let mut replaced = Vec::new();
    for node in nodes.iter().filter(|node| survey.members.iter().all(|it| it.id != node.id)) {
        // A node that has lost its files returns with a new ID.
        let has_address = |it: &Member| {
            it.addresses().next() == node.addresses().next() || it.is_obsolete(nodes.iter())
        };
        replaced.extend(
            survey.absent.iter().map(|it| &it.0).filter(|it| it.id != node.id && has_address(it)),
        );
        let peers = placement.members.iter().take(PEERS_MAX).cloned().collect();
        plan.steps.push(Step::Join { node: node.clone(), peers });
        placement.members.push(node.clone());
    }
    for (node, _) in survey.absent.iter().filter(|(it, _)| replaced.contains(&it)) {
        plan.steps.push(Step::Forget { node: node.clone() });
    }
    // A synchronous member cannot change shards.
    let may_swap = replicas.is_some() && !listed.iter().any(|it| it.is_synchronous);
    groups.iter().for_each(|group| placement.complete(group, may_swap));
    let changes = placement.changes.iter().cloned();
    plan.steps.extend(changes.map(|(replica, primary)| Step::Replicate { replica, primary }));
    if is_new_cluster {
        plan.steps.extend(assignments(&placement, &groups));
    }
    if may_swap {
        // A swap, perhaps of an interrupted run, gives a listed node a replica that is not listed.
        let replicas = nodes.iter().flat_map(|node| placement.shard(&node.id));
        let is_unlisted = |it: &&Member| nodes.iter().all(|node| node.id != it.id);
        plan.awaited.extend(replicas.filter(is_unlisted).cloned());
    }
    plan.warnings = placement::shared_hosts(&placement.members);
    let has_replicas = groups.iter().any(|group| group.len() > 1);
    if is_new_cluster && has_replicas && groups.len() < SHARDS_FOR_FAILOVER_MIN {
        plan.warnings.push("with fewer than three shards, no failover is automatic".to_owned());
    }
    Ok(plan)
}

impl Listed {
    fn ask(session: &Session, address: &Address) -> Result<Listed> {
        let mut server = Server::new(address, &session.access);
        let (view, keys) = (server.members()?, server.keys_by_database()?.values().sum());
        let is_synchronous = server.info("replication")?.field("quorum_status").is_some();
        Ok(Listed { address: address.clone(), view, keys, is_synchronous })
    }
}

/// Returns the shards that the command line asks for. `nodes` are those of `lists`, in order.
fn grouped(
    nodes: &[Member],
    lists: &[Vec<Address>],
    replicas: Option<usize>,
) -> Result<Vec<Vec<Member>>> {
    if let Some((_, node)) =
        nodes.iter().enumerate().find(|(at, node)| nodes[..*at].iter().any(|it| it.id == node.id))
    {
        return Err(Error::new(format!(
            "the node {node} is listed twice, or has a copy of another's nodes.conf"
        )));
    }
    let Some(size) = replicas.map(|replicas| replicas + 1) else {
        let mut nodes = nodes.iter().cloned();
        return Ok(lists.iter().map(|list| nodes.by_ref().take(list.len()).collect()).collect());
    };
    if lists.len() < nodes.len() {
        return Err(Error::new("--replicas needs single nodes, not lists with commas"));
    }
    if !nodes.len().is_multiple_of(size) {
        let nodes = counted(nodes.len() as u64, "node");
        return Err(Error::new(format!("{nodes} cannot be divided into shards of {size}")));
    }
    Ok(placement::group(nodes, size))
}

/// Fails if joining would lose keys or merge two clusters.
fn check_compatible(survey: &Survey, listed: &[Listed], is_new_cluster: bool) -> Result<()> {
    let members = survey.all();
    let is_member = |node: &Member| members.iter().any(|it| it.id == node.id);
    let is_listed = |node: &Member| listed.iter().any(|it| it.view[0].id == node.id);
    let has_slots = members.iter().any(|it| !it.slots.is_empty());
    if !is_new_cluster && !has_slots {
        return Err(Error::new("the cluster has no slots yet; use 'ringfort cluster create'"));
    }
    if let Some(other) = survey.members.iter().find(|it| is_new_cluster && !is_listed(it)) {
        let seed = &survey.members[0];
        return Err(Error::new(format!(
            "{seed} is in a cluster with {other} already; use 'ringfort cluster add'"
        )));
    }
    for Listed { address, view, keys, .. } in listed.iter().filter(|it| !is_member(&it.view[0])) {
        if let Some(other) =
            view.iter().find(|it| !is_member(it) && !is_listed(it) && !it.is_replaced)
        {
            return Err(Error::new(format!("{address} is in another cluster, with {other}")));
        }
        if *keys > 0 || !view[0].slots.is_empty() {
            return Err(Error::new(format!(
                "{address} has keys or slots, but a new node must be empty"
            )));
        }
    }
    Ok(())
}

/// Divides all slots into equal ranges, and assigns those that have no owner yet.
fn assignments(placement: &Placement, groups: &[Vec<Member>]) -> Vec<Step> {
    let mut is_owned = vec![false; SLOTS];
    placement
        .members
        .iter()
        .flat_map(|it| &it.slots)
        .for_each(|slot| is_owned[usize::from(*slot)] = true);
    let assignment = |(at, group): (usize, &Vec<Member>)| {
        let range = at * SLOTS / groups.len()..(at + 1) * SLOTS / groups.len();
        let slots: Vec<u16> =
            range.filter(|slot| !is_owned[*slot]).map(|slot| slot as u16).collect();
        let primary = placement.primary_of(group);
        let members_len = placement.shard(&primary.id).count();
        (!slots.is_empty()).then_some(Step::Assign { primary, slots, members_len })
    };
    groups.iter().enumerate().filter_map(assignment).collect()
}
