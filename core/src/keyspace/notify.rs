//! Keyspace events: their classes, and the buffer in which a worker collects them.
//!
//! Source: redis.io, "Redis keyspace notifications". The node publishes the collected events.

/// A set of event classes, the letters of `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventClasses(pub u32);

impl EventClasses {
    pub const NONE: EventClasses = EventClasses(0);
    /// K: publish to `__keyspace@<db>__:<key>`.
    pub const KEYSPACE: EventClasses = EventClasses(1 << 0);
    /// E: publish to `__keyevent@<db>__:<event>`.
    pub const KEYEVENT: EventClasses = EventClasses(1 << 1);
    pub const GENERIC: EventClasses = EventClasses(1 << 2);
    pub const STRING: EventClasses = EventClasses(1 << 3);
    pub const LIST: EventClasses = EventClasses(1 << 4);
    pub const SET: EventClasses = EventClasses(1 << 5);
    pub const HASH: EventClasses = EventClasses(1 << 6);
    pub const ZSET: EventClasses = EventClasses(1 << 7);
    pub const EXPIRED: EventClasses = EventClasses(1 << 8);
    pub const EVICTED: EventClasses = EventClasses(1 << 9);
    pub const STREAM: EventClasses = EventClasses(1 << 10);
    pub const KEY_MISS: EventClasses = EventClasses(1 << 11);
    pub const MODULE: EventClasses = EventClasses(1 << 13);
    pub const NEW: EventClasses = EventClasses(1 << 14);

    /// Each class with its letter, in the order CONFIG GET writes them.
    const LETTERS: [(EventClasses, char); 14] = [
        (EventClasses::GENERIC, 'g'),
        (EventClasses::STRING, '$'),
        (EventClasses::LIST, 'l'),
        (EventClasses::SET, 's'),
        (EventClasses::HASH, 'h'),
        (EventClasses::ZSET, 'z'),
        (EventClasses::EXPIRED, 'x'),
        (EventClasses::EVICTED, 'e'),
        (EventClasses::STREAM, 't'),
        (EventClasses::MODULE, 'd'),
        (EventClasses::NEW, 'n'),
        (EventClasses::KEYSPACE, 'K'),
        (EventClasses::KEYEVENT, 'E'),
        (EventClasses::KEY_MISS, 'm'),
    ];

    /// The classes that the letter `A` enables: all except key misses and new keys.
    pub const ALL: EventClasses = EventClasses(
        EventClasses::GENERIC.0
            | EventClasses::STRING.0
            | EventClasses::LIST.0
            | EventClasses::SET.0
            | EventClasses::HASH.0
            | EventClasses::ZSET.0
            | EventClasses::EXPIRED.0
            | EventClasses::EVICTED.0
            | EventClasses::STREAM.0
            | EventClasses::MODULE.0,
    );

    pub fn has(self, class: EventClasses) -> bool {
        self.0 & class.0 != 0
    }

    /// Parses a `notify-keyspace-events` value. Returns `None` if it contains an unknown letter.
    pub fn parse(letters: &str) -> Option<EventClasses> {
        letters.chars().try_fold(EventClasses::NONE, |classes, letter| {
            let class = match letter {
                'A' => EventClasses::ALL,
                _ => EventClasses::LETTERS.iter().find(|(_, known)| *known == letter)?.0,
            };
            Some(EventClasses(classes.0 | class.0))
        })
    }

    /// Formats the set as a `notify-keyspace-events` value, using the alias `A` where possible.
    pub fn letters(self) -> String {
        let all = self.0 & EventClasses::ALL.0 == EventClasses::ALL.0;
        let mut text = String::from(if all { "A" } else { "" });
        for (class, letter) in EventClasses::LETTERS {
            if self.has(class) && !(all && EventClasses::ALL.has(class)) {
                text.push(letter);
            }
        }
        text
    }
}

/// A keyspace event: the operation `name` was applied to `key`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    pub database: usize,
    pub name: &'static str,
    pub key: Box<[u8]>,
}

/// Events that have not been published yet, oldest first. Contains only enabled classes.
#[derive(Debug, Default)]
pub struct KeyEvents {
    pub list: Vec<KeyEvent>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn class_letters_parse_and_format_canonically() {
        for (given, canonical) in [
            ("", ""),
            ("KEA", "AKE"),
            ("Kx", "xK"),
            ("g$lshzxetdKE", "AKE"),
            ("KEm", "KEm"),
            ("En", "nE"),
        ] {
            assert_eq!(EventClasses::parse(given).unwrap().letters(), canonical, "{given}");
        }
        assert_eq!(EventClasses::parse("KEq"), None);
    }
}
