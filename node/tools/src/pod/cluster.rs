//! The start and the stop of a cluster node.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use ringfort_client::terminal::counted;
use ringfort_client::{Address, Endpoint};
use ringfort_process::random;
use ringfort_sort::ColdSort;

use super::Pod;
use super::replacement::{Decision, Situation, is_predecessor};
use crate::cluster::plan::{self, Plan, Step};
use crate::cluster::session::Session;
use crate::error::{Error, Result};
use crate::members::Member;
use crate::server::Server;

/// A node that lists a predecessor of this pod's node, and its view.
pub struct Witness {
    address: Address,
    view: Vec<Member>,
}

/// Returns `None` if the node `own` replaces no other. It is then a member, or waits to be added by
/// `ringfort cluster`.
pub fn find_witness(pod: &Pod, own: &Member) -> Result<Option<Witness>> {
    let seeds = pod.arguments.seeds.iter().filter(|it| !pod.arguments.members.contains(it));
    let mut has_found_cluster = false;
    let mut failure = None;
    for address in pod.other_members().chain(seeds) {
        match pod.server(address).members() {
            Ok(view) if view.iter().any(|it| is_predecessor(it, own)) => {
                return Ok(Some(Witness { address: address.clone(), view }));
            }
            Ok(view) => has_found_cluster |= view.iter().any(|it| !it.slots.is_empty()),
            Err(error) => failure = Some(error),
        }
    }
    match failure {
        Some(error) if !has_found_cluster => {
            Err(error.and("It may know whether this node has lost its volume"))
        }
        _ => Ok(None),
    }
}

/// Puts a node that has lost its volume in the place of its predecessor.
pub fn rejoin(pod: &Pod) -> Result<()> {
    let own = pod.own_server().members()?.swap_remove(0);
    let Some(Witness { address, view }) = find_witness(pod, &own)? else { return Ok(()) };
    let own_view = |address| Some(pod.server(address).members().ok()?.swap_remove(0));
    let running: Vec<Member> = pod.other_members().filter_map(own_view).collect();
    let hostnames: Vec<&str> = pod.arguments.members.iter().map(|it| &*it.host).collect();
    let situation =
        Situation { own: &own, cluster: &view, hostnames: &hostnames, running: &running };

    let mut plan = Plan::default();
    let mut wait = pod.arguments.connection.wait();
    plan.steps.push(Step::Join { node: own.clone(), peers: vec![view[0].clone()] });
    // The predecessors go last, because they keep this pod unready.
    let forgetting = situation.predecessors().map(|node| Step::Forget { node: node.clone() });
    match situation.decide() {
        Decision::AwaitPrimary => {
            return Err(Error::temporary(
                "this node has lost its volume, and joins once its shard has a running primary",
            ));
        }
        Decision::Replicate(primary) => {
            plan.steps.push(Step::Join { node: own.clone(), peers: vec![primary.clone()] });
            plan.steps.push(Step::Replicate { replica: own.clone(), primary: primary.clone() });
            plan.steps.extend(forgetting);
        }
        Decision::TakeSlots(slots) => {
            let count = counted(slots.len() as u64, "slot");
            plan.warnings
                .push(format!("the shard has lost all its volumes, so its {count} are empty"));
            plan.steps.extend(forgetting);
            let members_len = pod.arguments.members.len();
            plan.steps.push(Step::Assign {
                primary: own.clone(),
                slots: slots.to_vec(),
                members_len,
            });
            // Another attempt would no longer find the slots under a predecessor.
            wait = Duration::MAX;
        }
        Decision::OnlyForget => plan.steps.extend(forgetting),
    }
    plan::show(&plan);
    let seed = Endpoint { address, database: None, access: pod.access.clone() };
    plan::carry_out(&mut Session::new(&seed, wait), &plan)
}

/// Has a replica take over with all writes of this node, if that is a primary with slots.
#[derive(Default)]
pub struct Handover {
    next_request: Option<Instant>,
}

impl Handover {
    /// Returns whether the node can stop.
    pub fn advance(&mut self, pod: &Pod) -> bool {
        let Ok(view) = pod.own_server().members() else { return true };
        let own = &view[0];
        let mut replicas: Vec<&Member> =
            view.iter().filter(|it| it.primary.as_ref() == Some(&own.id)).collect();
        if own.slots.is_empty() || replicas.is_empty() {
            return true;
        }
        if self.next_request.is_some_and(|it| Instant::now() < it) {
            return false;
        }
        // The highest ordinal comes first, because a rolling update has already replaced it.
        replicas.cold_sort_by_key(|it| Reverse((it.hostname.len(), it.hostname.clone())));
        if replicas.iter().any(|replica| request_failover(pod, replica).is_ok()) {
            // A new request would restart an attempt, which can take five seconds. Primaries that
            // stop together must not keep competing for votes.
            let pause_ms = 7000 + random::seeds()[0] % 2000;
            self.next_request = Some(Instant::now() + Duration::from_millis(pause_ms));
        }
        false
    }
}

fn request_failover(pod: &Pod, replica: &Member) -> Result<()> {
    let mut server = Server::of_member(replica, &pod.access)?;
    if server.info("replication")?.field("master_link_status") != Some("up") {
        return Err(Error::temporary(format!("{replica} has not synced")));
    }
    server.call(&["CLUSTER", "FAILOVER"]).map(drop)
}
