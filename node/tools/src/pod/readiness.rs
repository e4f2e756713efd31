//! A rolling update or an eviction may stop the next pod once this one is ready. So a replica must
//! be able to take over by then.

use ringfort_client::Info;

use super::sentinels::PRIMARY_NAME;
use super::{Pod, cluster};
use crate::error::{Error, Result};

pub fn check(pod: &Pod) -> Result<()> {
    let mut own = pod.own_server();
    if pod.is_sentinel() {
        return own.call(&["SENTINEL", "CKQUORUM", PRIMARY_NAME]).map(drop);
    }
    let info = Info::of(&own.call(&["INFO", "persistence", "replication", "search"])?);
    let is = |name, value| info.field(name) == Some(value);
    require(is("loading", "0"), "the node is loading its data")?;
    require(is("role", "master") || is("master_link_status", "up"), "the replica has not synced")?;
    require(info.number("search_restoring_indexes") == 0, "the node is building its indexes")?;
    require(!is("slave_priority", "0"), "the replica cannot be promoted")?;
    if pod.is_in_cluster() {
        let view = own.members()?;
        if view[0].primary.is_none() && view[0].slots.is_empty() {
            let is_replacement = cluster::find_witness(pod, &view[0])?.is_some();
            require(!is_replacement, "the node has lost its volume, and has not joined its shard")?;
            // Helm can wait for new pods before it runs the Job that makes them members.
            if view.iter().all(|it| it.slots.is_empty()) {
                return Ok(());
            }
        }
        let cluster = Info::of(&own.call(&["CLUSTER", "INFO"])?);
        require(cluster.field("cluster_state") == Some("ok"), "the cluster is down")?;
    }
    let lacks_quorum =
        ["no-quorum", "candidate", "waiting"].iter().any(|it| is("quorum_status", it));
    let reason = info.field("quorum_reason").unwrap_or("its log is incomplete");
    let is_member = !lacks_quorum && !is("quorum_log_complete", "0");
    require(is_member, &format!("the node is not part of a quorum: {reason}"))
}

fn require(holds: bool, otherwise: &str) -> Result<()> {
    if holds { Ok(()) } else { Err(Error::new(otherwise)) }
}
