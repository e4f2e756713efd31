//! Connections to a cluster's nodes, and the comparison of their views.

use std::collections::HashMap;
use std::time::Duration;

use ringfort_client::{Access, Address, Endpoint, Info, error_text, field, text};
use ringfort_resp::{RemoteError, Value};

use super::lock::ClusterLock;
use crate::error::{Error, Result, retry};
use crate::members::Member;
use crate::server::Server;

pub struct Session {
    /// The node that is asked for the members.
    seed: Server,
    pub access: Access,
    pub wait: Duration,
    /// Whether [`Session::settled`] excludes other runs, until the session ends.
    pub needs_lock: bool,
    lock: Option<ClusterLock>,
    /// By node ID.
    servers: HashMap<String, Server>,
    /// The first primary that each node was seen to replicate, by their IDs.
    first_primaries: HashMap<String, String>,
}

/// The state of a cluster.
pub struct Survey {
    /// The nodes that have answered.
    pub members: Vec<Member>,
    /// The nodes that have not, each with the reason.
    pub absent: Vec<(Member, Error)>,
    /// Why slots or members must not be changed now.
    pub obstacles: Vec<Error>,
}

impl Session {
    pub fn new(seed: &Endpoint, wait: Duration) -> Session {
        let access = seed.access.clone();
        Session {
            seed: Server::new(&seed.address, &access),
            access,
            wait,
            needs_lock: false,
            lock: None,
            servers: HashMap::new(),
            first_primaries: HashMap::new(),
        }
    }

    pub fn use_seed(&mut self, address: &Address) {
        self.seed = Server::new(address, &self.access);
    }

    /// Returns the members as the seed sees them, with the seed first.
    pub fn view(&mut self) -> Result<Vec<Member>> {
        let view = self.seed.members()?;
        for member in &view {
            if let Some(primary) = &member.primary {
                self.first_primaries.entry(member.id.clone()).or_insert_with(|| primary.clone());
            }
        }
        Ok(view)
    }

    /// Returns the primary of the shard that `node` was the primary of when the plan was made. A
    /// shard that has given away its last slot follows the receiver, which is then returned.
    pub fn current_primary(&self, view: &[Member], node: &Member) -> Result<Member> {
        let primary = find_primary(view, node, &self.first_primaries).cloned();
        primary.ok_or_else(|| Error::temporary(format!("the shard of {node} has no primary")))
    }

    pub fn server(&mut self, member: &Member) -> Result<&mut Server> {
        // A new connection must check the ID again, because the address may have been reassigned.
        if !self.servers.get(&member.id).is_some_and(Server::is_connected) {
            self.servers.insert(member.id.clone(), Server::of_member(member, &self.access)?);
        }
        Ok(self.servers.get_mut(&member.id).expect("just inserted"))
    }

    /// Sends CLUSTER SETSLOT to `node`, with the words of `state` after the slot.
    pub fn set_slot(&mut self, node: &Member, slot: u16, state: &[&str]) -> Result<()> {
        let number = slot.to_string();
        self.server(node)?.call(&[&["CLUSTER", "SETSLOT", &number], state].concat()).map(drop)
    }

    /// Returns a node's own view of itself.
    pub fn own_view(&mut self, member: &Member) -> Result<Member> {
        Ok(self.server(member)?.members()?.swap_remove(0))
    }

    pub fn replication(&mut self, member: &Member) -> Result<Info> {
        self.server(member)?.info("replication")
    }

    /// Returns a node's atomic slot migrations, newest first.
    pub fn migrations(&mut self, member: &Member) -> Result<Vec<Value>> {
        // Other servers may lack the command.
        Ok(self.server(member)?.ask(&["CLUSTER", "GETSLOTMIGRATIONS"])?.members().to_vec())
    }

    pub fn check_no_migration(&mut self, member: &Member) -> Result<()> {
        let has_ended = |it: &Value| {
            field(it, "state")
                .is_none_or(|it| matches!(&*text(it), "success" | "failed" | "cancelled"))
        };
        match self.migrations(member)?.iter().all(has_ended) {
            true => Ok(()),
            false => Err(Error::in_progress(format!("{member} is migrating slots"))),
        }
    }

    /// Fails unless the node is a primary, or a replica that has synced.
    pub fn check_synced(&mut self, member: &Member) -> Result<()> {
        let info = self.replication(member)?;
        if info.field("role") == Some("master") || info.field("master_link_status") == Some("up") {
            Ok(())
        } else if info.number("master_sync_in_progress") > 0 {
            Err(Error::in_progress(format!("{member} is syncing")))
        } else {
            Err(Error::temporary(format!("{member} is not connected to its primary")))
        }
    }

    pub fn check_serving(&mut self, member: &Member) -> Result<()> {
        let info = Info::of(&self.server(member)?.call(&["CLUSTER", "INFO"])?);
        match info.field("cluster_state") {
            Some("ok") => Ok(()),
            _ => Err(Error::temporary(format!("{member} reports that the cluster is down"))),
        }
    }

    pub fn survey(&mut self) -> Result<Survey> {
        let mut survey = Survey { members: Vec::new(), absent: Vec::new(), obstacles: Vec::new() };
        let mut views = Vec::new();
        for member in self.view()? {
            // Connecting to a host that is down takes long.
            let view = match member.has_failed || member.is_replaced {
                true => Err(Error::temporary(format!("{member} has failed"))),
                false => self.server(&member).and_then(Server::members),
            };
            match view {
                Ok(view) => {
                    // A replica repeats its primary's marks, but takes no part in the migration.
                    let own =
                        if member.primary.is_none() { view[0].clone() } else { Member::default() };
                    let Member { migrating, importing, .. } = own;
                    survey.obstacles.extend(self.check_no_migration(&member).err());
                    survey.members.push(Member { migrating, importing, ..member });
                    views.push(view);
                }
                Err(error) if error.is_temporary() => {
                    if !member.slots.is_empty() {
                        survey.obstacles.push(Error::temporary(format!(
                            "a primary with slots is unavailable: {error}"
                        )));
                    }
                    survey.absent.push((member, error));
                }
                Err(error) => return Err(error),
            }
        }
        for (viewer, view) in survey.members.iter().zip(&views) {
            let is_seen = |member: &&Member| {
                view.iter().any(|it| {
                    (&it.id, &it.primary, &it.slots) == (&member.id, &member.primary, &member.slots)
                })
            };
            if let Some(member) = survey.members.iter().find(|it| !is_seen(it)) {
                survey.obstacles.push(Error::temporary(format!(
                    "{viewer} disagrees about the role or slots of {member}"
                )));
            }
        }
        Ok(survey)
    }

    /// Returns the state on which to base a plan. Waits until no other run is changing the cluster,
    /// all nodes agree, and no slots are migrating atomically.
    pub fn settled(&mut self) -> Result<Survey> {
        retry(self.wait, || {
            if self.needs_lock && self.lock.is_none() {
                let members = self.view()?;
                self.lock = Some(ClusterLock::acquire(&members, &self.access)?);
            }
            self.survey()?.without_obstacles()
        })
    }
}

impl Survey {
    pub fn without_obstacles(mut self) -> Result<Survey> {
        if self.obstacles.is_empty() { Ok(self) } else { Err(self.obstacles.swap_remove(0)) }
    }

    pub fn primaries(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|it| it.primary.is_none())
    }

    pub fn all(&self) -> Vec<Member> {
        self.members.iter().chain(self.absent.iter().map(|(member, _)| member)).cloned().collect()
    }
}

fn find_primary<'a>(
    view: &'a [Member],
    node: &Member,
    first_primaries: &HashMap<String, String>,
) -> Option<&'a Member> {
    let find = |id: &str| view.iter().find(|it| it.id == id);
    let is_dead = |it: &Member| it.has_failed && it.slots.is_empty();
    let mut primary = find(&node.id).and_then(|it| find(it.shard()));
    // A failed primary stays one in the view, so only its former replicas lead to its successor.
    if primary.is_some_and(is_dead) {
        let has_replicated = |it: &&Member| first_primaries.get(&it.id) == Some(&node.id);
        let primaries = view.iter().filter(has_replicated).filter_map(|it| find(it.shard()));
        // One that has taken over is better than one that has moved to another shard.
        primary = primaries.filter(|it| !is_dead(it)).max_by_key(has_replicated);
    }
    primary.filter(|it| it.primary.is_none())
}

/// Converts an error reply that may only mean that the node has not caught up with the others.
pub fn refused_for_now(node: &Member, command: &str, error: &[u8]) -> Error {
    let text = format!("{node}: {command}: {}", error_text(error));
    if RemoteError::of(error).is_denial() { Error::new(text) } else { Error::temporary(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the current primary for "dead", whose replica "heir" now follows `followed`.
    fn primary_after_death(followed: Option<&str>) -> Option<String> {
        let member = |id: &str| Member { id: id.to_owned(), ..Member::default() };
        let dead = Member { has_failed: true, ..member("dead") };
        let heir = Member { primary: followed.map(str::to_owned), ..member("heir") };
        let receiver = Member { slots: vec![0], ..member("receiver") };
        let first_primaries = HashMap::from([(heir.id.clone(), dead.id.clone())]);
        let view = [dead.clone(), heir, receiver];
        find_primary(&view, &dead, &first_primaries).map(|primary| primary.id.clone())
    }

    #[test]
    fn a_dead_primary_leads_to_its_successor() {
        assert_eq!(primary_after_death(None).as_deref(), Some("heir"));
        assert_eq!(primary_after_death(Some("dead")), None);
    }

    /// Regression: a drain ends although the successor follows the receiver of its last slot.
    #[test]
    fn a_drained_successor_leads_to_the_receiver() {
        assert_eq!(primary_after_death(Some("receiver")).as_deref(), Some("receiver"));
    }
}
