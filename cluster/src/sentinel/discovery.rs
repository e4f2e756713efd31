//! Discovers other sentinels, and handles their hello messages and replies.

use std::cmp::Ordering;

use ringfort_resp::Value;

use super::action::Level;
use super::address::{Address, is_ip};
use super::election::Vote;
use super::hello::Hello;
use super::link::{Link, Request};
use super::own::{ConnectionPeer, LocalSentinel, PeerSentinel};
use super::primary::{PeerView, Primary};
use super::{Machine, act};

/// How often a primary's host name from hello messages is resolved again.
const HEARD_AGE_MS: u64 = 10_000;

impl LocalSentinel {
    /// Adds the sentinel `id` to those that this one connects to, or updates its address and
    /// reconnects.
    pub(super) fn add_peer_sentinel(&mut self, id: &str, address: Address) {
        let LocalSentinel { peer_sentinels, out, .. } = self;
        let now_ms = out.now_ms;
        let link = || Link::new(ConnectionPeer::Sentinel(id.to_owned()), now_ms);
        let peer = peer_sentinels
            .entry(id.to_owned())
            .or_insert_with(|| PeerSentinel { address: address.clone(), link: link() });
        if peer.address != address {
            peer.link.close(out);
            *peer = PeerSentinel { address, link: link() };
        }
        out.wake_at(now_ms);
    }
}

impl Machine {
    /// Handles a hello message that another sentinel published directly to this one.
    pub fn handle_hello(&mut self, now_ms: u64, message: &[u8]) {
        self.begin(now_ms);
        self.meet(message);
    }

    /// Processes another sentinel's hello message, received through a data node or directly:
    /// registers the sender, and adopts a newer epoch or primary that it announces.
    pub(super) fn meet(&mut self, message: &[u8]) {
        let Some(hello) = Hello::read(message) else { return };
        let can_be_used = |host: &str| self.own.options.resolve_hostnames || is_ip(host);
        if hello.id == self.own.id
            || !self.primaries.contains_key(&hello.primary)
            || ![&hello.host, &hello.primary_host].into_iter().all(|host| can_be_used(host))
        {
            return;
        }
        self.note_sender(&hello);
        let own = &mut self.own;
        own.look_up(&hello.primary_host, HEARD_AGE_MS);
        let primary = self.primaries.get_mut(&hello.primary).expect("checked above");
        if hello.current_epoch > own.current_epoch {
            own.current_epoch = hello.current_epoch;
            own.out.persist();
            primary.emit(own, Level::Warning, "+new-epoch", hello.current_epoch.to_string());
        }
        // A name and an IP address can be compared only after the name has been resolved. The next
        // hello will arrive soon.
        let is_known = own.names.ip(&hello.primary_host).is_some()
            && own.names.was_looked_up(&primary.current_address().host);
        if is_known {
            primary.handle_config(own, &hello);
        }
        let view = primary.peer_views.get_mut(&hello.id).expect("the sender is known");
        view.hello_ms = own.out.now_ms;
    }

    /// Registers the sender of a hello message as a sentinel that monitors the primary it names,
    /// and updates the sender's address. Forgets any other sentinel known at that address.
    fn note_sender(&mut self, hello: &Hello) {
        let own = &mut self.own;
        let address = Address::new(hello.host.as_str(), hello.port);
        let known = own.peer_sentinels.get(&hello.id);
        let has_moved = known.is_some_and(|known| !own.names.are_same(&known.address, &address));
        if !has_moved && self.primaries[&hello.primary].peer_views.contains_key(&hello.id) {
            return;
        }
        // Drop any other sentinel known at this address, because it has been replaced.
        let is_there = |(id, peer): &(&String, &PeerSentinel)| {
            **id != hello.id && own.names.are_same(&peer.address, &address)
        };
        if let Some(gone) = own.peer_sentinels.iter().find(is_there).map(|(id, _)| id.clone()) {
            self.primaries[&hello.primary].peer_event(
                own,
                Level::Notice,
                "+sentinel-invalid-addr",
                &gone,
            );
            self.primaries.values_mut().for_each(|primary| {
                primary.peer_views.remove(&gone);
            });
        }
        own.add_peer_sentinel(&hello.id, address);
        let primary = self.primaries.get_mut(&hello.primary).expect("checked by the caller");
        if has_moved {
            let more = format!(" ip {} port {} for {}", hello.host, hello.port, hello.id);
            primary.event(own, Level::Notice, "+sentinel-address-switch", &more);
        }
        if !primary.peer_views.contains_key(&hello.id) {
            primary.peer_views.insert(hello.id.clone(), PeerView::default());
            primary.peer_event(own, Level::Notice, "+sentinel", &hello.id);
            // The sender does not know this sentinel yet either.
            primary.publish_soon();
        }
        own.out.persist();
        self.drop_unused_peers();
    }

    /// Forgets other sentinels that no longer share a monitored primary with this one.
    pub(super) fn drop_unused_peers(&mut self) {
        let LocalSentinel { peer_sentinels, out, .. } = &mut self.own;
        let primaries = &self.primaries;
        peer_sentinels.retain(|id, peer| {
            let is_met = primaries.values().any(|primary| primary.peer_views.contains_key(id));
            if !is_met {
                peer.link.close(out);
            }
            is_met
        });
    }

    /// Handles the reply of the sentinel `id` to `request`: a pong, its down report and vote, or
    /// the address of its primary.
    pub(super) fn handle_peer_reply(&mut self, id: &str, request: Request, reply: &Value) {
        let now_ms = self.own.out.now_ms;
        match request {
            Request::Ping { sent_ms } => {
                if let Some(peer) = self.own.peer_sentinels.get_mut(id) {
                    peer.link.handle_pong(now_ms, sent_ms, reply);
                }
            }
            Request::IsDown { primary, number } => {
                let Some(primary) = self.primaries.get_mut(&primary) else { return };
                let Some(view) = primary.peer_views.get_mut(id) else { return };
                let [Value::Integer(is_down), leader, Value::Integer(epoch)] = reply.members()
                else {
                    return;
                };
                // Ignore the down state if the primary has been replaced since the request.
                if number == primary.process.number {
                    view.answered_ms = Some(now_ms);
                    view.says_down = *is_down == 1;
                }
                let leader = String::from_utf8_lossy(leader.bytes().unwrap_or(b"*")).into_owned();
                if leader != "*" {
                    let vote = Vote { leader, epoch: (*epoch).try_into().unwrap_or(0) };
                    if view.vote.as_ref() != Some(&vote) {
                        let text = format!("{id} voted for {} {}", vote.leader, vote.epoch);
                        self.own.out.log(Level::Notice, text);
                    }
                    view.vote = Some(vote);
                }
                act(primary, &mut self.own);
            }
            Request::WhereIs(name) => {
                let Some(primary) = self.primaries.get_mut(&name) else { return };
                if let [host, port] = reply.members()
                    && let Some(host) = host.bytes().and_then(|host| std::str::from_utf8(host).ok())
                    && let Some(port) = port.bytes().and_then(|port| std::str::from_utf8(port).ok())
                    && let Ok(port) = port.parse()
                {
                    primary.handle_primary_address_reply(&self.own, id, &Address::new(host, port));
                }
            }
            Request::Auth
            | Request::Order
            | Request::HandOver
            | Request::Release
            | Request::Info
            | Request::Publish(_) => {}
        }
    }
}

impl Primary {
    /// Compares the primary's config epoch with that in another sentinel's hello. If the hello's is
    /// higher, adopts it and switches to the primary that the hello names. If they are equal but
    /// the primaries differ, resolves that conflict.
    fn handle_config(&mut self, own: &mut LocalSentinel, hello: &Hello) {
        let to = Address::new(hello.primary_host.as_str(), hello.primary_port);
        let is_same = own.names.are_same(&to, self.current_address());
        match hello.config_epoch.cmp(&self.config_epoch) {
            Ordering::Greater if is_same => {
                self.config_epoch = hello.config_epoch;
                self.give_up_if_outdated(own);
                own.out.persist();
            }
            Ordering::Greater => {
                self.config_epoch = hello.config_epoch;
                self.peer_event(own, Level::Warning, "+config-update-from", &hello.id);
                let from = self.current_address();
                self.announce_switch(own, from, &to);
                self.run_reconfig_script(own, "observer", from, &to);
                self.switch_to(own, to);
            }
            Ordering::Equal if !is_same && self.config_epoch > 0 => self.settle(own, &to),
            Ordering::Equal => self.disputed_ms = None,
            Ordering::Less => {}
        }
    }

    /// Resolves a conflict in which two forced failovers created two primaries in the same epoch,
    /// so that neither side would ever accept the other's. `other` is the primary that another
    /// sentinel announces. The sentinels whose primary has the greater address re-announce it in a
    /// new epoch. Redis sentinels do not do this, so if the conflict persists, the other side does
    /// it instead.
    fn settle(&mut self, own: &mut LocalSentinel, other: &Address) {
        let now_ms = own.now_ms();
        let current = self.current_address();
        let is_greater = (own.names.shown(current), current.port) > (&other.host, other.port);
        let since_ms = *self.disputed_ms.get_or_insert(now_ms);
        if is_greater || now_ms > since_ms + own.periods.publish * 3 {
            self.disputed_ms = None;
            own.current_epoch += 1;
            self.config_epoch = own.current_epoch;
            own.out.persist();
            self.emit(own, Level::Warning, "+new-epoch", own.current_epoch.to_string());
            self.publish_soon();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sentinel::{Action, SentinelOptions};

    const OTHER: &str = "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb";

    /// Creates a sentinel state machine for a test, with its startup actions discarded. `lines` has
    /// one directive per line, without the leading `sentinel`.
    fn machine(lines: &str) -> Machine {
        let words = |line: &str| line.split(' ').map(Vec::from).collect();
        let lines: Vec<Vec<Vec<u8>>> = lines.lines().map(words).collect();
        let machine = Machine::new(&lines, SentinelOptions::default(), 1, 0, &|_| true);
        let mut machine = machine.map_err(|bad| bad.reason).unwrap();
        machine.saved(0);
        machine.own.out.actions.clear();
        machine
    }

    /// Drains the sentinel state machine's actions, and returns the host names that it asks to
    /// resolve.
    fn look_ups(machine: &mut Machine) -> Vec<String> {
        let actions = std::iter::from_fn(|| machine.poll_action());
        let names = actions.filter_map(|action| match action {
            Action::LookUp { host } => Some(host),
            _ => None,
        });
        names.collect()
    }

    /// Delivers a hello from another sentinel that announces the host `primary` as the primary,
    /// with config epoch `epoch`.
    fn hear(machine: &mut Machine, now_ms: u64, primary: &str, epoch: u64) {
        let hello = format!("10.0.0.9,26379,{OTHER},{epoch},m,{primary},1,{epoch}");
        machine.handle_hello(now_ms, hello.as_bytes());
    }

    fn primary(machine: &Machine) -> &Address {
        &machine.primaries[&b"m"[..]].process.address
    }

    #[test]
    fn host_name_is_resolved_again_after_a_disconnect() {
        let mut machine = machine("resolve-hostnames yes\nmonitor m db 1 1");
        machine.tick(100);
        assert_eq!(look_ups(&mut machine), ["db"]);
        machine.looked_up(100, "db", &["10.0.0.1".parse().unwrap()]);
        machine.tick(200);
        let opened = |action| match action {
            Action::Connect { connection, .. } => Some(connection),
            _ => None,
        };
        let actions = std::iter::from_fn(|| machine.poll_action());
        let connections: Vec<_> = actions.filter_map(opened).collect();
        for connection in &connections {
            machine.connected(200, *connection, "10.0.0.9".parse().unwrap());
        }
        (1..20).for_each(|round| machine.tick(200 + 100 * round));
        assert_eq!(look_ups(&mut machine), [""; 0]);
        connections.into_iter().for_each(|connection| machine.disconnected(2200, connection));
        machine.tick(2300);
        assert_eq!(look_ups(&mut machine), ["db"]);
    }

    /// Regression: once a name has gone and another has its address, the sentinel does not mistake
    /// that process for the first. It would promote it under a name that nobody can resolve.
    #[test]
    fn a_reassigned_address_is_not_used_for_its_former_name() {
        let mut machine =
            machine("resolve-hostnames yes\nmonitor m old 1 1\nknown-replica m new 1");
        let ips = ["10.0.0.1", "10.0.0.2"].map(|ip| ip.parse().unwrap());
        let mut now_ms = 0;
        // Returns how many connections are opened and closed after the lookups.
        let mut resolve = |names: &[(&str, &[std::net::IpAddr])]| {
            now_ms += 100;
            names.iter().for_each(|(name, ips)| machine.looked_up(now_ms, name, ips));
            machine.tick(now_ms);
            let actions: Vec<Action> = std::iter::from_fn(|| machine.poll_action()).collect();
            let opened =
                actions.iter().filter(|action| matches!(action, Action::Connect { .. })).count();
            (
                opened,
                actions.iter().filter(|action| matches!(action, Action::Disconnect(_))).count(),
            )
        };
        assert_eq!(resolve(&[("old", &ips[..1]), ("new", &ips[1..])]), (4, 0));
        assert_eq!(resolve(&[("old", &[]), ("new", &[])]), (0, 0), "a DNS outage changes nothing");
        assert_eq!(resolve(&[("new", &ips[1..])]), (0, 0));
        assert_eq!(resolve(&[("new", &ips[..1])]), (2, 4));
        assert_eq!(resolve(&[("new", &[ips[1], ips[0]])]), (0, 0), "rotation changes nothing");
    }

    #[test]
    fn the_names_of_other_sentinels_are_looked_up() {
        let lines = format!(
            "resolve-hostnames yes\nmonitor m 10.0.0.1 1 1\nknown-sentinel m watcher 26379 {OTHER}"
        );
        let mut machine = machine(&lines);
        machine.tick(100);
        assert_eq!(look_ups(&mut machine), ["watcher"]);
    }

    /// Regression: a hello that names a known replica as the new primary by host name does not
    /// create a duplicate of it, which would be made a replica of itself.
    #[test]
    fn host_name_of_a_known_process_creates_no_duplicate() {
        let lines = "resolve-hostnames yes\nmonitor m 10.0.0.2 1 1\nknown-replica m 10.0.0.1 1";
        let mut machine = machine(lines);
        hear(&mut machine, 100, "db", 1);
        assert_eq!(look_ups(&mut machine), ["db"]);
        assert_eq!(primary(&machine).host, "10.0.0.2");
        machine.looked_up(200, "db", &["10.0.0.1".parse().unwrap()]);
        hear(&mut machine, 300, "db", 1);
        assert_eq!(primary(&machine).host, "10.0.0.1");
        assert_eq!(machine.primaries[&b"m"[..]].replicas.len(), 1);
    }

    #[test]
    fn ip_addresses_are_normalized() {
        let mut machine = machine("monitor m 2001:0db8::1 1 1");
        hear(&mut machine, 100, "2001:db8::1", 1);
        assert!(machine.primaries[&b"m"[..]].replicas.is_empty());
    }

    /// A sentinel resolves a lasting conflict between two primaries with the same config epoch by
    /// itself, because Redis sentinels never do.
    #[test]
    fn persistent_epoch_conflict_is_resolved_locally() {
        let mut machine = machine("monitor m 10.0.0.1 1 1\nconfig-epoch m 3");
        for round in 0..10 {
            hear(&mut machine, 1000 + 1000 * round, "10.0.0.2", 3);
        }
        let primary = &machine.primaries[&b"m"[..]];
        assert_eq!((primary.process.address.host.as_str(), primary.config_epoch), ("10.0.0.1", 4));
    }
}
