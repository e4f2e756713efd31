//! A scan of all keys of a deployment, whose position can be saved.

use std::collections::VecDeque;

use ringfort_client::terminal::counted;
use serde::{Deserialize, Serialize};

use crate::deployment::Deployment;
use crate::error::{Error, Result};
use crate::replies::{Words, into_page};
use crate::target::is_proxy_state;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Scan {
    /// The unfinished databases of each primary. They take turns, which spreads the load.
    cursors: VecDeque<Cursor>,
    /// The number of keys when the scan began, and the number returned so far.
    pub total: u64,
    pub done: u64,
    /// The number of keys that were left out, because they belong to a proxy.
    #[serde(default)]
    skipped: u64,
    /// The counts when the scan began.
    counts: Option<Counts>,
}

/// A deployment's own counts, which SCAN does not affect.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Counts {
    /// The keys without a TTL.
    persistent: u64,
    /// Each primary's changes since its last save, and the time of that.
    changes: Vec<(u64, u64)>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Cursor {
    primary: usize,
    database: u32,
    cursor: String,
}

impl Scan {
    /// Covers the database that the deployment's URL selects, or else all that have keys.
    pub fn begin(deployment: &mut Deployment) -> Result<Scan> {
        let only = deployment.endpoint().database;
        let mut scan = Scan { counts: Counts::of(deployment)?, ..Scan::default() };
        for (primary, server) in deployment.primaries().iter_mut().enumerate() {
            for (database, keys) in server.probe_databases(only)? {
                scan.cursors.push_back(Cursor { primary, database, cursor: "0".to_owned() });
                scan.total += keys;
            }
        }
        Ok(scan)
    }

    /// Fails if a finished scan has returned fewer keys than a deployment without writes counts.
    /// Some servers list only the keys that the user may read.
    pub fn check_complete(&self, deployment: &mut Deployment) -> Result<()> {
        let returned = self.done + self.skipped;
        let Some(before) = self.counts.as_ref().filter(|it| returned < it.persistent) else {
            return Ok(());
        };
        if Counts::of(deployment)?.as_ref() != Some(before) {
            return Ok(());
        }
        let error = Error::new(format!(
            "the source counts {} without a TTL, but SCAN has returned only {returned}",
            counted(before.persistent, "key")
        ));
        Err(error.and("Check that its user may read all keys"))
    }

    /// Returns a database and about `count` of its keys, or `None` at the end.
    pub fn next(
        &mut self,
        deployment: &mut Deployment,
        count: usize,
    ) -> Result<Option<(u32, Words)>> {
        let Some(at) = self.cursors.pop_front() else { return Ok(None) };
        let server = deployment
            .primaries()
            .get_mut(at.primary)
            .ok_or(Error::new("the saved scan is invalid"))?;
        server.select(at.database)?;
        let (cursor, mut keys) =
            into_page(server.call(&["SCAN", &at.cursor, "COUNT", &count.to_string()])?);
        self.skipped += keys.extract_if(.., |key| is_proxy_state(key)).count() as u64;
        self.done += keys.len() as u64;
        if cursor != b"0" {
            self.cursors
                .push_back(Cursor { cursor: String::from_utf8_lossy(&cursor).into_owned(), ..at });
        }
        Ok(Some((at.database, keys)))
    }
}

impl Counts {
    /// Returns `None` if a primary does not count its changes.
    fn of(deployment: &mut Deployment) -> Result<Option<Counts>> {
        let only = deployment.endpoint().database;
        let mut counts = Counts::default();
        for primary in deployment.primaries() {
            let persistence = primary.info("persistence")?;
            let changes = persistence.field("rdb_changes_since_last_save");
            let Some(changes) = changes.and_then(|it| it.parse().ok()) else { return Ok(None) };
            counts.changes.push((changes, persistence.number("rdb_last_save_time")));
            counts.persistent += primary.persistent_keys(only)?;
        }
        Ok(Some(counts))
    }
}
