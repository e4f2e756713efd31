//! Detects writes that have no keyspace event, from the counters in a primary's INFO.

use ringfort_client::Info;

use super::event_classes::ClassCounts;
use crate::error::Result;
use crate::server::{Server, calls_of, total_of};

/// Commands that change whole databases or the function libraries. CONFIG SET may have turned the
/// events off and on again between two checks of the setting.
const GLOBAL_COMMANDS: [&str; 8] = [
    "config|set",
    "flushall",
    "flushdb",
    "swapdb",
    "function|load",
    "function|delete",
    "function|flush",
    "function|restore",
];

/// Commands that change a filter, a sketch or suggestions. Only a scan finds the key.
const FILTER_COMMANDS: [&str; 26] = [
    "bf.reserve",
    "bf.add",
    "bf.madd",
    "bf.insert",
    "bf.loadchunk",
    "cf.reserve",
    "cf.add",
    "cf.addnx",
    "cf.insert",
    "cf.insertnx",
    "cf.del",
    "cf.compact",
    "cf.loadchunk",
    "cms.initbydim",
    "cms.initbyprob",
    "cms.incrby",
    "cms.merge",
    "topk.reserve",
    "topk.add",
    "topk.incrby",
    "tdigest.create",
    "tdigest.reset",
    "tdigest.add",
    "tdigest.merge",
    "ft.sugadd",
    "ft.sugdel",
];

/// Commands that change the definitions of search. A cluster's shards get the last one instead.
const SEARCH_COMMANDS: [&str; 11] = [
    "ft.create",
    "ft.alter",
    "ft.drop",
    "ft.dropindex",
    "ft.aliasadd",
    "ft.aliasupdate",
    "ft.aliasdel",
    "ft.synupdate",
    "ft.dictadd",
    "ft.dictdel",
    "_ft.install",
];

/// Commands that change a stream's consumer groups.
pub const GROUP_COMMANDS: [&str; 6] =
    ["xreadgroup", "xack", "xackdel", "xclaim", "xautoclaim", "xnack"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SilentWrites {
    None,
    /// There were writes without events, but those may still arrive.
    Suspected,
    ToStreams,
    /// There were writes without events, so the server is probably not configured to send them.
    Unexplained,
    Global,
}

#[derive(Clone, Copy, Default)]
pub struct Counters {
    /// The changes since the last save, and its time.
    changes: (u64, u64),
    global_calls: u64,
    group_calls: u64,
    class_calls: ClassCounts,
    events: u64,
    /// Whether INFO lacks some of the counters, so that their zeros prove nothing.
    pub is_incomplete: bool,
}

impl Counters {
    /// `events` is the number of keyspace events so far.
    pub fn read(server: &mut Server, events: u64) -> Result<Counters> {
        // A command between the two reads counts as a change only after it counts as a call.
        let persistence = server.info("persistence")?;
        let commands = Info::of(&server.ask(&["INFO", "commandstats"])?);
        // Applications commonly repeat FT.CREATE, and ignore that the index exists.
        let search_calls = calls_of(&commands, &SEARCH_COMMANDS).saturating_sub(total_of(
            &commands,
            &SEARCH_COMMANDS,
            "failed_calls",
        ));
        // The INFO above has been counted, so a server with command statistics lists some.
        let has_calls = commands.fields().any(|(name, _)| name.starts_with("cmdstat_"));
        let has_changes = persistence.field("rdb_changes_since_last_save").is_some();
        Ok(Counters {
            changes: (
                persistence.number("rdb_changes_since_last_save"),
                persistence.number("rdb_last_save_time"),
            ),
            global_calls: calls_of(&commands, &GLOBAL_COMMANDS)
                + calls_of(&commands, &FILTER_COMMANDS)
                + search_calls,
            group_calls: calls_of(&commands, &GROUP_COMMANDS),
            class_calls: ClassCounts::of_calls(&commands),
            events,
            is_incomplete: !has_calls || !has_changes,
        })
    }

    pub fn has_group_calls(&self) -> bool {
        self.group_calls > 0
    }
}

/// Compares the readings of one primary.
pub struct Detector {
    /// The oldest is first.
    readings: [Counters; 3],
    initial_class_calls: ClassCounts,
}

impl Detector {
    pub fn new(first: Counters) -> Detector {
        Detector { readings: [first; 3], initial_class_calls: first.class_calls }
    }

    /// Whether `events` has none of a class whose commands the primary has run.
    pub fn misses_class(&self, events: &ClassCounts) -> bool {
        let [.., last] = &self.readings;
        events.lacks_class(&self.initial_class_calls, &last.class_calls)
    }

    pub fn check(&mut self, now: Counters) -> SilentWrites {
        let [first, second, last] = self.readings;
        self.readings = [second, last, now];
        // The counters are not read at one instant, so the intervals around a change count too.
        let is_silent =
            |since: Counters| (since.events, since.group_calls) == (now.events, now.group_calls);
        if now.global_calls != last.global_calls {
            SilentWrites::Global
        } else if last.changes.0 > second.changes.0
            && is_silent(first)
            && first.global_calls == now.global_calls
        {
            SilentWrites::Unexplained
        } else if now.changes != last.changes && now.group_calls != second.group_calls {
            SilentWrites::ToStreams
        } else if now.changes.0 > last.changes.0 && is_silent(second) {
            SilentWrites::Suspected
        } else {
            SilentWrites::None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::SilentWrites::*;
    use super::*;

    /// Each reading is the number of changes, of events, and of calls of group commands.
    fn check(readings: &[[u64; 3]]) -> Vec<SilentWrites> {
        let mut detector = Detector::new(Counters::default());
        let counters = |[changes, events, group_calls]: [u64; 3]| Counters {
            changes: (changes, 0),
            global_calls: 0,
            group_calls,
            class_calls: ClassCounts::default(),
            events,
            is_incomplete: false,
        };
        readings.iter().map(|it| detector.check(counters(*it))).collect()
    }

    #[test]
    fn an_event_explains_a_change_in_the_interval_before_or_after() {
        assert_eq!(check(&[[1, 0, 0], [1, 1, 0], [1, 1, 0]]), [Suspected, None, None]);
        assert_eq!(check(&[[0, 1, 0], [1, 1, 0], [1, 1, 0]]), [None; 3]);
        assert_eq!(check(&[[1, 0, 0], [1, 0, 0], [1, 0, 0]]), [Suspected, Unexplained, None]);
    }

    #[test]
    fn group_commands_count_only_if_they_change_something() {
        assert_eq!(
            check(&[[0, 0, 5], [0, 0, 9], [1, 0, 9], [1, 0, 9]]),
            [None, None, ToStreams, None]
        );
    }
}
