//! The source of a slot migration: sends everything to the target, then pauses writes and sends the rest.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::join_all;
use ringfort_cluster::id::NodeId;
use ringfort_cluster::machine::Stage;
use ringfort_cluster::slots::SlotSet;
use ringfort_core::moving::{Departure, Next};
use ringfort_core::resp::Value;
use ringfort_server::outgoing::{AskError, Target, ask};
use ringfort_server::pause::{self, PauseBy, PauseMode};
use ringfort_server::tasks::{at_place, next_round, on_all_cores, sleep_ms, task_at};
use ringfort_server::{CoreId, lock};

use super::super::core::{Core, CoreHandle};
use super::super::replication::{begin_log, writes_settled};
use super::{Departures, HELD_BYTES_MIN, Halts, Leaving};

/// Entries that the sweep looks at per round. Clients wait for that.
const ENTRIES_PER_ROUND: usize = 256;

/// Parts in flight from one core (pipelining), so that the target never waits for the next one.
const PARTS_AWAY: usize = 8;

/// Writes are paused when no more than this is left to send, in bytes, or after so many attempts to get there.
const WAITING_BYTES_MAX: usize = 64 << 10;
const ATTEMPTS: usize = 20;

/// The target has so long to get the rest while writes are paused, in milliseconds. It needs a few.
const HELD_MS: u64 = 5_000;

/// How often a migration that has to wait looks whether it may go on.
const HALT_MS: u64 = 10;

#[derive(Clone)]
struct Destination {
    name: NodeId,
    target: Arc<Target>,
    timeout_ms: u64,
}

/// Sends the slots, and tells the cluster how that goes.
pub async fn give(core: CoreHandle, name: NodeId, slots: SlotSet, host: String, port: u16) {
    let destination = {
        let core = core.borrow();
        let replication = &core.config.replication;
        let user = replication.masteruser.to_string().into_bytes();
        let target = Target {
            host,
            port,
            is_tls: core.config.tls.tls_replication,
            user: Some(user).filter(|user| !user.is_empty()),
            password: replication.masterauth.as_option().map(<[u8]>::to_vec),
            ..Target::default()
        };
        let timeout_ms = core.config.cluster.cluster_node_timeout_ms.max(1_000) as u64;
        Destination { name, target: Arc::new(target), timeout_ms }
    };
    if let Err(why) = destination.send_all(&core, slots).await {
        core.borrow_mut().tell_control(move |control| control.copy_failed(name, &why));
    }
}

impl Destination {
    async fn send_all(&self, core: &CoreHandle, slots: SlotSet) -> Result<(), String> {
        let name = self.name;
        let lanes = self.establish(core, &slots).await?;
        // Changes are followed by what goes into the log.
        begin_log(core).await;
        core.borrow_mut().tell_replicas_of_leave(name, slots.clone());
        on_all_cores(core, move |core| {
            core.publish_effects();
            let departure = Departure::new(core.own_slots(&slots), lanes, HELD_BYTES_MIN);
            if let Some(departures) = core.departures(name) {
                *lock(&departures[core.server.id]) = departure;
            }
        })
        .await;
        self.catch_up(core).await?;
        // Only for who looks at the target.
        let _ = self.ask(core, &[b"SNAPSHOT-EOF", name.as_bytes()]).await;
        for _ in 0..ATTEMPTS {
            let waiting = on_all_cores(core, move |core| core.waiting_bytes(name)).await;
            let waiting: usize = waiting.into_iter().sum();
            self.tell(core, Stage::Following, waiting);
            if waiting <= WAITING_BYTES_MAX {
                break;
            }
            self.catch_up(core).await?;
        }
        while core.borrow().halts().before_pause || !self.may_hold_writes(core).await {
            self.halt(core, Stage::Following).await?;
        }
        let until_ms = ringfort_net::clock::monotonic_us() / 1000 + HELD_MS;
        on_all_cores(core, move |core| core.hold_writes(name, until_ms)).await;
        writes_settled(core).await;
        self.catch_up(core).await?;
        self.ask(core, &[b"READY", name.as_bytes()]).await?;
        while core.borrow().halts().before_grant {
            self.halt(core, Stage::Holding).await?;
        }
        let held = on_all_cores(core, move |core| core.hold_writes_for_grant(name, until_ms));
        if held.await.contains(&false) {
            return Err("Timed out before streaming completed".to_owned());
        }
        core.borrow_mut().tell_control(move |control| control.slots_copied(name));
        Ok(())
    }

    async fn may_hold_writes(&self, core: &CoreHandle) -> bool {
        let control = core.borrow().cluster.as_ref().expect("it gave the order").control;
        let name = self.name;
        at_place(core, control, move |control| control.may_hold_writes(name)).await
    }

    /// Waits because another migration is first, or because a test has stopped this one. The target is told that it is not
    /// over.
    async fn halt(&self, core: &CoreHandle, stage: Stage) -> Result<(), String> {
        sleep_ms(core, HALT_MS).await;
        self.catch_up(core).await?;
        self.ask(core, &[b"RUN", self.name.as_bytes(), b"0", b""]).await?;
        self.tell(core, stage, 0);
        Ok(())
    }

    fn tell(&self, core: &CoreHandle, stage: Stage, waiting_bytes: usize) {
        let name = self.name;
        core.borrow_mut().tell_control(move |control| {
            control.copy_goes_on(name, stage, waiting_bytes as u64);
        });
    }

    /// Returns how many shards the target has.
    async fn establish(&self, core: &CoreHandle, slots: &SlotSet) -> Result<usize, String> {
        let control = core.borrow().cluster.as_ref().expect("it gave the order").control;
        let myself = at_place(core, control, |control| control.my_id());
        let myself = myself.await;
        let ranges = slots.ranges().flat_map(|(first, last)| [first, last]);
        let ranges: Vec<String> = ranges.map(|slot| slot.number().to_string()).collect();
        let mut words: Vec<&[u8]> = vec![b"ESTABLISH", b"SOURCE", myself.as_bytes()];
        words.extend([&b"NAME"[..], self.name.as_bytes(), b"SLOTSRANGE"]);
        words.extend(ranges.iter().map(String::as_bytes));
        match self.ask(core, &words).await? {
            Value::Integer(lanes) if (1..=1024).contains(&lanes) => Ok(lanes as usize),
            _ => Err("The target does not take slots as we send them".to_owned()),
        }
    }

    async fn ask(&self, core: &CoreHandle, words: &[&[u8]]) -> Result<Value, String> {
        let words = [&b"CLUSTER"[..], b"SYNCSLOTS"].into_iter().chain(words.iter().copied());
        match ask(core, &self.target, words, self.timeout_ms).await {
            Ok(Value::Error(text)) => Err(String::from_utf8_lossy(&text).into_owned()),
            Ok(value) => Ok(value),
            Err(AskError::Unreachable(reason)) => {
                Err(format!("Unable to connect to target node: {reason}"))
            }
            Err(AskError::TimedOut) => {
                Err("Timed out after too long with no interaction".to_owned())
            }
            Err(error) => Err(format!("Connection lost to target: {error}")),
        }
    }

    /// Returns when the target has run all that there was for it on each core.
    async fn catch_up(&self, core: &CoreHandle) -> Result<(), String> {
        let (here, cores) = (core.borrow().server.id, core.borrow().server.cores);
        let sent = (0..cores).map(async |shard| {
            let destination = self.clone();
            if shard == here {
                return destination.send_shard(Rc::clone(core)).await;
            }
            task_at(core, CoreId::new(shard), move |core| destination.send_shard(core)).await
        });
        join_all(sent).await.into_iter().collect()
    }

    /// One core's part. Its connection to the target keeps the order.
    async fn send_shard(self, core: CoreHandle) -> Result<(), String> {
        type Answer<'a> = Pin<Box<dyn Future<Output = Result<Value, String>> + 'a>>;
        let mut away: VecDeque<Answer<'_>> = VecDeque::new();
        let name = self.name;
        let mut told_ms = 0;
        loop {
            let next = core.borrow_mut().next_leaving(name)?;
            let is_through = next == Next::Nothing;
            if let Next::Part(lane, commands) = next {
                let (destination, core) = (&self, &core);
                let mut answer: Answer<'_> = Box::pin(async move {
                    let lane = lane.to_string();
                    destination
                        .ask(core, &[b"RUN", name.as_bytes(), lane.as_bytes(), &commands])
                        .await
                });
                // The first poll sends it.
                let asked = poll_fn(|context| Poll::Ready(answer.as_mut().poll(context))).await;
                match asked {
                    Poll::Ready(answered) => drop(answered?),
                    Poll::Pending => away.push_back(answer),
                }
            }
            while away.len() >= PARTS_AWAY || is_through && !away.is_empty() {
                away.pop_front().expect("there is one").await?;
            }
            if is_through {
                return Ok(());
            }
            let now_ms = core.borrow().server.now.mono_ms();
            if now_ms >= told_ms + 100 {
                told_ms = now_ms;
                let waiting = core.borrow_mut().waiting_bytes(name);
                self.tell(&core, Stage::Copying, waiting);
            }
            next_round().await;
        }
    }
}

impl Core {
    fn halts(&self) -> Halts {
        self.cluster.as_ref().map(|cluster| cluster.moves.halts).unwrap_or_default()
    }

    fn leaving(&mut self, name: NodeId) -> Option<&mut Leaving> {
        self.cluster.as_mut()?.moves.leaving.iter_mut().find(|leaving| leaving.name == name)
    }

    fn departures(&mut self, name: NodeId) -> Option<Departures> {
        self.leaving(name).map(|leaving| Arc::clone(&leaving.departures))
    }

    fn next_leaving(&mut self, name: NodeId) -> Result<Next, String> {
        // What was changed in this round is told before it is looked at.
        self.publish_effects();
        let departures = self.departures(name).ok_or("It was ended")?;
        let next = lock(&departures[self.server.id]).next(&self.shard, ENTRIES_PER_ROUND);
        self.end_unit();
        Ok(next)
    }

    fn waiting_bytes(&mut self, name: NodeId) -> usize {
        let departures = self.departures(name);
        departures.map_or(0, |departures| lock(&departures[self.server.id]).waiting_bytes())
    }

    /// The control core has ordered a migration, and will order its end, which undoes whatever was done for it. So nothing
    /// must be done for a migration that is not here any more.
    pub fn begin_leaving(&mut self, name: NodeId, departures: Departures) {
        if let Some(cluster) = &mut self.cluster {
            cluster.moves.leaving.push(Leaving { name, departures, holds_writes: false });
        }
    }

    fn hold_writes(&mut self, name: NodeId, until_ms: u64) {
        if let Some(leaving) = self.leaving(name) {
            leaving.holds_writes = true;
            pause::start(self, PauseBy::SlotMove, until_ms, PauseMode::Write);
        }
    }

    /// The target has everything, and may own the slots from now on. Writes are paused until the cluster says who owns them,
    /// however long that takes. `false`: the pause had ended before.
    fn hold_writes_for_grant(&mut self, name: NodeId, until_ms: u64) -> bool {
        if self.server.now.mono_ms() >= until_ms {
            return false;
        }
        self.hold_writes(name, u64::MAX);
        let departures = self.departures(name);
        departures.map(|departures| lock(&departures[self.server.id]).end()).is_some()
    }

    /// Nothing more is sent, and writes go on.
    pub fn end_leaving(&mut self, name: NodeId) {
        let Some(cluster) = &mut self.cluster else { return };
        let ended = cluster.moves.leaving.extract_if(.., |leaving| leaving.name == name);
        // Others go on.
        if ended.last().is_some_and(|leaving| leaving.holds_writes) {
            pause::end(self, PauseBy::SlotMove);
        }
    }
}
