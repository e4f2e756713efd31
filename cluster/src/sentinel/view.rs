//! Formats the state of monitored processes for SENTINEL and INFO replies.
//!
//! The fields and their order match Valkey 9.1 and Redis.

use std::fmt::Write;

use ringfort_resp::text::utf8::readable;
use ringfort_resp::{Deferred, Reply};

use super::Machine;
use super::failover::FailoverKind;
use super::info::{DEFAULT_PRIORITY, Role};
use super::lineage::Standing;
use super::link::Link;
use super::own::{LocalSentinel, PeerSentinel};
use super::primary::{PeerView, Primary, ReconfProgress, Replica};
use super::process::Process;

/// Writes a map reply whose keys and values are all strings.
struct Fields<'a, 'b> {
    reply: &'a mut Reply<'b>,
    place: Deferred,
    pairs: usize,
    now_ms: u64,
}

impl<'a, 'b> Fields<'a, 'b> {
    fn new(reply: &'a mut Reply<'b>, now_ms: u64) -> Self {
        let place = reply.deferred();
        Fields { reply, place, pairs: 0, now_ms }
    }

    fn text(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.reply.text(name);
        self.reply.bulk(value.as_ref());
        self.pairs += 1;
    }

    fn number(&mut self, name: &str, value: impl TryInto<i64>) {
        self.reply.text(name);
        self.reply.bulk_int(value.try_into().unwrap_or(i64::MAX));
        self.pairs += 1;
    }

    /// Writes a field with the milliseconds elapsed since `ms`, or 0 if that is `None`.
    fn since(&mut self, name: &str, ms: Option<u64>) {
        self.number(name, ms.map_or(0, |ms| self.now_ms - ms));
    }

    fn link(&mut self, link: &Link, users: usize, failover: Option<&'static str>) {
        self.number("link-pending-commands", link.waiting_len() as u64);
        self.number("link-refcount", users as u64);
        if let Some(step) = failover {
            self.text("failover-state", step);
        }
        self.since("last-ping-sent", link.unanswered_ms);
        self.since("last-ok-ping-reply", Some(link.alive_ms));
        self.since("last-ping-reply", Some(link.replied_ms));
    }

    fn down(&mut self, down_ms: Option<u64>, agreed_ms: Option<u64>, down_after_ms: u64) {
        for (name, ms) in [("s-down-time", down_ms), ("o-down-time", agreed_ms)] {
            if ms.is_some() {
                self.since(name, ms);
            }
        }
        self.number("down-after-milliseconds", down_after_ms);
    }

    fn finish(self) {
        self.reply.finish_map(self.place, self.pairs);
    }
}

/// Joins with commas the flag names in `all` that are paired with `true`.
fn flags(all: &[(bool, &str)]) -> String {
    let set: Vec<&str> = all.iter().filter(|(is_set, _)| *is_set).map(|(_, word)| *word).collect();
    set.join(",")
}

impl Machine {
    pub(super) fn write_primary(&self, reply: &mut Reply, primary: &Primary) {
        let own = &self.own;
        let process = primary.current();
        let agreed_down_ms = primary.current_agreed_down_ms();
        let settings = &primary.settings;
        let failover = &primary.failover;
        let is_under_way = failover.is_under_way();
        let mut fields = Fields::new(reply, own.now_ms());
        fields.text("name", &primary.name);
        write_process(&mut fields, own, process);
        let flags = flags(&[
            (process.down_ms.is_some(), "s_down"),
            (agreed_down_ms.is_some(), "o_down"),
            (true, "master"),
            (!process.link.is_connected(), "disconnected"),
            (is_under_way, "failover_in_progress"),
            (is_under_way && failover.kind == FailoverKind::Forced, "force_failover"),
            (is_under_way && failover.kind == FailoverKind::Coordinated, "coordinated_failover"),
            (process.was_told_to_kill, "script_kill_sent"),
            (primary.rebooted_ms.is_some(), "master_reboot"),
        ]);
        fields.text("flags", &flags);
        let step = is_under_way.then(|| failover.step.word());
        fields.link(&process.link, 1, step);
        fields.down(process.down_ms, agreed_down_ms, settings.down_after_ms);
        write_role(&mut fields, process);
        fields.number("config-epoch", primary.config_epoch);
        fields.number("num-slaves", primary.replicas.len() as u64);
        fields.number("num-other-sentinels", primary.peer_views.len() as u64);
        fields.number("quorum", settings.quorum);
        fields.number("failover-timeout", settings.failover_timeout_ms);
        fields.number("parallel-syncs", settings.parallel_syncs);
        for (name, path) in [
            ("notification-script", &settings.notification_script),
            ("client-reconfig-script", &settings.client_reconfig_script),
        ] {
            if !path.is_empty() {
                fields.text(name, path);
            }
        }
        fields.finish();
    }

    pub(super) fn write_replicas(&self, reply: &mut Reply, primary: &Primary) {
        let announced = primary.replicas.iter().filter(|replica| replica.is_announced());
        reply.array(announced.clone().count());
        announced.for_each(|replica| self.write_replica(reply, primary, replica));
    }

    fn write_replica(&self, reply: &mut Reply, primary: &Primary, replica: &Replica) {
        let own = &self.own;
        let process = &replica.process;
        let info = &process.info;
        let mut fields = Fields::new(reply, own.now_ms());
        fields.text("name", own.names.shown_with_port(&process.address));
        write_process(&mut fields, own, process);
        let flags = flags(&[
            (process.down_ms.is_some(), "s_down"),
            (true, "slave"),
            (process.standing == Standing::Stranger, "stranger"),
            (!process.link.is_connected(), "disconnected"),
            (primary.failover.is_promoted(process.number), "promoted"),
            (matches!(replica.progress, ReconfProgress::Told(_)), "reconf_sent"),
            (replica.progress == ReconfProgress::Syncing, "reconf_inprog"),
            (replica.progress == ReconfProgress::Done, "reconf_done"),
            (process.was_told_to_kill, "script_kill_sent"),
        ]);
        fields.text("flags", &flags);
        fields.link(&process.link, 1, None);
        fields.down(process.down_ms, None, primary.settings.down_after_ms);
        write_role(&mut fields, process);
        fields.number("master-link-down-time", info.link_down_ms);
        fields.text("master-link-status", if info.is_linked { "ok" } else { "err" });
        let (host, port) = info.primary.as_ref().map_or(("?", 0), |(host, port)| (host, *port));
        fields.text("master-host", host);
        fields.number("master-port", port);
        fields.number("slave-priority", info.priority.unwrap_or(DEFAULT_PRIORITY));
        fields.number("slave-repl-offset", info.offset.unwrap_or(0));
        fields.number("replica-announced", u8::from(replica.is_announced()));
        fields.finish();
    }

    pub(super) fn write_peer_sentinels(&self, reply: &mut Reply, primary: &Primary) {
        reply.array(primary.peer_views.len());
        for (id, view) in &primary.peer_views {
            let peer =
                self.own.peer_sentinels.get(id).expect("every sentinel with an opinion is known");
            self.write_peer_sentinel(reply, primary, id, view, peer);
        }
    }

    fn write_peer_sentinel(
        &self,
        reply: &mut Reply,
        primary: &Primary,
        id: &str,
        view: &PeerView,
        peer: &PeerSentinel,
    ) {
        let names = &self.own.names;
        let mut fields = Fields::new(reply, self.own.now_ms());
        fields.text("name", id);
        fields.text("ip", names.shown(&peer.address));
        fields.number("port", peer.address.port);
        fields.text("runid", id);
        let flags = flags(&[
            (view.down_ms.is_some(), "s_down"),
            (true, "sentinel"),
            (!peer.link.is_connected(), "disconnected"),
            (view.says_down, "master_down"),
        ]);
        fields.text("flags", &flags);
        let users =
            self.primaries.values().filter(|primary| primary.peer_views.contains_key(id)).count();
        fields.link(&peer.link, users, None);
        fields.down(view.down_ms, None, primary.settings.down_after_ms);
        fields.since("last-hello-message", Some(view.hello_ms));
        let vote = view.vote.as_ref();
        fields.text("voted-leader", vote.map_or("?", |vote| &vote.leader));
        fields.number("voted-leader-epoch", vote.map_or(0, |vote| vote.epoch));
        fields.finish();
    }

    /// Returns the `sentinel` section of INFO, without its heading.
    pub fn info(&self) -> Vec<u8> {
        let own = &self.own;
        let tilt_s = own.tilt.since_ms.map_or(-1, |ms| ((own.now_ms() - ms) / 1000) as i64);
        let simulated =
            u8::from(own.crash_after_election) | u8::from(own.crash_after_promotion) << 1;
        let mut text = format!(
            "sentinel_masters:{}\r\nsentinel_tilt:{}\r\nsentinel_tilt_since_seconds:{tilt_s}\r\n\
             sentinel_total_tilt:{}\r\nsentinel_running_scripts:{}\r\nsentinel_scripts_queue_length:{}\r\n\
             sentinel_simulate_failure_flags:{simulated}\r\n",
            self.primaries.len(),
            u8::from(own.tilt.since_ms.is_some()),
            own.tilt.total,
            own.scripts.running(),
            own.scripts.iter().len(),
        ).into_bytes();
        for (at, primary) in self.primaries.values().enumerate() {
            let address = primary.current_address();
            let down_ms = primary.current().down_ms;
            let status = match (primary.current_agreed_down_ms(), down_ms) {
                (Some(_), _) => "odown",
                (None, Some(_)) => "sdown",
                (None, None) => "ok",
            };
            text.extend(format!("master{at}:name=").bytes());
            text.extend_from_slice(&primary.name);
            let rest = format!(
                ",status={status},address={}:{},slaves={},sentinels={}\r\n",
                own.names.shown(address),
                address.port,
                primary.replicas.len(),
                primary.peer_views.len() + 1
            );
            text.extend(rest.bytes());
        }
        text
    }

    /// Returns per-primary values for metrics, as INFO-style lines. They are the values of SENTINEL
    /// MASTERS and CKQUORUM that INFO lacks.
    pub fn watches(&self) -> String {
        let mut text = String::new();
        for (at, primary) in self.primaries.values().enumerate() {
            let address = primary.current_address();
            let settings = &primary.settings;
            let usable = primary.usable_sentinels();
            let is_up = |replica: &&Replica| {
                replica.process.down_ms.is_none() && replica.process.link.is_connected()
            };
            let _ = write!(
                text,
                "watch{at}:name={},address={}:{},ok_slaves={},ok_sentinels={usable},has_quorum={},config_epoch={},quorum={},\
                 down_after={},failover_timeout={},parallel_syncs={}\r\n",
                readable(&primary.name),
                self.own.names.shown(address),
                address.port,
                primary.replicas.iter().filter(is_up).count(),
                u8::from(usable >= primary.majority().max(settings.quorum as usize)),
                primary.config_epoch,
                settings.quorum,
                settings.down_after_ms,
                settings.failover_timeout_ms,
                settings.parallel_syncs
            );
        }
        text
    }

    /// Returns the names of the monitored primaries, for ROLE.
    pub fn primaries(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.primaries.keys().map(Vec::as_slice)
    }
}

fn write_process(fields: &mut Fields, own: &LocalSentinel, process: &Process) {
    fields.text("ip", own.names.shown(&process.address));
    fields.number("port", process.address.port);
    fields.text("runid", process.run_id.as_deref().unwrap_or_default());
}

fn write_role(fields: &mut Fields, process: &Process) {
    fields.since("info-refresh", process.informed_ms);
    let role = if process.role == Role::Primary { "master" } else { "slave" };
    fields.text("role-reported", role);
    fields.since("role-reported-time", Some(process.role_ms));
}
