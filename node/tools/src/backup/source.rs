//! Chooses the server that sends a shard's snapshot, and checks that a replica's is complete.

use std::collections::BTreeSet;
use std::time::Duration;

use ringfort_client::terminal::counted;
use ringfort_client::{Address, Info, attribute, text};
use ringfort_cluster::balance::ranges;

use super::manifest::Shard;
use crate::deployment::Deployment;
use crate::error::{Error, Result, retry};
use crate::progress::note;
use crate::server::Server;

/// How long a replica may take to answer, and to reach its primary's offset. Then it is skipped.
const CATCH_UP: Duration = Duration::from_secs(5);

/// The least that creating a key adds to the replication stream: an empty name, as `$0\r\n\r\n`.
const STREAM_BYTES_PER_KEY_MIN: u64 = 6;

/// How often a replica's count of keys is compared with its primary's before it is skipped.
const COMPARISONS: usize = 5;

pub struct Source {
    pub server: Server,
    pub shard: Shard,
    /// Set if `server` is a replica that the tool has chosen.
    pub witness: Option<Witness>,
}

/// The primary of a source, with its replication state before the snapshot.
pub struct Witness {
    primary: Server,
    before: Info,
}

/// What decides which data a server can hold and store.
#[derive(PartialEq)]
struct Software {
    versions: BTreeSet<String>,
    /// Empty unless it is Ringfort. `None` if the user may not read it.
    rdb_compat: Option<String>,
}

/// Returns the source of the snapshot of the deployment's primary `at`.
pub fn choose(deployment: &mut Deployment, at: usize) -> Result<Source> {
    let mut primary = deployment.primaries()[at].split_off();
    let before = primary.info("replication")?;
    let software = Software::of(&mut primary)?;
    if software.rdb_compat.as_deref() == Some("9") {
        note(format!(
            "Warning: {} has rdb-compat 9, so the backup lacks what that version cannot store",
            primary.address
        ));
    }
    if before.field("role") != Some("master") {
        note(format!(
            "Warning: {} is a replica, so the backup may lack its primary's latest writes",
            primary.address
        ));
    }
    let access = deployment.endpoint().access.clone();
    let mut usable = |replica: Result<Server>| {
        let mut replica = replica?;
        if software.rdb_compat.is_none() || Software::of(&mut replica)? != software {
            return Err(Error::new(format!(
                "{} is not known to have its primary's server, modules and rdb-compat",
                replica.address
            )));
        }
        check_never_evicted(&mut replica)?;
        retry(CATCH_UP, || check_caught_up(&mut replica, &before))?;
        check_has_all_keys(&mut replica, &mut primary)?;
        // The start of a snapshot can take longer.
        let mut replica = replica.with_access(&access);
        check_caught_up(&mut replica, &before)?;
        Ok(replica)
    };
    let skipped = |error: &Error| note(format!("Skipping a replica: {error}"));
    let mut replicas = replicas_of(deployment, at, &before).into_iter();
    let replica = replicas.find_map(|it| usable(it).inspect_err(skipped).ok());
    let is_primary = replica.is_none() && before.field("role") == Some("master");
    let (server, witness) = match replica {
        Some(replica) => (replica, Some(Witness { primary, before })),
        None => (primary, None),
    };
    let member = deployment.members().get(at);
    let shard = Shard {
        file: if member.is_none() { "dump.rdb".to_owned() } else { format!("shard-{at}.rdb") },
        server: server.address.to_string(),
        role: if is_primary { "primary" } else { "replica" }.to_owned(),
        slots: member.map(|it| ranges(&it.slots).collect()),
        ..Shard::default()
    };
    Ok(Source { server, shard, witness })
}

/// Returns the healthy replicas of the deployment's primary `at`, whose state is `replication`.
fn replicas_of(deployment: &Deployment, at: usize, replication: &Info) -> Vec<Result<Server>> {
    let access = &deployment.endpoint().access.with_timeout(CATCH_UP);
    if let Some(primary) = deployment.members().get(at) {
        let members = deployment.members().iter();
        let healthy =
            members.filter(|it| it.primary.as_ref() == Some(&primary.id) && !it.has_failed);
        return healthy.map(|it| Server::of_member(it, access)).collect();
    }
    if replication.field("role") != Some("master") {
        return Vec::new();
    }
    let online = replication
        .fields()
        .filter(|(name, it)| name.starts_with("slave") && attribute(it, "state") == Some("online"));
    let address =
        |it| Address::parse(&format!("{}:{}", attribute(it, "ip")?, attribute(it, "port")?));
    online.filter_map(|(_, it)| address(it)).map(|it| Ok(Server::new(&it, access))).collect()
}

fn check_caught_up(replica: &mut Server, primary: &Info) -> Result<()> {
    let own = replica.info("replication")?;
    let is_linked = own.field("master_link_status") == Some("up")
        && own.field("master_replid") == primary.field("master_replid");
    if is_linked && own.number("slave_repl_offset") >= primary.number("master_repl_offset") {
        return Ok(());
    }
    Err(Error::temporary(format!("{} is behind its primary", replica.address)))
}

/// Fails if the replica may have evicted keys. The other checks would miss those that have a TTL.
fn check_never_evicted(replica: &mut Server) -> Result<()> {
    // CONFIG RESETSTAT clears the counter, and a hosted service may refuse CONFIG.
    let setting = replica.ask(&["CONFIG", "GET", "replica-ignore-maxmemory"])?;
    let may_evict = setting.members().get(1).is_some_and(|value| text(value) == "no");
    if may_evict || replica.info("stats")?.number("evicted_keys") > 0 {
        return Err(Error::new(format!("{} may have evicted keys", replica.address)));
    }
    Ok(())
}

/// Fails if the replica keeps having fewer keys without a TTL than its primary has just before and
/// after. The writes during a whole snapshot would hide such a small loss from [`Witness::check`].
fn check_has_all_keys(replica: &mut Server, primary: &mut Server) -> Result<()> {
    for _ in 0..COMPARISONS {
        let before = primary.persistent_keys(None)?;
        let replication = primary.info("replication")?;
        retry(CATCH_UP, || check_caught_up(replica, &replication))?;
        let keys = replica.persistent_keys(None)?;
        if keys >= before.min(primary.persistent_keys(None)?) {
            return Ok(());
        }
    }
    Err(Error::new(format!("{} has fewer keys than its primary; resync it", replica.address)))
}

impl Software {
    fn of(server: &mut Server) -> Result<Software> {
        let versions = server.versions()?;
        if !server.is_ringfort()? {
            return Ok(Software { versions, rdb_compat: Some(String::new()) });
        }
        let reply = server.ask(&["CONFIG", "GET", "rdb-compat"])?;
        Ok(Software {
            versions,
            rdb_compat: reply.members().get(1).map(|it| text(it).into_owned()),
        })
    }
}

impl Witness {
    /// Fails if the replica's snapshot, which has `entries`, lacks keys that the primary must have
    /// had. Those are its keys without a TTL, less as many as it may have created since.
    pub fn check(mut self, replica: &Address, entries: u64) -> Result<()> {
        // The connection may have been idle for longer than the server's `timeout`.
        self.primary.split_off();
        let persistent = self.primary.persistent_keys(None)?;
        let after = self.primary.info("replication")?;
        if after.field("master_replid") != self.before.field("master_replid") {
            let primary = &self.primary.address;
            return Err(Error::new(format!("{primary} has restarted or failed over meanwhile")));
        }
        let stream_bytes = after
            .number("master_repl_offset")
            .saturating_sub(self.before.number("master_repl_offset"));
        let keys_min = persistent.saturating_sub(stream_bytes / STREAM_BYTES_PER_KEY_MIN);
        if entries >= keys_min {
            return Ok(());
        }
        Err(Error::new(format!(
            "the replica {replica} lacks at least {} of its primary {}; resync it, or stop it",
            counted(keys_min - entries, "key"),
            self.primary.address
        )))
    }
}
