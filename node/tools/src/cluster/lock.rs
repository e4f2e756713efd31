//! Keeps two runs of `ringfort cluster` from changing one cluster at once.
//!
//! Each would act on a plan that the other makes false. One could reset a node while the other moves
//! keys to it. So a run keeps a named connection to every node, and starts only if no node has
//! another's. That works with Redis too, stores nothing, and ends with the process.
//!
//! A run names its connection before it lists the others, so at least one of two runs sees the other.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use ringfort_client::{Access, text};
use ringfort_process::random;

use crate::error::{Error, Result};
use crate::members::Member;
use crate::progress::note;
use crate::server::Server;

const NAME_PREFIX: &str = "ringfort-cluster:";

/// A node that takes longer to answer is left out. Two runs still meet on the others.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Renewing the name restores it after a node's restart, and keeps `timeout` from closing the
/// connection.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// A run whose connection is idle for longer has been suspended, or has lost its host.
const IDLE_SECONDS_MAX: u64 = 60;

/// The longest pause after a conflict. It is random, so that two runs do not keep seeing each other.
const BACKOFF_MS_MAX: u64 = 2000;

/// Dropping it closes the connections.
pub struct ClusterLock {
    _renewal: Sender<()>,
}

impl ClusterLock {
    /// Fails temporarily while another run has the lock. If the user may not name or list
    /// connections, it only warns.
    pub fn acquire(members: &[Member], access: &Access) -> Result<ClusterLock> {
        let name = format!("{NAME_PREFIX}{:016x}", random::seeds()[0]);
        let access = access.with_timeout(TIMEOUT);
        let mut servers = Vec::new();
        let mut failure = None;
        for member in members.iter().filter(|member| !member.has_failed && !member.is_replaced) {
            match register(member, &access, &name) {
                Ok((server, clients)) => {
                    if let Some(conflict) = find_other_run(member, &clients, &name) {
                        drop(server);
                        drop(servers);
                        let pause_ms = random::seeds()[0] % BACKOFF_MS_MAX;
                        std::thread::sleep(Duration::from_millis(pause_ms));
                        return Err(conflict);
                    }
                    servers.push(server);
                }
                Err(error) => failure = Some(error),
            }
        }
        match failure {
            Some(error) if servers.is_empty() && error.is_temporary() => return Err(error),
            Some(error) if servers.is_empty() => {
                note(format!("Warning: another 'ringfort cluster' would not be noticed: {error}"));
            }
            _ => {}
        }
        let (renewal, released) = mpsc::channel();
        std::thread::spawn(move || {
            while released.recv_timeout(RENEWAL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                for server in &mut servers {
                    // The node may be restarting, or may have been removed.
                    let _ = server.call(&["CLIENT", "SETNAME", &name]);
                }
            }
        });
        Ok(ClusterLock { _renewal: renewal })
    }
}

/// Returns a connection to `member` with this `name`, and the node's reply to CLIENT LIST.
fn register(member: &Member, access: &Access, name: &str) -> Result<(Server, String)> {
    let mut server = Server::of_member(member, access)?;
    server.call(&["CLIENT", "SETNAME", name])?;
    let clients = server.call(&["CLIENT", "LIST", "TYPE", "normal"])?;
    Ok((server, text(&clients).into_owned()))
}

/// Returns the reason to wait, if one of the `clients` of `member` belongs to another run.
fn find_other_run(member: &Member, clients: &str, own_name: &str) -> Option<Error> {
    let is_other = |name: &str| name.starts_with(NAME_PREFIX) && name != own_name;
    let client = clients.lines().find(|client| is_other(property(client, "name")))?;
    let reason = format!(
        "another 'ringfort cluster' is changing the cluster, from {}",
        property(client, "addr")
    );
    if property(client, "idle").parse().is_ok_and(|idle: u64| idle <= IDLE_SECONDS_MAX) {
        return Some(Error::in_progress(reason));
    }
    Some(Error::temporary(reason).and(&format!(
        "It does not respond. End its process; if its host is gone, run CLIENT KILL ID {} on {member}",
        property(client, "id")
    )))
}

/// Returns a value from a line of CLIENT LIST, or an empty text.
fn property<'a>(client: &'a str, name: &str) -> &'a str {
    let value = client.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
    value.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_run_that_does_not_respond_is_to_be_ended() {
        let conflict = |name: &str, idle: u64| {
            let clients = format!("id=1 name= idle=0\nid=7 addr=a:1 name={name} idle={idle}\n");
            let error = find_other_run(&Member::default(), &clients, "ringfort-cluster:own");
            error.map(|error| error.to_string().contains("CLIENT KILL ID 7"))
        };
        assert_eq!(conflict("ringfort-cluster:own", 0), None);
        assert_eq!(conflict("ringfort-cluster:other", 1), Some(false));
        assert_eq!(conflict("ringfort-cluster:other", 100), Some(true));
    }
}
