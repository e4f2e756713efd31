//! Recognizes servers by their IDs, because an address can lead to another server or to a
//! restarted one.

use std::collections::BTreeSet;

use ringfort_client::{Access, Info};
use ringfort_process::random;
use serde::{Deserialize, Serialize};

use crate::deployment::{Batch, Deployment};
use crate::error::{Error, Result};
use crate::server::{Server, integer};

/// A load balancer picks a server for each connection, so a later attempt may reach the right one.
const CONNECTION_ATTEMPTS_MAX: usize = 32;

/// The process and replication IDs of each primary of a deployment. A promoted replica keeps its
/// former primary's replication ID, but a server that starts empty shares no ID with another.
#[derive(Serialize, Deserialize)]
pub struct DataSet {
    primaries: Vec<BTreeSet<String>>,
}

impl DataSet {
    pub fn of(deployment: &mut Deployment) -> Result<DataSet> {
        let mut primaries = Vec::new();
        for primary in deployment.primaries() {
            let mut ids = BTreeSet::from_iter(run_id(primary)?);
            let replication = primary.info("replication")?;
            ids.extend(id_in(&replication, "master_replid"));
            ids.extend(id_in(&replication, "master_replid2"));
            primaries.push(ids);
        }
        Ok(DataSet { primaries })
    }

    /// Whether each primary of `earlier` is one of these, or has handed over to one of them.
    pub fn continues(&self, earlier: &DataSet) -> bool {
        let has_successor = |former| self.primaries.iter().any(|ids| !ids.is_disjoint(former));
        earlier.primaries.iter().all(has_successor)
    }

    /// Whether `text` contains an ID of each primary.
    pub fn is_named_in(&self, text: &str) -> bool {
        self.primaries.iter().all(|ids| ids.iter().any(|id| text.contains(id.as_str())))
    }
}

/// Fails if writing to the target would change the source.
pub fn check_distinct(source: &mut Deployment, target: &mut Deployment) -> Result<()> {
    // A replica has its primary's replication ID.
    let is_replicated = !replication_ids(source)?.is_disjoint(&replication_ids(target)?);
    if is_replicated || share_a_process(source, target)? {
        return Err(Error::new(
            "the source and the target are the same server, or one replicates the other",
        ));
    }
    Ok(())
}

/// Fails if keys that are written to the target appear in the source. No ID reveals a server behind
/// a proxy, and copying a large key onto itself would truncate it.
pub fn check_writes_stay_apart(source: &mut Deployment, target: &mut Deployment) -> Result<()> {
    /// Enough to reach each backend of a proxy.
    const KEYS: usize = 256;
    let prefix = format!("ringfort-import:{}", random::hex());
    let keys: Vec<String> = (0..KEYS).map(|number| format!("{prefix}:{number}")).collect();
    let run = |deployment: &mut Deployment, verb: &[u8], arguments: &[&[u8]]| {
        let mut batch = Batch::new(deployment.endpoint().database.unwrap_or(0));
        for key in keys.iter().map(String::as_bytes) {
            batch.push(key, &[&[verb, key], arguments].concat());
        }
        deployment.run(batch)
    };
    // They expire by themselves if the import is interrupted.
    run(target, b"SET", &[b"", b"PX", b"60000"])?;
    let found = run(source, b"EXISTS", &[])?;
    run(target, b"UNLINK", &[])?;
    if found.iter().any(|reply| integer(reply) == Some(1)) {
        return Err(Error::new("the source and the target share a server behind a proxy"));
    }
    Ok(())
}

/// Whether one process is a primary of both deployments.
pub fn share_a_process(one: &mut Deployment, other: &mut Deployment) -> Result<bool> {
    Ok(!process_names(one)?.is_disjoint(&process_names(other)?))
}

/// Opens a second connection to the process that `server` is connected to.
pub fn connect_again(server: &mut Server, access: &Access) -> Result<Server> {
    let expected = ProcessIds::of(server)?;
    for _ in 0..CONNECTION_ATTEMPTS_MAX {
        let mut second = Server::new(&server.address, access);
        if ProcessIds::of(&mut second)? == expected {
            return Ok(second);
        }
    }
    Err(Error::temporary(format!("new connections to {} reach another server", server.address)))
}

#[derive(PartialEq)]
struct ProcessIds {
    run_id: Option<String>,
    /// Tells the nodes of a cluster apart even if they hide their run IDs.
    node_id: Option<String>,
}

impl ProcessIds {
    fn of(server: &mut Server) -> Result<ProcessIds> {
        let info = server.info("server")?;
        let node_id = match info.mode() {
            "cluster" => Some(server.members()?.swap_remove(0).id),
            _ => None,
        };
        Ok(ProcessIds { run_id: id_in(&info, "run_id"), node_id })
    }
}

fn process_names(deployment: &mut Deployment) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for primary in deployment.primaries() {
        names.insert(primary.address.to_string());
        names.extend(run_id(primary)?);
    }
    Ok(names)
}

fn replication_ids(deployment: &mut Deployment) -> Result<BTreeSet<String>> {
    let mut ids = BTreeSet::new();
    for primary in deployment.primaries() {
        ids.extend(id_in(&primary.info("replication")?, "master_replid"));
    }
    Ok(ids)
}

fn run_id(server: &mut Server) -> Result<Option<String>> {
    Ok(id_in(&server.info("server")?, "run_id"))
}

/// Zeros stand for an ID that is unset, or that a hosted service hides.
fn id_in(info: &Info, name: &str) -> Option<String> {
    info.field(name).filter(|id| id.chars().any(|digit| digit != '0')).map(str::to_owned)
}
