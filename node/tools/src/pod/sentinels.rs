//! Asks the sentinels for the primary.

use std::net::ToSocketAddrs;

use ringfort_client::{Address, field, text};

use super::{Pod, guess};
use crate::error::{Error, Result};
use crate::server::Server;

pub const PRIMARY_NAME: &str = "main";

/// The primary as one sentinel knows it.
#[derive(Clone, Debug, PartialEq)]
pub struct Primary {
    pub address: Address,
    pub epoch: u64,
    is_failing_over: bool,
}

/// Returns the primary of the latest epoch, if a majority of the sentinels names it.
pub fn agreed_primary(pod: &Pod) -> Result<Primary> {
    let agreed = agreement(&views(pod), pod.arguments.sentinels.len());
    agreed.ok_or(Error::temporary("the sentinels have not agreed on a primary"))
}

/// Finds the primary for a sentinel that has no state of its own, and whether that is a [`guess`].
pub fn discover_primary(pod: &Pod) -> Result<(Primary, bool)> {
    let views = views(pod);
    if views.iter().any(|it| it.is_failing_over) {
        return Err(Error::temporary("the primary is unknown, and a failover is running"));
    }
    if let Some(latest) = views.into_iter().max_by_key(|it| it.epoch) {
        let is_confirmed = guess::Marks::count(pod).is_primary_known()
            || ask_nodes(pod)
                .is_some_and(|(address, is_guess)| address == latest.address && !is_guess);
        return Ok((latest, !is_confirmed));
    }
    let first = |address| Primary { address, epoch: 0, is_failing_over: false };
    if let Some((address, is_guess)) = ask_nodes(pod) {
        return Ok((first(address), is_guess));
    }
    let members = &pod.arguments.members;
    // No node starts before the sentinels, so none is running if all have an address.
    let resolves = |it: &Address| (it.host.as_str(), it.port).to_socket_addrs().is_ok();
    let initial = if members.iter().all(resolves) { members.first().cloned() } else { None };
    let primary = initial.map(|address| (first(address), true));
    primary.ok_or(Error::temporary("the primary is unknown, and a data pod has no address"))
}

/// Returns the primary according to the running nodes, and whether that is a [`guess`].
fn ask_nodes(pod: &Pod) -> Option<(Address, bool)> {
    let mut followed = None;
    for member in &pod.arguments.members {
        let Ok(info) = pod.server(member).info("replication") else { continue };
        let Some(host) = info.field("master_host") else { return Some((member.clone(), false)) };
        let address = Address { host: host.to_owned(), port: info.number("master_port") as u16 };
        // A replica that has not synced since its start may only be following another guess.
        let is_guess = info.field("slave_priority") == Some("0");
        if followed.is_none() || !is_guess {
            followed = Some((address, is_guess));
        }
    }
    followed
}

/// Whether this pod's sentinel is running a failover.
pub fn is_failing_over(pod: &Pod) -> bool {
    view_of(&mut pod.own_server()).is_some_and(|it| it.is_failing_over)
}

fn agreement(views: &[Primary], sentinels: usize) -> Option<Primary> {
    let latest = views.iter().max_by_key(|it| it.epoch)?;
    let has_majority = 2 * views.iter().filter(|it| *it == latest).count() > sentinels;
    let is_settled = views.iter().all(|it| !it.is_failing_over);
    (has_majority && is_settled).then(|| latest.clone())
}

fn views(pod: &Pod) -> Vec<Primary> {
    pod.arguments.sentinels.iter().filter_map(|it| view_of(&mut pod.server(it))).collect()
}

fn view_of(sentinel: &mut Server) -> Option<Primary> {
    let reply = sentinel.call(&["SENTINEL", "MASTER", PRIMARY_NAME]).ok()?;
    let value = |name| field(&reply, name).map(text);
    Some(Primary {
        address: Address { host: value("ip")?.into_owned(), port: value("port")?.parse().ok()? },
        epoch: value("config-epoch")?.parse().ok()?,
        is_failing_over: value("flags")?.contains("failover_in_progress"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(host: &str, epoch: u64) -> Primary {
        Primary {
            address: Address { host: host.to_owned(), port: 1 },
            epoch,
            is_failing_over: false,
        }
    }

    #[test]
    fn only_a_majority_in_the_latest_epoch_is_an_agreement() {
        let [old, new] = [view("old", 1), view("new", 2)];
        assert_eq!(agreement(&[new.clone(), old.clone(), new.clone()], 3), Some(new.clone()));
        assert_eq!(agreement(&[old.clone(), old.clone(), new.clone()], 3), None);
        assert_eq!(agreement(&[new], 3), None);
        let failing_over = Primary { is_failing_over: true, ..old.clone() };
        assert_eq!(agreement(&[old.clone(), old, failing_over], 3), None);
    }
}
