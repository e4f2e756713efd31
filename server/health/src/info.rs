//! The reply to INFO.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};

use ringfort_resp::Value;

/// The text of INFO sections.
#[derive(Clone, Debug, Default)]
pub struct Info(String);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProcessKind {
    Primary,
    Replica,
    Sentinel,
    Proxy,
}

impl ProcessKind {
    pub fn name(self) -> &'static str {
        match self {
            ProcessKind::Primary => "primary",
            ProcessKind::Replica => "replica",
            ProcessKind::Sentinel => "sentinel",
            ProcessKind::Proxy => "proxy",
        }
    }
}

impl Info {
    pub fn new(text: impl Into<String>) -> Info {
        Info(text.into())
    }

    pub fn of(reply: &Value) -> Info {
        Info::new(String::from_utf8_lossy(reply.bytes().unwrap_or_default()))
    }

    /// Adds a field that another command has returned.
    pub fn add(&mut self, name: &str, value: impl Display) {
        let _ = write!(self.0, "\r\n{name}:{value}");
    }

    /// Whether the server has not sent even the heading of a section.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the names and values of the fields.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once(':'))
    }

    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields().find(|(own, _)| *own == name).map(|(_, value)| value)
    }

    pub fn has(&self, name: &str, value: &str) -> bool {
        self.field(name) == Some(value)
    }

    /// Returns a numeric field, or 0 if it is absent.
    pub fn number(&self, name: &str) -> u64 {
        self.field(name).and_then(|value| value.parse().ok()).unwrap_or(0)
    }

    /// Returns the values of the numbered fields of one kind, such as `slave0` and `slave1`.
    pub fn records(&self, kind: &str) -> impl Iterator<Item = &str> {
        let is_of_kind = move |name: &str| {
            name.strip_prefix(kind).is_some_and(|number| number.parse::<u32>().is_ok())
        };
        self.fields().filter(move |(name, _)| is_of_kind(name)).map(|(_, value)| value)
    }

    /// Returns `standalone`, `cluster` or `sentinel`, from the section `server`.
    pub fn mode(&self) -> &str {
        self.field("redis_mode").or(self.field("server_mode")).unwrap_or("standalone")
    }

    pub fn is_ringfort(&self) -> bool {
        self.field("ringfort_version").is_some()
    }

    /// Needs the sections `server` and `replication`.
    pub fn kind(&self) -> ProcessKind {
        if self.mode() == "sentinel" {
            ProcessKind::Sentinel
        } else if self.has("ringfort_role", "proxy") {
            ProcessKind::Proxy
        } else if self.has("role", "slave") {
            ProcessKind::Replica
        } else {
            ProcessKind::Primary
        }
    }

    /// Returns the memory that a node compares with `maxmemory`.
    pub fn counted_memory_bytes(&self) -> u64 {
        if self.field("mem_counted_for_evict").is_some() {
            return self.number("mem_counted_for_evict");
        }
        self.number("used_memory").saturating_sub(self.number("mem_not_counted_for_evict"))
    }

    /// Returns the number of keys in each database that has any, from the section `keyspace`.
    pub fn keys_by_database(&self) -> BTreeMap<u32, u64> {
        let size_of = |(field, stats): (&str, &str)| -> Option<(u32, u64)> {
            Some((field.strip_prefix("db")?.parse().ok()?, attribute(stats, "keys")?.parse().ok()?))
        };
        self.fields().filter_map(size_of).collect()
    }
}

/// Returns the value of `name` in an INFO field of the form `name=value,name=value`.
pub fn attribute<'a>(field: &'a str, name: &str) -> Option<&'a str> {
    field.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}
