//! The machine's status: the commands that it allows, and a description for operators.

use super::{Machine, Role};
use crate::synchronous::action::{Service, Status};
use crate::synchronous::election::{Election, Phase};
use crate::synchronous::leadership::MemberReport;
use crate::synchronous::membership::Membership;

impl Machine {
    pub fn status(&self) -> Status {
        match &self.role {
            Role::Asynchronous if self.facts.k > 0 => Status::Waiting,
            Role::Replica(_) if self.has_shard() => Status::Replica,
            Role::Asynchronous | Role::Replica(_) => Status::Off,
            Role::Candidate(election) if election.is_under_way() || election.obstacle.is_none() => {
                Status::Candidate
            }
            Role::Candidate(_) => Status::Waiting,
            Role::Leader(leadership) if !leadership.has_begun() || self.awaits_slots => {
                Status::Candidate
            }
            Role::Leader(leadership) if !leadership.is_established() => Status::NoQuorum,
            Role::Leader(leadership) if leadership.has_quorum(self.facts.k) => Status::Ok,
            Role::Leader(leadership) if self.is_forced && leadership.has_quorum(0) => {
                Status::Forced
            }
            Role::Leader(_) => Status::NoQuorum,
        }
    }

    /// Returns which commands on the dataset the node may run now.
    pub fn service(&self) -> Service {
        match (self.status(), &self.role) {
            (Status::Off | Status::Replica | Status::Ok | Status::Forced, _) => Service::Everything,
            (Status::NoQuorum, Role::Leader(leadership))
                if leadership.is_established()
                    && !self.is_blank
                    && (leadership.has_quorum(0) || self.facts.allows_stale_reads) =>
            {
                Service::Reads
            }
            _ => Service::Nothing,
        }
    }

    /// Returns whether the node was told to be the primary, but has not been elected.
    pub fn is_candidate(&self) -> bool {
        matches!(self.role, Role::Candidate(_))
    }

    /// Returns whether a replica that could join the shard must do so before it gets data.
    ///
    /// This includes the replicas of a replica, which are then redirected. A node with the data but
    /// without the shard could be nominated, and would found a shard that no member follows.
    pub fn invites_replicas(&self) -> bool {
        self.has_shard()
    }

    /// Returns whether the node has everything that it acknowledged, and so may vote (rule 15).
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Says why the state file could not be written, until it has been.
    pub fn store_error(&self) -> Option<&str> {
        self.store_failure.as_ref().map(|failure| failure.reason.as_str())
    }

    /// Explains the status in a phrase, or returns an empty string if nothing is wrong.
    pub fn reason(&self) -> String {
        if let Some(reason) = self.store_error() {
            return reason.to_owned();
        }
        match (self.status(), &self.role) {
            (Status::Off | Status::Ok, _) => String::new(),
            (_, Role::Candidate(Election { phase: Phase::Fetching(fetch), .. })) => {
                format!("this node is fetching the most recent log from {}", fetch.source)
            }
            (Status::Candidate, _) => "this node is being elected".to_owned(),
            (Status::Forced, _) => {
                "QUORUM FORCE allows writes without replicas until enough have caught up".to_owned()
            }
            (_, Role::Asynchronous) => "this node is starting".to_owned(),
            (_, Role::Replica(following)) => following.obstacle.clone().unwrap_or_default(),
            (_, Role::Candidate(election)) => election.obstacle.clone().unwrap_or_default(),
            (_, Role::Leader(_)) if self.refuses_new_shard() => {
                "this node is empty and quorum-allow-new-shard is off; start a member that has the \
                 data or run QUORUM FORCE to begin without any"
                    .to_owned()
            }
            (_, Role::Leader(leadership)) if leadership.has_quorum(self.facts.k) => {
                "the members are catching up with the new primary".to_owned()
            }
            (_, Role::Leader(leadership)) => leadership.describe_shortage(self.facts.k),
        }
    }

    /// Returns the members of the node's shard, for INFO.
    pub fn members(&self) -> Vec<MemberReport> {
        let is_connected = |id| match &self.role {
            Role::Leader(leadership) => Some(leadership.is_connected(id)),
            _ => None,
        };
        let members = self.state.membership.iter().flat_map(Membership::members);
        members
            .map(|member| MemberReport {
                member: member.clone(),
                is_connected: is_connected(member.id),
            })
            .collect()
    }
}
