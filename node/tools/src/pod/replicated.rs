//! The start and the stop of a node under sentinels.

use std::time::{Duration, Instant};

use ringfort_client::Address;
use ringfort_process::random;

use super::sentinels::{PRIMARY_NAME, Primary, agreed_primary};
use super::succession::{self, Decision, Replica, RestartedPrimary, StoredData};
use super::{Pod, data_time, guess};
use crate::error::{Error, Result};
use crate::progress::note;
use crate::server::Server;

const MAKE_ELIGIBLE: [&str; 4] = ["CONFIG", "SET", "replica-priority", "100"];

/// Waits until the sentinels name another primary, or this node may resume that role.
pub fn await_start(pod: &mut Pod) -> Result<Primary> {
    let mut named_since = None;
    let primary = pod.insist(|pod| {
        let primary = agreed_primary(pod)?;
        // The members of a synchronous shard elect only a node that has all committed writes.
        if primary.address != pod.arguments.name || pod.arguments.synchronous {
            return Ok(primary);
        }
        let waited = named_since.get_or_insert_with(Instant::now).elapsed();
        check_may_resume(pod, waited)?;
        // A failover may have happened during those questions.
        agreed_primary(pod)
    });
    note(format!("The primary is {}", primary.address.host));
    match &pod.arguments.volume {
        Some(_) if pod.arguments.synchronous => {}
        Some(volume) if primary.address == pod.arguments.name => data_time::clear(volume)?,
        Some(volume) => data_time::record(volume)?,
        None => {}
    }
    Ok(primary)
}

/// Returns whether this node, which is to be a synchronous primary, must not begin a new shard
/// because another member has data. Without files, it waits until all members have answered.
pub fn forbids_new_shard(pod: &mut Pod, primary: &Primary) -> bool {
    let has_data = pod.arguments.volume.as_deref().is_some_and(data_time::has_data);
    if !pod.arguments.synchronous || primary.address != pod.arguments.name || has_data {
        return false;
    }
    pod.insist(|pod| {
        let mut silent = None;
        for name in pod.other_members() {
            match has_keys(&mut pod.server(name)) {
                Ok(true) => return Ok(true),
                Ok(false) => {}
                Err(_) => silent = Some(name),
            }
        }
        silent.map_or(Ok(false), |name| Err(Error::temporary(may_have_data(name))))
    })
}

fn has_keys(member: &mut Server) -> Result<bool> {
    if member.info("persistence")?.number("loading") > 0 {
        return Err(Error::temporary("it is loading"));
    }
    Ok(!member.listed_databases()?.is_empty())
}

fn may_have_data(name: &Address) -> String {
    format!("this node has no data, and {name}, which may have some, does not answer")
}

fn check_may_resume(pod: &Pod, waited: Duration) -> Result<()> {
    let volume = pod.arguments.volume.as_deref().filter(|volume| data_time::has_data(volume));
    let guessed_written_ms = match volume {
        Some(volume) if guess::Marks::count(pod).is_primary_guessed() => {
            Some(data_time::of_volume(volume)?)
        }
        _ => None,
    };
    let primary = RestartedPrimary {
        has_data: volume.is_some(),
        guessed_written_ms,
        is_overdue: waited > pod.arguments.connection.wait(),
    };
    let names: Vec<&Address> = pod.other_members().collect();
    let observe = |name: &&Address| {
        observe(&mut pod.server(name), primary.is_overdue).unwrap_or(Replica::Unknown)
    };
    let replicas: Vec<Replica> = names.iter().map(observe).collect();
    let reason = match succession::decide(primary, &replicas) {
        Decision::Resume => return Ok(()),
        Decision::AwaitAnswer(at) if guessed_written_ms.is_some() => {
            format!(
                "the sentinels have lost their state, and {}, which may have newer data, does not \
                 answer. To start with this node's data, run ACL DELUSER {} on the sentinels",
                names[at],
                guess::USER
            )
        }
        Decision::AwaitAnswer(at) => may_have_data(names[at]),
        Decision::AwaitPromotion(at) => {
            format!("{} may have newer data, so the sentinels must promote a replica", names[at])
        }
        Decision::MakeEligible(at) => {
            pod.server(names[at]).call(&MAKE_ELIGIBLE)?;
            format!("this node lacks the newest data, so the sentinels must promote {}", names[at])
        }
    };
    Err(Error::temporary(reason))
}

/// The pod of an earlier release never publishes its time, so that is optional once `is_overdue`.
fn observe(replica: &mut Server, is_overdue: bool) -> Result<Replica> {
    let replication = replica.info("replication")?;
    if replication.field("slave_priority") != Some("0") {
        return Ok(Replica::Eligible);
    }
    if replica.listed_databases()?.is_empty() {
        return Ok(Replica::Empty);
    }
    let written_ms = match data_time::of_replica(replica)? {
        Some(time_ms) => time_ms,
        None if is_overdue => 0,
        None => return Ok(Replica::Unknown),
    };
    // The position is final only after the load.
    let replication = replica.info("replication")?;
    Ok(Replica::Restarted(StoredData {
        replid: replication.field("master_replid").unwrap_or_default().to_owned(),
        offset: replication.number("slave_repl_offset"),
        written_ms,
    }))
}

/// Makes a restarted replica eligible for promotion once it has its primary's data.
pub fn await_sync(pod: &mut Pod) {
    let mut own = pod.own_server();
    pod.insist(|pod| {
        data_time::publish(&mut own, pod.arguments.volume.as_deref())?;
        let info = own.info("replication")?;
        if info.field("role") != Some("master") && info.field("master_link_status") != Some("up") {
            return Err(Error::temporary("this replica cannot be promoted until it has synced"));
        }
        own.call(&MAKE_ELIGIBLE)
    });
    pod.insist(|pod| {
        // Until the rewrite after a full sync has ended, a crash restores the former files.
        let info = own.info("persistence")?;
        if info.number("aof_rewrite_in_progress") + info.number("aof_rewrite_scheduled") > 0 {
            return Err(Error::temporary("this node is storing its primary's data"));
        }
        pod.arguments.volume.as_deref().map_or(Ok(()), data_time::clear)
    });
}

/// Has a replica take over with all writes of this node, if that is the primary.
///
/// Readiness alone does not ensure that there is such a replica: the rolling update of a parallel
/// StatefulSet stops a pod although one with a lower ordinal is unready.
#[derive(Default)]
pub struct Handover {
    was_primary: bool,
}

impl Handover {
    /// Returns whether the node can stop.
    pub fn advance(&mut self, pod: &Pod) -> bool {
        let Ok(info) = pod.own_server().info("replication") else { return true };
        let is_replica = info.field("role") == Some("slave");
        if pod.arguments.sentinels.is_empty() || is_replica && !self.was_primary {
            return true;
        }
        self.was_primary = true;
        // Without a majority, or during another failover, a request would only compete.
        let Ok(primary) = agreed_primary(pod) else { return false };
        let is_named = primary.address == pod.arguments.name;
        if is_named && !is_replica {
            request_failover(pod);
        }
        is_replica && !is_named
    }
}

/// Starts with a random sentinel, so that one that cannot win an election is not asked forever.
fn request_failover(pod: &Pod) {
    let mut sentinels = pod.arguments.sentinels.clone();
    let first = random::seeds()[0] as usize % sentinels.len();
    sentinels.rotate_left(first);
    for sentinel in &sentinels {
        if pod.server(sentinel).call(&["SENTINEL", "FAILOVER", PRIMARY_NAME, "COORDINATED"]).is_ok()
        {
            return;
        }
    }
}
