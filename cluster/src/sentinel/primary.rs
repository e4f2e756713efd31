//! A monitored primary: its settings, its replicas, and the other sentinels that monitor it.

use std::collections::{BTreeMap, BTreeSet};

use super::action::Level;
use super::address::{Address, NameCache, is_ip};
use super::election::Vote;
use super::failover::Failover;
use super::info::Role;
use super::lineage::Lineage;
use super::link::Renames;
use super::own::{LocalSentinel, Periods};
use super::process::Process;
use super::restart::Restart;

/// The settings of one monitored primary, named after their `sentinel …` directives.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrimarySettings {
    /// The number of sentinels that must see the primary as down before a failover may start.
    pub quorum: u32,
    pub down_after_ms: u64,
    pub failover_timeout_ms: u64,
    pub parallel_syncs: u32,
    /// The path of the notification script, or empty if there is none.
    pub notification_script: Vec<u8>,
    pub client_reconfig_script: Vec<u8>,
    pub auth_user: Vec<u8>,
    pub auth_pass: Vec<u8>,
    /// How long a restarted primary may take to load its data before it counts as down. 0 means no
    /// limit.
    pub reboot_down_after_ms: u64,
    pub renames: Renames,
}

impl PrimarySettings {
    pub(super) fn new(quorum: u32, periods: &Periods) -> PrimarySettings {
        PrimarySettings {
            quorum,
            down_after_ms: periods.default_down_after,
            failover_timeout_ms: periods.default_failover_timeout,
            parallel_syncs: 1,
            ..PrimarySettings::default()
        }
    }
}

/// A replica's progress in switching to the new primary during a failover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ReconfProgress {
    #[default]
    None,
    /// The sentinel sent the replica SLAVEOF at this time, to point it at the new primary.
    Told(u64),
    Syncing,
    Done,
}

#[derive(Debug)]
pub(super) struct Replica {
    pub process: Process,
    pub progress: ReconfProgress,
    /// Set if this node is a replaced primary that may not know it yet. Holds the IDs of the other
    /// sentinels that confirm the current primary. With a majority, the node is made a replica
    /// without delay.
    pub succeeded: Option<BTreeSet<String>>,
    /// Whether this node was the primary, and has not been a replica for long since.
    pub was_primary: bool,
    /// When this sentinel last told the node to follow the primary, outside a failover.
    pub corrected_ms: Option<u64>,
}

impl Replica {
    pub fn new(process: Process) -> Replica {
        Replica {
            process,
            progress: ReconfProgress::None,
            succeeded: None,
            was_primary: false,
            corrected_ms: None,
        }
    }

    pub fn is_announced(&self) -> bool {
        self.process.info.is_announced.unwrap_or(true)
    }
}

/// Another sentinel's view of one primary. The link to that sentinel is in [`LocalSentinel`].
#[derive(Debug, Default)]
pub(super) struct PeerView {
    /// Since when this sentinel has seen another sentinel as down, or `None` if it is up.
    pub down_ms: Option<u64>,
    pub says_down: bool,
    pub asked_ms: Option<u64>,
    pub answered_ms: Option<u64>,
    /// The other sentinel's latest vote, with its epoch.
    pub vote: Option<Vote>,
    pub hello_ms: u64,
    pub published_ms: Option<u64>,
}

/// A monitored primary. It keeps its name across failovers, while `process` changes.
#[derive(Debug)]
pub(super) struct Primary {
    pub name: Vec<u8>,
    pub settings: PrimarySettings,
    pub process: Process,
    pub replicas: Vec<Replica>,
    /// What each other sentinel that monitors this primary has reported about it, such as its down
    /// state and vote, by sentinel ID.
    pub peer_views: BTreeMap<String, PeerView>,
    pub config_epoch: u64,
    /// The epoch in which this sentinel last voted for a failover leader for this primary. Unlike
    /// the candidate (`voted_for`), it survives a restart.
    pub voted_epoch: u64,
    pub voted_for: Option<String>,
    /// Since when the primary has been objectively down (ODOWN).
    pub agreed_down_ms: Option<u64>,
    /// When the primary was seen to have restarted, until it has loaded its data. Set only with
    /// `master-reboot-down-after-period`.
    pub rebooted_ms: Option<u64>,
    /// Since when another sentinel has announced a different primary for the same config epoch.
    pub disputed_ms: Option<u64>,
    pub failover: Failover,
    pub lineage: Lineage,
    pub restart: Option<Restart>,
}

impl Primary {
    pub fn new(own: &mut LocalSentinel, name: &[u8], address: Address, quorum: u32) -> Primary {
        let process = Process::new(&mut own.out, name, address, Role::Primary);
        Primary {
            name: name.to_owned(),
            settings: PrimarySettings::new(quorum, &own.periods),
            process,
            replicas: Vec::new(),
            peer_views: BTreeMap::new(),
            config_epoch: 0,
            voted_epoch: 0,
            voted_for: None,
            agreed_down_ms: None,
            rebooted_ms: None,
            disputed_ms: None,
            failover: Failover::default(),
            lineage: Lineage::default(),
            restart: None,
        }
    }

    /// Formats the primary for events: `master mymaster 127.0.0.1 6379`.
    pub fn label(&self, names: &NameCache) -> Vec<u8> {
        self.label_after(names, "master")
    }

    /// Formats a replica or sentinel of this primary for events. `kind` and `name` are the first
    /// two words: `slave 127.0.0.1:6380 127.0.0.1 6380 @ mymaster 127.0.0.1 6379`.
    pub fn label_of(
        &self,
        names: &NameCache,
        kind: &str,
        name: &str,
        address: &Address,
    ) -> Vec<u8> {
        self.label_after(
            names,
            &format!("{kind} {name} {} {} @", names.shown(address), address.port),
        )
    }

    /// Returns `start`, followed by the primary's name, host and port.
    fn label_after(&self, names: &NameCache, start: &str) -> Vec<u8> {
        let address = &self.process.address;
        let end = format!("{} {}", names.shown(address), address.port);
        [start.as_bytes(), &self.name, end.as_bytes()].join(&b' ')
    }

    pub fn label_of_replica(&self, names: &NameCache, address: &Address) -> Vec<u8> {
        self.label_of(names, "slave", &names.shown_with_port(address), address)
    }

    /// Emits the sentinel event `kind` about this primary. Its text is `master <name> <ip> <port>`
    /// followed by `more`.
    pub fn event(
        &self,
        own: &mut LocalSentinel,
        level: Level,
        kind: &'static str,
        more: &(impl AsRef<[u8]> + ?Sized),
    ) {
        let mut text = self.label(&own.names);
        text.extend_from_slice(more.as_ref());
        self.emit(own, level, kind, text);
    }

    pub fn event_of_replica(
        &self,
        own: &mut LocalSentinel,
        level: Level,
        kind: &'static str,
        at: usize,
    ) {
        let text = self.label_of_replica(&own.names, &self.replicas[at].process.address);
        self.emit(own, level, kind, text);
    }

    pub fn peer_event(&self, own: &mut LocalSentinel, level: Level, kind: &'static str, id: &str) {
        let Some(peer) = own.peer_sentinels.get(id) else { return };
        let text = self.label_of(&own.names, "sentinel", id, &peer.address);
        self.emit(own, level, kind, text);
    }

    /// Emits the sentinel event `kind`. For a warning, also queues the notification script, if any.
    pub fn emit(
        &self,
        own: &mut LocalSentinel,
        level: Level,
        kind: &'static str,
        text: impl Into<Vec<u8>>,
    ) {
        let script = &self.settings.notification_script;
        let text = text.into();
        if level == Level::Warning && !script.is_empty() {
            own.scripts.add(vec![script.clone(), kind.into(), text.clone()], &mut own.out);
        }
        own.out.event(level, kind, text);
    }

    /// Queues the `client-reconfig-script`, if any, to announce that the primary has moved from
    /// `from` to `to`. `role` is this sentinel's role in the failover: leader or observer.
    pub fn run_reconfig_script(
        &self,
        own: &mut LocalSentinel,
        role: &str,
        from: &Address,
        to: &Address,
    ) {
        let script = &self.settings.client_reconfig_script;
        if script.is_empty() {
            return;
        }
        let names = &own.names;
        let details = [
            role,
            "start",
            names.shown(from),
            &from.port.to_string(),
            names.shown(to),
            &to.port.to_string(),
        ];
        let mut command = vec![script.clone(), self.name.clone()];
        command.extend(details.map(|word| word.as_bytes().to_vec()));
        own.scripts.add(command, &mut own.out);
    }

    /// Returns the index of the replica with this internal ID.
    pub fn replica(&self, number: u64) -> Option<usize> {
        self.replicas.iter().position(|replica| replica.process.number == number)
    }

    pub fn replica_at(&self, names: &NameCache, address: &Address) -> Option<usize> {
        let is_there = |replica: &Replica| names.are_same(&replica.process.address, address);
        self.replicas.iter().position(is_there)
    }

    /// Returns the index of the promoted replica, once it has become a primary.
    pub fn promoted_replica(&self) -> Option<usize> {
        self.replica(self.failover.promoted_in_force()?)
    }

    /// Returns the node that clients are directed to: the primary, or the promoted replica once it
    /// has become one.
    pub fn current(&self) -> &Process {
        self.promoted_replica().map_or(&self.process, |at| &self.replicas[at].process)
    }

    /// Returns since when the node that clients are directed to has been objectively down, if it
    /// is.
    pub fn current_agreed_down_ms(&self) -> Option<u64> {
        if self.failover.promoted_in_force().is_some() { None } else { self.agreed_down_ms }
    }

    pub fn current_address(&self) -> &Address {
        &self.current().address
    }

    /// Whether the primary is not down and has recently reported in INFO that it is a primary.
    pub fn looks_sane(&self, own: &LocalSentinel) -> bool {
        self.process.role == Role::Primary
            && self.process.down_ms.is_none()
            && self.agreed_down_ms.is_none()
            && self.process.standing.is_trusted()
            && !self.has_successor()
            && self.process.informed_ms.is_some_and(|ms| own.now_ms() < ms + own.periods.info * 2)
    }

    /// Starts monitoring the node at `address` as a replica of this primary, without emitting an
    /// event. Returns `false` if it is already known.
    pub fn add_replica(&mut self, own: &mut LocalSentinel, address: Address) -> bool {
        if self.replica_at(&own.names, &address).is_some() {
            return false;
        }
        let process = Process::new(&mut own.out, &self.name, address, Role::Replica);
        self.replicas.push(Replica::new(process));
        true
    }

    /// Starts monitoring the node at `address` as a replica of this primary, and emits the `+slave`
    /// event. Returns `false` if it is already known.
    pub fn find_replica(&mut self, own: &mut LocalSentinel, address: Address) -> bool {
        let is_new = self.add_replica(own, address);
        if is_new {
            self.event_of_replica(own, Level::Notice, "+slave", self.replicas.len() - 1);
        }
        is_new
    }

    /// Updates the sentinel's own records so that the node at `address` is the monitored primary
    /// and the old primary a replica, and resets the failover state. The known replicas are kept.
    pub fn switch_to(&mut self, own: &mut LocalSentinel, address: Address) {
        let is_same = own.names.are_same(&self.process.address, &address);
        let old = self.process.address.clone();
        let member_run_id = self.process.member_run_id.take();
        // This sentinel promoted that replica, but the others have since agreed on a different
        // primary. Writes to it would be lost, so treat it as a replaced primary.
        if let Some(at) = self.promoted_replica() {
            self.replicas[at].succeeded = Some(BTreeSet::new());
        }
        self.process.link.close(&mut own.out);
        let successor = self.replica_at(&own.names, &address).map(|at| self.replicas.remove(at));
        self.process = match successor {
            Some(successor) => successor.process,
            None => Process::new(&mut own.out, &self.name, address, Role::Primary),
        };
        self.reset_failover(own);
        for replica in &mut self.replicas {
            replica.progress = ReconfProgress::None;
            // The leader of the failover will point this replica at the new primary.
            replica.process.follows_ms = own.now_ms();
        }
        for at in 0..self.replicas.len() {
            self.event_of_replica(own, Level::Notice, "+slave", at);
        }
        if !is_same && self.find_replica(own, old) {
            let old = self.replicas.last_mut().expect("just added");
            old.succeeded = Some(BTreeSet::new());
            old.was_primary = true;
            old.process.member_run_id = member_run_id;
        }
        self.drop_duplicate_replicas(own);
        own.out.persist();
    }

    /// Drops replicas that turn out to duplicate the primary or another replica once a host name is
    /// resolved. Two names are never merged, because they may share an address for a while when
    /// processes move.
    pub fn drop_duplicate_replicas(&mut self, own: &mut LocalSentinel) {
        if self.failover.is_under_way() {
            return;
        }
        for at in (0..self.replicas.len()).rev() {
            let address = &self.replicas[at].process.address;
            let is_double = |other: &Process| {
                is_ip(&other.address.host) != is_ip(&address.host)
                    && own.names.are_same(&other.address, address)
            };
            let mut earlier = self.replicas[..at].iter().map(|replica| &replica.process);
            if is_double(&self.process) || earlier.any(is_double) {
                self.replicas.remove(at).process.link.close(&mut own.out);
                own.out.persist();
            }
        }
    }

    /// Resets the sentinel's failover and failure detection state for this primary. Its address,
    /// settings, epochs, replicas and known sentinels are kept.
    fn reset_failover(&mut self, own: &LocalSentinel) {
        self.failover = Failover::default();
        self.agreed_down_ms = None;
        self.rebooted_ms = None;
        self.restart = None;
        // A restart before the promotion must not count as one of the primary.
        if !self.process.link.is_connected() {
            self.process.run_id = None;
        }
        self.disputed_ms = None;
        self.voted_for = None;
        self.process.down_ms = None;
        // The new primary may have been unreachable from here when others promoted it. It would be
        // replaced immediately, and so would the next one, so restart its timeout.
        self.process.link.restart_timeout(own.now_ms());
        self.process.role = Role::Primary;
        self.process.role_ms = own.now_ms();
        // Request INFO again to discover its replicas.
        self.process.info_asked_ms = None;
        self.process.informed_ms = None;
        // Reports about the previous primary do not apply to this one.
        for view in self.peer_views.values_mut() {
            view.says_down = false;
            view.asked_ms = None;
            view.answered_ms = None;
        }
    }

    /// Implements SENTINEL RESET: forgets the replicas and other sentinels, so that they are
    /// rediscovered.
    pub fn reset(&mut self, own: &mut LocalSentinel) {
        for replica in &mut self.replicas {
            replica.process.link.close(&mut own.out);
        }
        self.replicas.clear();
        self.peer_views.clear();
        self.process.link.close(&mut own.out);
        let address = self.process.address.clone();
        self.process = Process::new(&mut own.out, &self.name, address, Role::Primary);
        self.reset_failover(own);
        self.event(own, Level::Warning, "+reset-master", "");
    }

    /// Closes the connections to the primary and its replicas. The next tick reopens them.
    pub fn disconnect(&mut self, own: &mut LocalSentinel) {
        let replicas = self.replicas.iter_mut().map(|replica| &mut replica.process);
        std::iter::once(&mut self.process)
            .chain(replicas)
            .for_each(|process| process.link.close(&mut own.out));
    }
}
