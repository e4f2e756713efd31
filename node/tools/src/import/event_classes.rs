//! Finds classes of keyspace events that a source does not send, if it hides its setting.
//!
//! The other classes still have events, so the source's count of changes reveals nothing. But the
//! calls of a class's commands then rise without any of its events. That is no proof, because a
//! command may change nothing, so it only causes a last scan.

use ringfort_client::{Info, attribute};
use ringfort_commands::table::lookup::lookup_full;
use ringfort_commands::table::spec::Acl;
use ringfort_commands::table::{Flags, ProcessRole};

use super::silent_writes::GROUP_COMMANDS;

/// The classes `g`, `$`, `l`, `s`, `h`, `z`, `t` and `d` of `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EventClass {
    Generic,
    String,
    List,
    Set,
    Hash,
    SortedSet,
    Stream,
    Module,
}

const CLASSES: usize = EventClass::Module as usize + 1;

impl EventClass {
    /// Returns the class of a write command or of an event. Most events are named after a command.
    fn of(name: &str) -> Option<EventClass> {
        match name {
            "getdel" | "getex" | "delex" | "delifeq" | "rename_from" | "copy_to" | "move_from" => {
                return Some(EventClass::Generic);
            }
            "ts.incrby" | "ts.decrby" => return Some(EventClass::Generic),
            "ts.createrule:src" | "ts.deleterule:src" => return Some(EventClass::Module),
            "sort" | "sortstore" => return Some(EventClass::List),
            "zincr" | "zrembyscore" | "zrembyrank" | "zrembylex" => {
                return Some(EventClass::SortedSet);
            }
            _ => {}
        }
        let spec = lookup_full(ProcessRole::OfData, name.as_bytes())?;
        match spec.docs.group {
            _ if !spec.flags.contains(Flags::WRITE) => None,
            "generic" => Some(EventClass::Generic),
            "string" | "bitmap" | "hyperloglog" => Some(EventClass::String),
            "list" => Some(EventClass::List),
            "set" => Some(EventClass::Set),
            "hash" => Some(EventClass::Hash),
            "sorted-set" | "geo" => Some(EventClass::SortedSet),
            // These never have events, and are counted separately.
            "stream" if GROUP_COMMANDS.contains(&spec.name) => None,
            "stream" => Some(EventClass::Stream),
            _ => spec.acl.intersects(Acl::JSON | Acl::TIMESERIES).then_some(EventClass::Module),
        }
    }
}

/// A number of calls or of events for each class.
#[derive(Clone, Copy, Default)]
pub struct ClassCounts([u64; CLASSES]);

impl ClassCounts {
    /// `commands` is a reply to `INFO commandstats`.
    pub fn of_calls(commands: &Info) -> ClassCounts {
        let mut counts = ClassCounts::default();
        for (field, stats) in commands.fields() {
            let Some(name) = field.strip_prefix("cmdstat_") else { continue };
            let Some(class) = EventClass::of(name) else { continue };
            let calls: u64 = attribute(stats, "calls").and_then(|it| it.parse().ok()).unwrap_or(0);
            counts.0[class as usize] += calls;
            // An empty result deletes the destination, and its only event is `del`.
            if name.ends_with("store") || matches!(name, "sort" | "bitop") {
                counts.0[EventClass::Generic as usize] += calls;
            }
        }
        counts
    }

    pub fn count_event(&mut self, event: &str) {
        if let Some(class) = EventClass::of(event) {
            self.0[class as usize] += 1;
        }
    }

    /// Whether these events lack a class whose calls have changed from `first` to `last`.
    pub fn lacks_class(&self, first: &ClassCounts, last: &ClassCounts) -> bool {
        (0..CLASSES).any(|class| self.0[class] == 0 && first.0[class] != last.0[class])
    }
}

#[test]
fn every_write_of_a_data_type_has_a_class() {
    for (names, class) in [
        ("del getdel getex rename_from", Some(EventClass::Generic)),
        ("set bitfield pfmerge", Some(EventClass::String)),
        ("lpop blpop lmove sort", Some(EventClass::List)),
        ("spop smove", Some(EventClass::Set)),
        ("hset hexpire", Some(EventClass::Hash)),
        ("zpopmin zremrangebyscore geoadd zincr", Some(EventClass::SortedSet)),
        ("xadd xgroup|create", Some(EventClass::Stream)),
        ("json.set JSON.CLEAR ts.madd", Some(EventClass::Module)),
        ("get lrange flushall xack expired", None),
    ] {
        for name in names.split(' ') {
            assert_eq!(EventClass::of(name), class, "{name}");
        }
    }
}
