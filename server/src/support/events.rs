//! The event log: the latest things that an operator may ask about later, for EVENTLOG and the
//! dashboard. Each event is also a line of the server log.
//!
//! Any thread may record one. Each kind has its own list, so that frequent events, such as an
//! application's flushes, do not displace a rare change of role.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Mutex;

use ringfort_net::clock::wall_clock_us;
use ringfort_sort::ColdSort;

use super::log::{self, Level};
use super::mutex::lock;

const EVENTS_PER_KIND: usize = 50;
const TEXT_BYTES_MAX: usize = 400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    Start,
    Role,
    Sync,
    Flush,
    Config,
    Acl,
    Hold,
    Stall,
    Cluster,
    Sentinel,
    Backend,
}

const KIND_NAMES: [&str; EventKind::Backend as usize + 1] = [
    "start", "role", "sync", "flush", "config", "acl", "hold", "stall", "cluster", "sentinel",
    "backend",
];

impl EventKind {
    pub fn name(self) -> &'static str {
        KIND_NAMES[self as usize]
    }
}

#[derive(Clone, Debug)]
pub struct Event {
    /// Microseconds since the Unix epoch.
    pub at_us: i64,
    pub kind: EventKind,
    /// It has no control characters.
    pub text: Box<str>,
}

/// The events of each kind, oldest first.
struct EventLog([VecDeque<Event>; KIND_NAMES.len()]);

static EVENTS: Mutex<EventLog> = Mutex::new(EventLog::new());

/// Records an event, and logs it at `level`. It must not contain a secret. Prefer
/// [`event!`](crate::event).
pub fn record(kind: EventKind, level: Level, text: fmt::Arguments<'_>) {
    log::log(level, text);
    let event = Event::new(wall_clock_us(), kind, text.to_string());
    lock(&EVENTS).add(event);
}

/// Records an event that clients can cause at any rate. While they cause many, it is logged as
/// verbose, so that they cannot fill the disk.
pub fn record_limited(kind: EventKind, text: fmt::Arguments<'_>) {
    let is_frequent = lock(&EVENTS).is_frequent(kind, wall_clock_us());
    record(kind, if is_frequent { Level::Verbose } else { Level::Notice }, text);
}

/// Returns up to `count` events, newest first.
pub fn latest(count: usize) -> Vec<Event> {
    lock(&EVENTS).latest(count)
}

impl Event {
    fn new(at_us: i64, kind: EventKind, text: String) -> Event {
        let mut text = log::without_controls(text);
        if text.len() > TEXT_BYTES_MAX {
            let end = (0..TEXT_BYTES_MAX).rfind(|end| text.is_char_boundary(*end));
            text.replace_range(end.unwrap_or(0).., "...");
        }
        Event { at_us, kind, text: text.into() }
    }
}

impl EventLog {
    const fn new() -> EventLog {
        EventLog([const { VecDeque::new() }; KIND_NAMES.len()])
    }

    fn add(&mut self, event: Event) {
        let list = &mut self.0[event.kind as usize];
        if list.len() == EVENTS_PER_KIND {
            list.pop_front();
        }
        list.push_back(event);
    }

    /// Whether the last minute has filled the list of `kind`.
    fn is_frequent(&self, kind: EventKind, now_us: i64) -> bool {
        const MINUTE_US: i64 = 60_000_000;
        let list = &self.0[kind as usize];
        list.len() == EVENTS_PER_KIND && now_us - list[0].at_us < MINUTE_US
    }

    fn latest(&self, count: usize) -> Vec<Event> {
        let mut events: Vec<&Event> = self.0.iter().flatten().collect();
        events.cold_sort_by_key(|event| event.at_us);
        events.into_iter().rev().take(count).cloned().collect()
    }
}

/// Records and logs an event, given the names of its [`EventKind`] and its [`Level`].
#[macro_export]
macro_rules! event {
    ($kind:ident, $level:ident, $($text:tt)*) => {
        $crate::events::record(
            $crate::events::EventKind::$kind,
            $crate::log::Level::$level,
            format_args!($($text)*),
        )
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_events_do_not_displace_rare_ones() {
        let mut log = EventLog::new();
        log.add(Event::new(0, EventKind::Role, "promoted".to_owned()));
        for at_us in 1..=1000 {
            log.add(Event::new(at_us, EventKind::Flush, "flushed".to_owned()));
        }
        let times: Vec<i64> = log.latest(usize::MAX).iter().map(|event| event.at_us).collect();
        assert_eq!(times, Vec::from_iter((951..=1000).rev().chain([0])));
        assert!(log.is_frequent(EventKind::Flush, 1001));
        assert!(!log.is_frequent(EventKind::Flush, 61_000_000));
        assert!(!log.is_frequent(EventKind::Role, 1001));
    }

    #[test]
    fn a_text_is_escaped_and_cut_between_characters() {
        let event = Event::new(0, EventKind::Hold, format!("\n{}", "ü".repeat(1000)));
        assert_eq!(&*event.text, format!("\\n{}...", "ü".repeat(198)));
    }
}
