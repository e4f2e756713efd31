//! Finds classes of keyspace events that a source does not send, if it hides its setting.
//!
//! The other classes still have events, so the source's count of changes reveals nothing. But the
//! calls of a class's commands then rise without any of its events. That is no proof, because a
//! command may change nothing, so it only causes a last scan.

use ringfort_client::Info;

use crate::server::calls_of;

struct EventClass {
    /// Pops are left out, because clients poll with them.
    commands: &'static [&'static str],
    /// The events that no command is named after.
    other_events: &'static [&'static str],
}

/// The classes `g`, `$`, `l`, `s`, `h`, `z`, `t` and `d` of `notify-keyspace-events`.
const CLASSES: [EventClass; 8] = [
    EventClass {
        commands: &[
            "del",
            "unlink",
            "expire",
            "pexpire",
            "expireat",
            "pexpireat",
            "persist",
            "rename",
            "renamenx",
            "restore",
            "copy",
            "move",
        ],
        other_events: &["rename_from", "copy_to", "move_from"],
    },
    EventClass {
        commands: &[
            "set",
            "setex",
            "psetex",
            "setnx",
            "mset",
            "msetnx",
            "getset",
            "append",
            "setrange",
            "setbit",
            "incr",
            "incrby",
            "decr",
            "decrby",
            "incrbyfloat",
            "pfadd",
        ],
        other_events: &[],
    },
    EventClass {
        commands: &["lpush", "rpush", "linsert", "lset", "lrem", "ltrim"],
        other_events: &[],
    },
    EventClass {
        commands: &["sadd", "srem", "sinterstore", "sunionstore", "sdiffstore"],
        other_events: &[],
    },
    EventClass {
        commands: &["hset", "hmset", "hsetnx", "hsetex", "hdel", "hincrby", "hincrbyfloat"],
        other_events: &[],
    },
    EventClass {
        commands: &["zadd", "zincrby", "zrem", "geoadd", "zinterstore", "zunionstore"],
        other_events: &["zincr"],
    },
    EventClass { commands: &["xadd", "xdel", "xtrim"], other_events: &[] },
    EventClass {
        commands: &["json.set", "json.del", "json.merge", "json.numincrby", "json.arrappend"],
        other_events: &[],
    },
];

/// A number of calls or of events for each class.
#[derive(Clone, Copy, Default)]
pub struct ClassCounts([u64; CLASSES.len()]);

impl ClassCounts {
    /// `commands` is a reply to `INFO commandstats`.
    pub fn of_calls(commands: &Info) -> ClassCounts {
        ClassCounts(CLASSES.map(|class| calls_of(commands, class.commands)))
    }

    pub fn count_event(&mut self, event: &str) {
        let has_event = |class: &EventClass| {
            class.commands.contains(&event) || class.other_events.contains(&event)
        };
        if let Some(class) = CLASSES.iter().position(has_event) {
            self.0[class] += 1;
        }
    }

    /// Whether these events lack a class whose calls have changed from `first` to `last`.
    pub fn lacks_class(&self, first: &ClassCounts, last: &ClassCounts) -> bool {
        (0..CLASSES.len()).any(|class| self.0[class] == 0 && first.0[class] != last.0[class])
    }
}
