//! The periodic commands sent to every monitored process and to the other sentinels: PING, INFO and
//! hello messages.

use super::address;
use super::down::ping_period_ms;
use super::failover::FailoverStep;
use super::hello::Hello;
use super::lineage::Standing;
use super::link::{Renames, Request};
use super::own::{LocalSentinel, PeerSentinel};
use super::primary::{Primary, PrimarySettings, ReconfProgress};
use super::process::Process;

/// The interval at which the sentinel polls INFO from a replica while it waits for that replica's
/// state to change.
const INFO_AWAITED_MS: u64 = 100;
/// The interval at which the sentinel polls INFO from a node whose state it may need soon.
const INFO_NEEDED_MS: u64 = 1000;

impl Primary {
    /// Reconnects to this primary, its replicas and its other sentinels, and sends each the
    /// commands that are due.
    pub fn watch(&mut self, own: &mut LocalSentinel) {
        let period_ms = ping_period_ms(&own.periods, self.settings.down_after_ms);
        let info_ms = own.periods.info;
        let PrimarySettings { renames, .. } = &self.settings;
        let watch = |own: &mut LocalSentinel, process: &mut Process, info_ms: u64| {
            process.connect(own);
            process.ask_info_if_due(&mut own.out, renames, info_ms);
            process.link.ping_if_due(&mut own.out, renames, period_ms);
        };
        // After a restart and during a handover, poll the primary more often, because its INFO shows the progress.
        let primary_info_ms = match self.restart {
            Some(_) => INFO_AWAITED_MS,
            None if self.failover.depends_on_primary() => INFO_NEEDED_MS,
            None => info_ms,
        };
        watch(own, &mut self.process, primary_info_ms);
        let is_needed =
            self.agreed_down_ms.is_some() || self.failover.is_under_way() || self.restart.is_some();
        for replica in &mut self.replicas {
            let number = replica.process.number;
            let is_awaited = match self.failover.step {
                FailoverStep::Promotion => self.failover.is_promoted(number),
                _ => matches!(replica.progress, ReconfProgress::Told(_) | ReconfProgress::Syncing),
            };
            let period_ms = if replica.process.standing == Standing::Stranger {
                info_ms
            } else if is_awaited || replica.succeeded.is_some() {
                INFO_AWAITED_MS
            } else if is_needed || !replica.process.info.is_linked {
                INFO_NEEDED_MS
            } else {
                info_ms
            };
            watch(own, &mut replica.process, period_ms.min(info_ms));
        }
        for id in self.peer_views.keys() {
            if let Some(peer) =
                own.peer_sentinels.get(id).filter(|peer| !address::is_ip(&peer.address.host))
            {
                let host = peer.address.host.clone();
                let is_connected = peer.link.is_connected();
                own.look_up(&host, address::name_age_ms(is_connected));
            }
            let LocalSentinel { peer_sentinels, out, names, .. } = own;
            if let Some(PeerSentinel { address, link }) = peer_sentinels.get_mut(id) {
                link.connect(out, names.ip(&address.host), address.port);
                link.ping_if_due(out, &Renames::new(), period_ms);
            }
        }
        self.publish_if_due(own);
    }

    /// Makes a hello about this primary due immediately on all data nodes and other sentinels.
    pub fn publish_soon(&mut self) {
        self.process.published_ms = None;
        self.replicas.iter_mut().for_each(|replica| replica.process.published_ms = None);
        self.peer_views.values_mut().for_each(|view| view.published_ms = None);
    }

    /// Sends a hello to each data node and sentinel that has had none for the hello period.
    pub fn publish_if_due(&mut self, own: &mut LocalSentinel) {
        let current = self.current_address();
        let hello = Hello {
            host: own.options.announce_ip.clone(),
            port: match own.options.announce_port {
                0 => own.options.port,
                port => port,
            },
            id: own.id.clone(),
            current_epoch: own.current_epoch,
            primary: self.name.clone(),
            primary_host: own.names.shown(current).to_owned(),
            primary_port: current.port,
            config_epoch: self.config_epoch,
        };
        let LocalSentinel { out, peer_sentinels, periods, .. } = own;
        let is_due = |ms: Option<u64>| ms.is_none_or(|ms| out.now_ms > ms + periods.publish);
        // Without `announce-ip`, announce the local address of each connection.
        let for_link = |local_ip: &Option<String>| {
            let host = if hello.host.is_empty() { local_ip.as_ref()? } else { &hello.host };
            Some(Hello { host: host.clone(), ..hello.clone() })
        };
        // A node that has paused writes would block the PUBLISH, and every command behind it.
        let mut due: Vec<&mut Process> = Vec::new();
        if !self.failover.depends_on_primary() {
            due.push(&mut self.process);
        }
        due.extend(self.replicas.iter_mut().map(|replica| &mut replica.process));
        due.retain(|process| is_due(process.published_ms) && process.info.fails_over != Some(true));
        due.retain(|process| process.standing.is_trusted());
        let due_views = self.peer_views.iter_mut();
        let due_views: Vec<_> = due_views.filter(|(_, view)| is_due(view.published_ms)).collect();
        for process in due {
            if let Some(hello) = for_link(&process.link.local_ip) {
                process.publish(out, &self.settings.renames, &hello);
            }
        }
        for (id, view) in due_views {
            let Some(PeerSentinel { link, .. }) = peer_sentinels.get_mut(id) else { continue };
            let Some(hello) = for_link(&link.local_ip) else { continue };
            let command = hello.publish_command();
            let request = Request::Publish(self.name.clone());
            if link.ask(out, &Renames::new(), &command, request) {
                view.published_ms = Some(out.now_ms);
            }
        }
    }
}
