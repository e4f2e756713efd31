//! Handles a data node's INFO: new replicas, role changes, failover progress, and nodes that follow
//! the wrong primary.

use std::collections::BTreeSet;

use super::action::Level;
use super::address::Address;
use super::failover::FailoverStep;
use super::info::{Info, Role};
use super::lineage::Standing;
use super::link::{Renames, Request};
use super::own::{LocalSentinel, PeerSentinel};
use super::primary::{Primary, ReconfProgress};

impl Primary {
    /// Applies an INFO reply from the replica at index `replica`, or from the primary if that is
    /// `None`: notes restarts and role changes, discovers replicas, advances a failover, and
    /// corrects misconfigured replicas.
    pub fn handle_info(&mut self, own: &mut LocalSentinel, replica: Option<usize>, text: &str) {
        let info = Info::read(text);
        let now_ms = own.now_ms();
        let process = match replica {
            None => &mut self.process,
            Some(at) => &mut self.replicas[at].process,
        };
        let is_first = process.informed_ms.is_none();
        process.informed_ms = Some(now_ms);
        process.info_text = Some(text.to_owned());
        if is_first || info.primary != process.info.primary {
            process.follows_ms = now_ms;
        }
        if info.fails_over != process.info.fails_over {
            process.fails_over_ms = now_ms;
        }
        let role = info.role.unwrap_or(process.role);
        let has_changed = role != process.role;
        let is_promoted_again = info.has_been_promoted_since(&process.info);
        if has_changed || is_promoted_again {
            process.role = role;
            process.role_ms = now_ms;
            process.follows_ms = now_ms;
        }
        let reboots =
            info.run_id.is_some() && process.run_id.is_some() && info.run_id != process.run_id;
        process.run_id = info.run_id.clone().or(process.run_id.take());
        let before = std::mem::replace(&mut process.info, info);
        let is_newly_outranked = process.info.is_outranked && !before.is_outranked;
        // A sentinel that has restarted itself knows no earlier run ID.
        let has_returned_as_primary =
            role == Role::Primary && (reboots || process.info.has_started_as_primary);
        if reboots {
            self.event_of(own, replica, Level::Notice, "+reboot", "");
            if replica.is_none() && self.settings.reboot_down_after_ms > 0 {
                self.rebooted_ms = Some(now_ms);
            }
        }
        match replica {
            None if reboots => self.note_restart(own, before.replid),
            // No sentinel has promoted it: its configuration file still has its former role.
            Some(at) if has_returned_as_primary => {
                self.replicas[at].succeeded.get_or_insert_with(BTreeSet::new);
            }
            Some(at) if is_promoted_again => self.replicas[at].succeeded = None,
            _ => {}
        }
        self.judge(own, replica);
        if replica.is_none()
            && self.restart.is_none()
            && (is_newly_outranked || is_first && self.has_restarted_unseen())
        {
            self.note_restart(own, None);
        }
        if has_changed {
            let word = if role == Role::Primary { "master" } else { "slave" };
            let is_right = (role == Role::Primary) == replica.is_none();
            let kind = if is_right { "+role-change" } else { "-role-change" };
            let more = format!(" new reported role is {word}");
            self.event_of(own, replica, Level::Verbose, kind, &more);
        }
        match replica {
            None => {
                if self.process.standing.is_trusted() {
                    self.find_replicas(own);
                }
                self.check_hand_over(own);
            }
            Some(at) if own.tilt.since_ms.is_none() => self.handle_replica(own, at),
            Some(_) => {}
        }
    }

    /// Emits an event about the replica at index `replica`, or about the primary.
    pub fn event_of(
        &self,
        own: &mut LocalSentinel,
        replica: Option<usize>,
        level: Level,
        kind: &'static str,
        more: &str,
    ) {
        let label = match replica {
            None => self.label(&own.names),
            Some(at) => self.label_of_replica(&own.names, &self.replicas[at].process.address),
        };
        self.emit(own, level, kind, [label.as_slice(), more.as_bytes()].concat());
    }

    fn find_replicas(&mut self, own: &mut LocalSentinel) {
        let mut has_new = false;
        for (host, port) in self.process.info.replicas.clone() {
            // Host names are usable only with `resolve-hostnames`.
            if own.options.resolve_hostnames || super::address::is_ip(&host) {
                has_new |= self.find_replica(own, Address::new(host, port));
            }
        }
        if has_new {
            own.out.persist();
        }
    }

    fn handle_replica(&mut self, own: &mut LocalSentinel, at: usize) {
        let process = &self.replicas[at].process;
        match process.role {
            _ if !process.standing.is_trusted() => {}
            Role::Primary if self.failover.is_promoted(process.number) => {
                if self.failover.step == FailoverStep::Promotion {
                    self.promoted(own, at);
                }
            }
            Role::Primary => self.handle_unexpected_primary(own, at),
            Role::Replica => {
                let is_settled = own.now_ms() > process.role_ms + own.periods.info;
                self.replicas[at].was_primary &= !is_settled;
                self.replicas[at].succeeded = None;
                self.follow_progress(own, at);
                self.fix_replica(own, at);
            }
        }
    }

    /// Handles the replica at index `at` reporting that it is a primary. Another sentinel may have
    /// promoted it without our having heard yet, so it is converted back only after a delay. But a
    /// primary that we saw replaced is converted as soon as a majority of sentinels confirms its
    /// successor, because writes to it are lost. That excludes a node that has been promoted again.
    fn handle_unexpected_primary(&mut self, own: &mut LocalSentinel, at: usize) {
        let wait_ms = own.periods.publish * 4;
        let now_ms = own.now_ms();
        let replica = &self.replicas[at];
        // A primary that has just died may return without the data that this node has.
        if !self.looks_sane(own) || !self.process.link.is_connected() {
            return;
        }
        let was_down = replica.process.down_ms.is_some();
        let has_waited = !was_down && now_ms > replica.process.role_ms + wait_ms;
        // A node can rejoin and be promoted between two INFOs, while the majority is still unaware.
        let is_promoted = replica.process.info.has_been_promoted_from(&self.process.info);
        let succeeded = replica.succeeded.as_ref().filter(|_| !is_promoted);
        let agree = succeeded.map(|agree| agree.len() + 1);
        let is_confirmed = agree.is_some_and(|agree| agree >= self.majority());
        // A stranger that has just started shows its own replicas only once they have reconnected.
        let may_be_stranger = replica.process.standing == Standing::Unproven
            && replica.process.info.keys > 0
            && now_ms < replica.process.role_ms + own.periods.publish;
        if has_waited || is_confirmed && !may_be_stranger {
            if self.follow_primary(own, at) {
                self.event_of_replica(own, Level::Notice, "+convert-to-slave", at);
            }
        } else if agree.is_some() {
            self.ask_where_primary_is(own);
        }
    }

    fn ask_where_primary_is(&self, own: &mut LocalSentinel) {
        let command: [&[u8]; 3] = [b"SENTINEL", b"get-master-addr-by-name", &self.name];
        let LocalSentinel { peer_sentinels, out, .. } = own;
        for id in self.peer_views.keys() {
            if let Some(PeerSentinel { link, .. }) = peer_sentinels.get_mut(id) {
                link.ask(out, &Renames::new(), &command, Request::WhereIs(self.name.clone()));
            }
        }
    }

    /// Records whether the sentinel `id`, which reported `address` as the primary, agrees with this
    /// one. These confirmations allow a replaced primary to be made a replica without delay.
    pub fn handle_primary_address_reply(
        &mut self,
        own: &LocalSentinel,
        id: &str,
        address: &Address,
    ) {
        let agrees = own.names.are_same(address, &self.process.address);
        let succeeded = self.replicas.iter_mut().filter_map(|replica| replica.succeeded.as_mut());
        for agree in succeeded {
            match agrees {
                true => agree.insert(id.to_owned()),
                false => agree.remove(id),
            };
        }
    }

    fn follow_primary(&mut self, own: &mut LocalSentinel, at: usize) -> bool {
        /// An INFO follows each order, so a refused one would be repeated without a pause.
        const REPEAT_MS: u64 = 200;
        let replica = &mut self.replicas[at];
        let is_recent = replica.corrected_ms.is_some_and(|ms| own.now_ms() < ms + REPEAT_MS);
        let refuses = replica.process.role == Role::Primary && replica.process.info.is_loading;
        if is_recent || refuses {
            return false;
        }
        replica.corrected_ms = Some(own.now_ms());
        let address = self.process.address.clone();
        self.order_to_follow(own, at, &address)
    }

    /// Tells the replica at index `at` to replicate from `to`. Returns `false` if it is not
    /// connected or would follow itself.
    pub fn order_to_follow(&mut self, own: &mut LocalSentinel, at: usize, to: &Address) -> bool {
        let host = own.names.shown(to).to_owned();
        let process = &mut self.replicas[at].process;
        !own.names.are_same(&process.address, to)
            && process.replicate(&mut own.out, &self.settings.renames, Some((&host, to.port)))
    }

    /// Updates the reconfiguration progress of the replica at index `at` from its latest INFO.
    fn follow_progress(&mut self, own: &mut LocalSentinel, at: usize) {
        let Some(promoted) = self.promoted_replica() else { return };
        let replica = &self.replicas[at];
        let to = &self.replicas[promoted].process.address;
        if let ReconfProgress::Told(_) = replica.progress
            && follows(own, &replica.process.info, to)
        {
            self.replicas[at].progress = ReconfProgress::Syncing;
            self.event_of_replica(own, Level::Notice, "+slave-reconf-inprog", at);
        }
        let replica = &self.replicas[at];
        if replica.progress == ReconfProgress::Syncing && replica.process.info.is_linked {
            self.replicas[at].progress = ReconfProgress::Done;
            self.event_of_replica(own, Level::Notice, "+slave-reconf-done", at);
        }
    }

    /// Points the replica at index `at` back at the primary, if it has followed the wrong node, or
    /// been stuck in FAILOVER, for longer than the failover timeout.
    fn fix_replica(&mut self, own: &mut LocalSentinel, at: usize) {
        if self.failover.is_under_way() || !self.looks_sane(own) {
            return;
        }
        let process = &self.replicas[at].process;
        let wait_ms = self.settings.failover_timeout_ms;
        let is_old = |ms: u64| own.now_ms() > ms + wait_ms;
        let hangs = process.info.fails_over == Some(true) && is_old(process.fails_over_ms);
        let strays =
            !follows(own, &process.info, &self.process.address) && is_old(process.follows_ms);
        if process.down_ms.is_none() && (hangs || strays) && self.follow_primary(own, at) {
            self.event_of_replica(own, Level::Notice, "+fix-slave-config", at);
        }
    }
}

fn follows(own: &LocalSentinel, info: &Info, address: &Address) -> bool {
    let primary = info.primary.as_ref();
    primary.is_some_and(|(host, port)| {
        own.names.are_same(&Address::new(host.as_str(), *port), address)
    })
}
