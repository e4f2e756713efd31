//! Keyspace events: their classes, and the buffer in which a worker collects them.
//!
//! Source: redis.io, "Redis keyspace notifications". The node publishes the collected events.

use crate::clients::pubsub::HeldMessage;

bitflags::bitflags! {
    /// A set of event classes, the letters of `notify-keyspace-events`.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct EventClasses: u32 {
        /// K: publish to `__keyspace@<db>__:<key>`.
        const KEYSPACE = 1 << 0;
        /// E: publish to `__keyevent@<db>__:<event>`.
        const KEYEVENT = 1 << 1;
        const GENERIC = 1 << 2;
        const STRING = 1 << 3;
        const LIST = 1 << 4;
        const SET = 1 << 5;
        const HASH = 1 << 6;
        const ZSET = 1 << 7;
        const EXPIRED = 1 << 8;
        const EVICTED = 1 << 9;
        const STREAM = 1 << 10;
        const KEY_MISS = 1 << 11;
        const MODULE = 1 << 13;
        const NEW = 1 << 14;
        /// o: a command has replaced a key's whole value.
        const OVERWRITTEN = 1 << 15;
        /// c: the new value has another type.
        const TYPE_CHANGED = 1 << 16;
        /// a: the events of Redis 8's arrays, which never occur here.
        const ARRAY = 1 << 17;
        const REPLACEMENTS = Self::OVERWRITTEN.bits() | Self::TYPE_CHANGED.bits();
        /// The classes that the letter `A` enables: all except key misses, new keys and
        /// replacements.
        const ALL = Self::GENERIC.bits() | Self::STRING.bits() | Self::LIST.bits()
            | Self::SET.bits() | Self::HASH.bits() | Self::ZSET.bits() | Self::EXPIRED.bits()
            | Self::EVICTED.bits() | Self::STREAM.bits() | Self::MODULE.bits();
    }
}

impl EventClasses {
    /// Each keyspace event class with its letter in `notify-keyspace-events`, in the order CONFIG
    /// GET writes them.
    const LETTERS: [(EventClasses, char); 17] = [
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
        (EventClasses::ARRAY, 'a'),
        (EventClasses::NEW, 'n'),
        (EventClasses::OVERWRITTEN, 'o'),
        (EventClasses::TYPE_CHANGED, 'c'),
        (EventClasses::KEYSPACE, 'K'),
        (EventClasses::KEYEVENT, 'E'),
        (EventClasses::KEY_MISS, 'm'),
    ];

    /// Parses a `notify-keyspace-events` value. Returns `None` if it contains an unknown letter.
    pub fn parse(letters: &str) -> Option<EventClasses> {
        letters.chars().try_fold(EventClasses::empty(), |classes, letter| {
            let class = match letter {
                'A' => EventClasses::ALL,
                _ => EventClasses::LETTERS.iter().find(|(_, known)| *known == letter)?.0,
            };
            Some(classes | class)
        })
    }

    /// Formats the set as a `notify-keyspace-events` value, using the alias `A` where possible.
    pub fn letters(self) -> String {
        let all = self.contains(EventClasses::ALL);
        let mut text = String::from(if all { "A" } else { "" });
        for (class, letter) in EventClasses::LETTERS {
            if self.contains(class) && !(all && EventClasses::ALL.contains(class)) {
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

/// A worker's keyspace events that have not been published yet, oldest first. Contains only classes
/// that `notify-keyspace-events` enables.
#[derive(Debug, Default)]
pub struct KeyEvents {
    pub list: Vec<KeyEvent>,
    /// The messages of an unfinished unit, each with the number of events that precede it.
    messages: Vec<(usize, HeldMessage)>,
    message_bytes: usize,
}

impl KeyEvents {
    /// Adds a message behind the events so far.
    pub fn push_message(&mut self, message: HeldMessage) {
        self.message_bytes += message.publication.bytes();
        self.messages.push((self.list.len(), message));
    }

    #[inline]
    pub fn messages(&self) -> &[(usize, HeldMessage)] {
        &self.messages
    }

    /// Returns the memory of the messages.
    pub fn message_bytes(&self) -> usize {
        self.message_bytes
    }

    pub fn take_messages(&mut self) -> Vec<(usize, HeldMessage)> {
        self.message_bytes = 0;
        std::mem::take(&mut self.messages)
    }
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
            ("Ecoa", "aocE"),
        ] {
            assert_eq!(EventClasses::parse(given).unwrap().letters(), canonical, "{given}");
        }
        assert_eq!(EventClasses::parse("KEq"), None);
    }
}
