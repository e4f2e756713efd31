//! Collects the keys that the source's keyspace events name.
//!
//! Each primary has a subscription with its own thread, so that events are read while keys are
//! copied. A server closes a subscription that falls behind.

use std::collections::{HashSet, VecDeque};
use std::sync::{Arc, Condvar, Mutex, Weak};
use std::time::{Duration, Instant};

use ringfort_client::text;
use ringfort_resp::Value;
use ringfort_resp::encode::write_command;
use ringfort_server::lock;

use super::copier::Key;
use super::event_classes::ClassCounts;
use super::identity::connect_again;
use crate::deployment::Deployment;
use crate::error::{Error, Result};
use crate::progress::note;
use crate::server::{Server, is_unavailable, refusal};
use crate::target::is_proxy_state;

const PING_INTERVAL: Duration = Duration::from_millis(100);
const PING_TIMEOUT: Duration = Duration::from_secs(30);

/// If the waiting keys take more memory, they are dropped for a new scan.
const QUEUE_BYTES_MAX: usize = 512 << 20;

/// The classes of events that `A` stands for. Those of JSON and other modules are `d`.
const EVENT_CLASSES: &str = "g$lshzxetd";

/// The threads end when this is dropped.
pub struct Events(Arc<EventInbox>);

struct EventInbox {
    queue: Mutex<Queue>,
    has_keys: Condvar,
}

#[derive(Default)]
struct Queue {
    /// The changed keys, each with a time before which all writes are in earlier entries.
    keys: VecDeque<(Key, Instant)>,
    queued: HashSet<Key>,
    bytes: usize,
    /// For each primary, when the last PING that it has answered was sent. The events of all
    /// earlier writes precede that answer.
    heard: Vec<Instant>,
    /// For each primary, the number of events that commands have caused.
    counts: Vec<u64>,
    /// The events of all primaries, by class.
    classes: ClassCounts,
    failure: Option<Error>,
}

pub struct Changes {
    pub keys: Vec<Key>,
    /// Every earlier write with an event was to one of the keys taken so far.
    pub complete_until: Instant,
    pub waiting: usize,
}

impl Events {
    pub fn subscribe(source: &mut Deployment) -> Result<Events> {
        let (endpoint, primaries) = (source.endpoint().clone(), source.primaries());
        let queue = Queue {
            heard: vec![Instant::now(); primaries.len()],
            counts: vec![0; primaries.len()],
            ..Queue::default()
        };
        let shared = Arc::new(EventInbox { queue: Mutex::new(queue), has_keys: Condvar::new() });
        for (primary, server) in primaries.iter_mut().enumerate() {
            let mut server = connect_again(server, &endpoint.access)?;
            server.call(&["PSUBSCRIBE", "__keyevent@*__:*"])?;
            let shared = Arc::downgrade(&shared);
            std::thread::spawn(move || {
                let outcome = listen(server, primary, endpoint.database, &shared);
                if let Some((error, shared)) = outcome.err().zip(shared.upgrade()) {
                    lock(&shared.queue).failure = Some(error);
                }
            });
        }
        Ok(Events(shared))
    }

    /// Takes up to `count` keys, and waits up to `wait` for the first. Fails if events were lost.
    pub fn take(&self, count: usize, wait: Duration) -> Result<Changes> {
        let waited =
            self.0.has_keys.wait_timeout_while(lock(&self.0.queue), wait, |it| it.keys.is_empty());
        let (mut queue, _) = waited.expect("a panic aborts the process");
        if let Some(error) = queue.failure.take() {
            return Err(error);
        }
        let count = count.min(queue.keys.len());
        let keys: Vec<Key> = queue.keys.drain(..count).map(|(key, _)| key).collect();
        for key in &keys {
            queue.queued.remove(key);
            queue.bytes -= memory_of(key);
        }
        let complete_until = queue.keys.front().map_or(queue.heard_all(), |(_, time)| *time);
        Ok(Changes { keys, complete_until, waiting: queue.keys.len() })
    }

    pub fn counts(&self) -> Vec<u64> {
        lock(&self.0.queue).counts.clone()
    }

    pub fn classes(&self) -> ClassCounts {
        lock(&self.0.queue).classes
    }
}

impl Queue {
    fn heard_all(&self) -> Instant {
        *self.heard.iter().min().expect("a deployment has a primary")
    }

    fn push(&mut self, key: Key) -> Result<()> {
        if !self.queued.contains(&key) {
            self.bytes += memory_of(&key);
            self.queued.insert(key.clone());
            self.keys.push_back((key, self.heard_all()));
        }
        if self.bytes > QUEUE_BYTES_MAX {
            return Err(Error::temporary("the source changes keys faster than they are copied"));
        }
        Ok(())
    }
}

fn memory_of(key: &Key) -> usize {
    2 * key.1.len() + 128
}

/// Whether a server's `notify-keyspace-events` has been checked. Hosted services refuse CONFIG.
#[derive(PartialEq)]
pub enum EventSetting {
    Sufficient,
    Hidden,
}

/// Fails if a primary is known not to send all events, and warns if that is unknown.
pub fn check_source(source: &mut Deployment) -> Result<Vec<EventSetting>> {
    let settings: Vec<EventSetting> =
        source.primaries().iter_mut().map(check_primary).collect::<Result<_>>()?;
    if settings.contains(&EventSetting::Hidden) {
        note(
            "Warning: the source does not show its 'notify-keyspace-events'. Unless that is EA, \
             the target lags until a last scan after Ctrl-C",
        );
    }
    Ok(settings)
}

fn check_primary(server: &mut Server) -> Result<EventSetting> {
    if server.info("replication")?.field("role") == Some("slave") {
        return Err(Error::new(format!(
            "--follow needs a primary, but {} is a replica, whose full syncs have no events",
            server.address
        )));
    }
    check_setting(server)
}

pub fn check_setting(server: &mut Server) -> Result<EventSetting> {
    let reply = server.ask(&["CONFIG", "GET", "notify-keyspace-events"])?;
    if let Value::Error(error) = &reply
        && is_unavailable(error)
    {
        return Err(refusal(&format!("{}: CONFIG", server.address), error));
    }
    let Some(flags) = reply.members().get(1).map(text) else { return Ok(EventSetting::Hidden) };
    let has_all_classes = flags.contains('A') || EVENT_CLASSES.chars().all(|it| flags.contains(it));
    if !flags.contains('E') || !has_all_classes {
        return Err(Error::new(format!(
            "--follow needs 'notify-keyspace-events EA' on {}, which has '{flags}'",
            server.address
        )));
    }
    Ok(EventSetting::Sufficient)
}

fn listen(
    mut server: Server,
    primary: usize,
    only: Option<u32>,
    shared: &Weak<EventInbox>,
) -> Result<()> {
    let mut ping = Vec::new();
    write_command(&mut ping, [&b"PING"[..]].into_iter());
    let (mut pinged, mut is_answered) = (Instant::now(), true);
    while let Some(shared) = shared.upgrade() {
        if is_answered && pinged.elapsed() >= PING_INTERVAL {
            (pinged, is_answered) = (Instant::now(), false);
            server.with(|connection| connection.send(&ping))?;
        }
        if !server.with(|connection| Ok(connection.has_input_within(PING_INTERVAL)))? {
            if pinged.elapsed() > PING_TIMEOUT {
                return Err(Error::temporary(format!(
                    "{} does not answer its subscription",
                    server.address
                )));
            }
            continue;
        }
        let message = server.with(|connection| connection.receive())?;
        let mut queue = lock(&shared.queue);
        match message.members() {
            [_, _, channel, Value::Bulk(key)] => {
                let channel = text(channel);
                let Some((database, event)) = parse_channel(&channel) else { continue };
                // The import's own reads of deleted keys cause misses.
                if event == "keymiss" {
                    continue;
                }
                queue.counts[primary] += u64::from(!matches!(event, "expired" | "evicted"));
                queue.classes.count_event(event);
                if only.is_none_or(|it| it == database) && !is_proxy_state(key) {
                    queue.push((database, key.clone()))?;
                    shared.has_keys.notify_one();
                }
            }
            [_, _] => (queue.heard[primary], is_answered) = (pinged, true),
            _ if matches!(&message, Value::Error(it) if is_unavailable(it)) => is_answered = true,
            _ => return Err(Error::new(format!("{}: PING: {}", server.address, text(&message)))),
        }
    }
    Ok(())
}

/// Returns the database and the event of `__keyevent@DATABASE__:EVENT`.
fn parse_channel(channel: &str) -> Option<(u32, &str)> {
    let (database, event) = channel.strip_prefix("__keyevent@")?.split_once("__:")?;
    Some((database.parse().ok()?, event))
}
