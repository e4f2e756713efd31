//! Tells the nodes of a group from strangers that have taken their addresses.
//!
//! Addresses are reused, for example by pods. Making a stranger a replica would overwrite its data,
//! and exchanging hellos through it would merge two groups of sentinels. So a sentinel remembers the
//! replication IDs of its group, and judges a node by each INFO before it does either. It forgets them in
//! a restart, so a Ringfort node also reports a [`group_tag`].

use std::collections::VecDeque;

use super::action::Level;
use super::address::Address;
use super::info::{Info, Role};
use super::own::LocalSentinel;
use super::primary::Primary;
use super::process::Process;

/// Each promotion or restart of a primary adds an ID.
const IDS_MAX: usize = 256;

/// Names a group by one of its sentinels, and by the name under which that monitors it.
pub fn group_tag(sentinel_id: &str, name: &[u8]) -> String {
    format!("{sentinel_id}/{}", name.escape_ascii())
}

/// How a node's data relates to that of the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// The node has not been judged since the connection opened, or is still loading its files.
    Unknown,
    Member,
    /// The node shows no history, but is empty, or looks like the primary after a restart.
    Unproven,
    Stranger,
}

impl Standing {
    /// Whether the sentinel may reconfigure the node, and exchange hellos through it.
    pub fn is_trusted(self) -> bool {
        matches!(self, Standing::Member | Standing::Unproven)
    }
}

/// The IDs that members of a group have reported, with the most recent last.
#[derive(Debug, Default)]
pub(super) struct Lineage(VecDeque<String>);

impl Lineage {
    fn learn(&mut self, info: &Info) {
        for id in info.ids() {
            self.0.retain(|known| known != id);
            self.0.push_back(id.clone());
        }
        self.0.drain(..self.0.len().saturating_sub(IDS_MAX));
    }

    fn includes(&self, info: &Info) -> bool {
        info.ids().any(|id| self.0.contains(id))
    }
}

impl Primary {
    /// Updates the standing of the replica at index `replica`, or of the primary, from its INFO.
    pub fn judge(&mut self, own: &mut LocalSentinel, replica: Option<usize>) {
        let standing = match replica {
            None if self.restart.is_none() => Standing::Member,
            None => self.standing_of(own, &self.process, true),
            Some(at) => {
                let replica = &self.replicas[at];
                self.standing_of(own, &replica.process, replica.was_primary)
            }
        };
        let process = match replica {
            None => &mut self.process,
            Some(at) => &mut self.replicas[at].process,
        };
        let is_member = standing == Standing::Member;
        process.member_run_id = if is_member { process.run_id.clone() } else { None };
        // A replica that has yet to sync may still have the data of another group.
        if is_member && (process.role == Role::Primary || process.info.is_linked) {
            self.lineage.learn(&process.info);
        }
        let before = std::mem::replace(&mut process.standing, standing);
        if standing == Standing::Stranger && before != Standing::Stranger {
            let more = " #its data is not from this group, so it is left alone";
            self.event_of(own, replica, Level::Warning, "+stranger", more);
        } else if before == Standing::Stranger && standing != Standing::Stranger {
            self.event_of(own, replica, Level::Warning, "-stranger", "");
        }
    }

    /// `was_primary` says whether the group's primary had the address of `process` recently.
    fn standing_of(&self, own: &LocalSentinel, process: &Process, was_primary: bool) -> Standing {
        let info = &process.info;
        let is_in_group = |(host, port): &(String, u16)| {
            let address = Address::new(host.as_str(), *port);
            own.names.are_same(&address, &self.process.address)
                || self
                    .replica_at(&own.names, &address)
                    .is_some_and(|at| self.replicas[at].process.standing != Standing::Stranger)
        };
        // A member's IDs can change without a trace, for example when it frees its backlog.
        let is_same_process = process.run_id.is_some() && process.run_id == process.member_run_id;
        let is_own_tag = |tag: &String| {
            let mut ids = self.peer_views.keys().chain([&own.id]);
            ids.any(|id| *tag == group_tag(id, &self.name))
        };
        if self.lineage.includes(info)
            || info.group_tag.as_ref().is_some_and(is_own_tag)
            || info.primary.as_ref().is_some_and(is_in_group)
            || is_same_process && !info.is_linked
        {
            return Standing::Member;
        }
        if info.is_loading {
            return Standing::Unknown;
        }
        // Such a server shows nothing that could be compared.
        if info.replid.is_none() {
            return Standing::Unproven;
        }
        let has_lost_ids = info.omits_position || info.loaded_keys == Some(0);
        let may_be_restarted_primary =
            was_primary && process.role == Role::Primary && info.replid2.is_none() && has_lost_ids;
        if info.replicas.iter().all(is_in_group) && (info.keys == 0 || may_be_restarted_primary) {
            Standing::Unproven
        } else {
            Standing::Stranger
        }
    }
}
