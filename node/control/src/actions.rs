//! Carries out the actions of the cluster's state machine, in order.

use std::net::{IpAddr, ToSocketAddrs};
use std::sync::Arc;

use ringfort_cluster::machine::{Action, Level, Machine, missed_after_ms};
use ringfort_cluster::nodes_conf;
use ringfort_server::tasks::{Handle, blocking, sleep_ms};

use super::connecting::Attempt;
use super::{Control, Data, Order, SlotMap};

/// Fsyncs nodes.conf after a delay, covering all unsynced writes made in the meantime.
async fn sync_later<D: Data>(control: &Handle<Control<D>>) {
    const DELAY_MS: u64 = 1_000;
    sleep_ms(control, DELAY_MS).await;
    let sync = {
        let mut control = control.borrow_mut();
        control.will_sync = false;
        control.file.syncer()
    };
    if let Err(error) = blocking(control, sync).await.and_then(|synced| synced) {
        ringfort_server::warning!(
            "Failed to fsync the cluster config file, so it may not survive a power loss: {error}"
        );
    }
}

impl<D: Data> Control<D> {
    /// Moves the cluster state machine's actions to the queue. A change of primary is pending from
    /// now on: it may wait there for an fsync, while the old primary's stream still arrives.
    pub(super) fn queue_actions(&mut self) {
        while let Some(action) = self.machine.poll_action() {
            self.reply_validity = None;
            self.follows_ordered += usize::from(matches!(action, Action::Follow { .. }));
            self.has_new_map |= action == Action::SlotsChanged;
            self.actions.push_back(action);
        }
    }

    /// Carries out the cluster state machine's actions, stopping at one that must wait until
    /// nodes.conf is fsynced.
    pub(super) fn carry_out(&mut self) {
        self.queue_actions();
        while !self.writing.holds_actions
            && let Some(action) = self.actions.pop_front()
        {
            self.do_one(action);
        }
        if self.writing.holds_actions {
            self.restrict_while_held();
        }
    }

    /// Keeps the data workers from acknowledging writes that may be lost while a slow disk holds
    /// the actions back. No heartbeats leave meanwhile, so the node soon looks failed.
    fn restrict_while_held(&mut self) {
        if self.has_new_map {
            self.announce_map();
        }
        let limit_ms = missed_after_ms(self.machine.config().node_timeout_ms);
        let now_ms = self.now_ms();
        if self.writing.held_since_ms.take_if(|since_ms| now_ms >= *since_ms + limit_ms).is_some() {
            D::order(self, Order::HoldWrites);
            self.actions.push_back(Action::SlotsChanged);
        }
    }

    /// Calls `input` with the cluster state machine and the current time, and then carries out the
    /// resulting actions.
    pub(super) fn with_machine<T>(&mut self, input: impl FnOnce(&mut Machine, u64) -> T) -> T {
        let now_ms = self.now_ms();
        self.reply_validity = None;
        let output = input(&mut self.machine, now_ms);
        self.carry_out();
        output
    }

    fn do_one(&mut self, action: Action) {
        match action {
            Action::Persist { synced } => self.write_state(synced),
            Action::Connect { link, node, ip, bus_port } => {
                self.connect(Attempt { link, node, ip, bus_port });
            }
            Action::Disconnect(link) => self.close_link(link),
            Action::Send { link, message } => self.send_on(link, message),
            // A map shows the current state, so it must not precede a promotion. Another follows it.
            Action::SlotsChanged if self.actions.contains(&Action::BecomePrimary) => {}
            Action::SlotsChanged => self.order_map(),
            // The two nodes find out from their replication IDs whether they share a history.
            Action::Follow { ip, ports, keeps_history, .. } => {
                let port = ports.for_clients(self.machine.config().tls_replication);
                let (host, changes_shard) = (ip.to_string(), !keeps_history);
                D::order(self, Order::Follow { host, port, changes_shard });
            }
            Action::BecomePrimary => D::order(self, Order::BecomePrimary),
            Action::PauseWrites { until_ms } => {
                let for_ms = until_ms.saturating_sub(self.now_ms());
                self.pauses_ordered += 1;
                D::order(self, Order::PauseWrites { number: self.pauses_ordered, for_ms });
            }
            Action::ResumeWrites => D::order(self, Order::ResumeWrites),
            Action::DropKeys(slots) => D::order(self, Order::DropKeys(slots)),
            Action::DropAllKeys => D::order(self, Order::DropAllKeys),
            Action::CopySlots { name, slots, ip, ports } => {
                let port = ports.for_clients(self.machine.config().tls_replication);
                D::order(self, Order::CopySlots { name, slots, host: ip.to_string(), port });
            }
            Action::EndCopy { name } => D::order(self, Order::EndCopy(name)),
            Action::KeepReceived { name } => D::order(self, Order::KeepReceived(name)),
            Action::DropReceived { name } => D::order(self, Order::DropReceived(name)),
            Action::Resolve { node, host_name } => {
                let control = self.server.handle();
                self.server.spawn(async move {
                    let looked_up = move || -> Option<IpAddr> {
                        Some((host_name.as_str(), 0).to_socket_addrs().ok()?.next()?.ip())
                    };
                    let Some(ip) = blocking(&control, looked_up).await.ok().flatten() else {
                        return;
                    };
                    let mut control = control.borrow_mut();
                    control
                        .with_machine(|machine, now_ms| machine.handle_resolved(now_ms, node, ip));
                });
            }
            Action::Deliver { channel, message, is_sharded } => {
                D::deliver(self, channel, message, is_sharded);
            }
            Action::Log { level, text } => match level {
                Level::Verbose => ringfort_server::verbose!("{text}"),
                Level::Notice => ringfort_server::event!(Cluster, Notice, "{text}"),
                Level::Warning => ringfort_server::event!(Cluster, Warning, "{text}"),
            },
        }
    }

    /// Announces the next slot map to the data workers, and returns it.
    fn announce_map(&mut self) -> Arc<SlotMap> {
        let map = Arc::new(SlotMap::new(self.maps.0 + 1, &self.machine, &self.view()));
        self.has_new_map = false;
        D::announce(self, &map);
        map
    }

    fn order_map(&mut self) {
        let map = self.announce_map();
        self.maps.0 = map.number;
        D::order(self, Order::Map(map));
    }

    /// Runs the cluster state machine and sends the data workers a fresh slot map, when they ask
    /// whether theirs is still valid.
    pub fn confirm_map(&mut self) {
        self.advance();
        self.actions.push_back(Action::SlotsChanged);
        self.carry_out();
    }

    /// Starts writing nodes.conf in the background, or queues the write if one is running. If
    /// `synced` is set, later cluster actions wait until the file is fsynced.
    pub(super) fn write_state(&mut self, synced: bool) {
        if synced && !self.writing.holds_actions {
            self.writing.holds_actions = true;
            self.writing.held_since_ms = Some(self.now_ms());
        }
        self.writing.next = Some(synced || self.writing.next == Some(true));
        self.write_next();
    }

    fn write_next(&mut self) {
        if self.writing.is_under_way {
            return;
        }
        let Some(synced) = self.writing.next.take() else { return };
        self.writing.is_under_way = true;
        let text = nodes_conf::write(self.machine.state());
        let written = self.file.write(self.server.mailbox().waker(), text, synced);
        let control = self.server.handle();
        self.server.spawn(async move {
            if let Err(error) = written.await {
                // Exit as Redis and Valkey do, because a vote that is not on disk could be cast
                // twice.
                ringfort_server::warning!("Exiting, because nodes.conf cannot be saved: {error}");
                ringfort_process::temporary_files::exit(1);
            }
            let syncs_later = {
                let mut control = control.borrow_mut();
                control.writing.is_under_way = false;
                control.writing.holds_actions = control.writing.next == Some(true);
                control.write_next();
                control.wake_settled_waiters();
                control.carry_out();
                !synced && !std::mem::replace(&mut control.will_sync, true)
            };
            if syncs_later {
                sync_later(&control).await;
            }
        });
    }
}
