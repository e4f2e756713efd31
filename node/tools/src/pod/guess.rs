//! Marks the sentinels that have only guessed the primary.
//!
//! A sentinel without state, and without a server to ask, names the first pod, or the one that another
//! sentinel names. That is right for a new release. But after a loss of the sentinels' volumes, another
//! pod may have newer data: a single remaining sentinel may have missed a failover. The sentinel cannot
//! tell, so it leaves a mark for the named pod, which then compares the data.
//!
//! The mark is a disabled ACL user. As a line of the sentinel's configuration, it is visible from
//! the first connection on, and survives a restart.

use ringfort_client::{field, text};

use super::Pod;
use super::sentinels::PRIMARY_NAME;
use crate::error::{Error, Result};
use crate::server::Server;

/// The chart's `start-sentinel.sh` has this name too.
pub const USER: &str = "primary-is-guessed";

/// How many of the sentinels that answer have a mark, and how many have none.
pub struct Marks {
    marked: usize,
    unmarked: usize,
    sentinels: usize,
}

impl Marks {
    pub fn count(pod: &Pod) -> Marks {
        let sentinels = &pod.arguments.sentinels;
        let answers: Vec<bool> = sentinels
            .iter()
            .filter_map(|address| is_marked(&mut pod.server(address)).ok())
            .collect();
        let marked = answers.iter().filter(|is_marked| **is_marked).count();
        Marks { marked, unmarked: answers.len() - marked, sentinels: sentinels.len() }
    }

    /// A failover needs a majority, so any other majority has a sentinel that took part in it.
    pub fn is_primary_known(&self) -> bool {
        2 * self.unmarked > self.sentinels
    }

    /// Without any mark, no sentinel is known to have lost its state.
    pub fn is_primary_guessed(&self) -> bool {
        self.marked > 0 && !self.is_primary_known()
    }
}

fn is_marked(sentinel: &mut Server) -> Result<bool> {
    Ok(!sentinel.call(&["ACL", "GETUSER", USER])?.members().is_empty())
}

/// Removes the mark of this pod's sentinel. Fails until that has seen a primary running.
pub fn confirm(pod: &Pod) -> Result<()> {
    let mut own = pod.own_server();
    let primary = own.call(&["SENTINEL", "MASTER", PRIMARY_NAME])?;
    if field(&primary, "runid").is_none_or(|run_id| text(run_id).is_empty()) {
        return Err(Error::temporary("the primary is only a guess until it runs"));
    }
    own.call(&["ACL", "DELUSER", USER])?;
    own.call(&["SENTINEL", "FLUSHCONFIG"]).map(drop)
}
