//! The state that groups store for the proxies, and the Lua scripts that read and write it
//! atomically. The scripts run on Redis 5 and later, Valkey and Ringfort.
//!
//! All state is in three hashes that share a hash tag. A group's only role in the protocol is to
//! run these scripts.

use ringfort_resp::Value;

use super::record::{Epoch, SlotRecord};
use super::slot::Slot;

/// The prefix of the keys in which the proxies store their own state at a backend. They are not
/// client data and are never moved.
pub const PREFIX: &[u8] = ringfort_resp::slot::PROXY_KEY_PREFIX;

/// The keys in which the proxies store their slot table, leases and shared state at each backend
/// group.
pub const KEYS: [&str; 3] =
    ["{ringfort-proxy}:slots", "{ringfort-proxy}:leases", "{ringfort-proxy}:state"];

const LEASE: &str = concat!(include_str!("begin.lua"), include_str!("lease.lua"));
const CHANGE: &str = concat!(include_str!("begin.lua"), include_str!("change.lua"));
const SURVEY: &str = concat!(include_str!("begin.lua"), include_str!("survey.lua"));
const REMOVE: &str = concat!(include_str!("begin.lua"), include_str!("remove.lua"));

type Command = Vec<Vec<u8>>;

/// The role that a proxy requests when it renews its lease at a backend group: plain user, slot
/// mover, or leaving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseRole {
    User,
    /// The proxy asks to be the only one that moves slots away from the backend group.
    Mover,
    /// The proxy is shutting down and releases its lease.
    Gone,
}

/// A version of the slot table that a backend group stores for the proxies. `life` identifies the
/// table's incarnation, which changes when another process becomes the primary or the group loses
/// its data. Versions of different incarnations are not comparable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableVersion {
    pub life: String,
    pub number: u64,
}

impl TableVersion {
    /// Returns the ID of the backend primary process that wrote this version of the slot table.
    pub fn run(&self) -> &str {
        self.life.split(':').next().unwrap_or_default()
    }

    /// Parses a slot table version from the first two elements of a Lua script's reply.
    fn read(reply: &Value) -> Option<TableVersion> {
        match reply.members() {
            [life, Value::Integer(number), ..] => {
                let life = String::from_utf8_lossy(life.bytes()?).into_owned();
                Some(TableVersion { life, number: (*number).try_into().ok()? })
            }
            _ => None,
        }
    }
}

fn script(text: &str, keys: &[Vec<u8>], lease_ms: u64, words: Vec<String>) -> Command {
    let ours = KEYS.iter().map(|key| key.as_bytes().to_vec());
    let count = (KEYS.len() + keys.len()).to_string();
    let head = [b"EVAL".to_vec(), text.into(), count.into()];
    let words = [lease_ms.to_string()].into_iter().chain(words).map(String::into_bytes);
    head.into_iter().chain(ours).chain(keys.iter().cloned()).chain(words).collect()
}

/// Builds the EVAL that acquires, renews or releases the lease of proxy `id` at a backend group.
/// `known` is the latest slot table version that the proxy has seen, and `in_force` is the version
/// number that it acknowledges, in the same incarnation.
pub fn lease(
    lease_ms: u64,
    id: &str,
    in_force: u64,
    known: &TableVersion,
    part: LeaseRole,
) -> Command {
    let part = match part {
        LeaseRole::User => "guest",
        LeaseRole::Mover => "mover",
        LeaseRole::Gone => "gone",
    };
    let words = [id, &known.life, &in_force.to_string(), &known.number.to_string(), part];
    script(LEASE, &[], lease_ms, words.map(str::to_owned).into())
}

#[derive(Clone, Debug, PartialEq)]
pub struct Lease<'a> {
    pub version: TableVersion,
    pub is_mover: bool,
    /// The slot table in a lease renewal's reply, as alternating slot numbers and ownership
    /// records. Empty if the proxy already knew this version.
    pub records: &'a [Value],
}

impl Lease<'_> {
    pub fn read(reply: &Value) -> Option<Lease<'_>> {
        let version = TableVersion::read(reply)?;
        match reply.members() {
            [_, _, Value::Integer(is_mover), records] => {
                Some(Lease { version, is_mover: *is_mover == 1, records: records.members() })
            }
            _ => None,
        }
    }
}

/// The compare-and-swap condition that a slot's stored ownership record must meet to be replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    None,
    Older,
    Exactly(Epoch),
}

pub fn change(lease_ms: u64, changes: &[(Slot, Expected, SlotRecord)]) -> Command {
    let words = changes.iter().flat_map(|(slot, expected, record)| {
        let expected = match expected {
            Expected::None => "0".to_owned(),
            Expected::Older => "*".to_owned(),
            Expected::Exactly(epoch) => epoch.to_string(),
        };
        [slot.to_string(), expected, record.to_string()]
    });
    script(CHANGE, &[], lease_ms, words.collect())
}

#[derive(Clone, Debug, PartialEq)]
pub struct Changed {
    pub version: TableVersion,
    pub written: Vec<Slot>,
}

impl Changed {
    pub fn read(reply: &Value) -> Option<Changed> {
        let version = TableVersion::read(reply)?;
        let slot = |word: &Value| Slot::new(std::str::from_utf8(word.bytes()?).ok()?.parse().ok()?);
        let written = reply.members().get(2)?.members().iter().filter_map(slot).collect();
        Some(Changed { version, written })
    }
}

pub fn survey(lease_ms: u64, version: &TableVersion) -> Command {
    script(SURVEY, &[], lease_ms, vec![version.life.clone(), version.number.to_string()])
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Survey {
    /// The slot table version asked about belongs to an earlier incarnation: the backend group has
    /// since failed over or lost its data.
    Outlived,
    /// The number of proxies that have not, or may not have, acknowledged a slot table version.
    Waiting(u64),
    /// All proxies with a lease at the backend group have acknowledged a slot table version.
    /// Contains their IDs.
    Settled(Vec<String>),
}

impl Survey {
    pub fn read(reply: &Value) -> Option<Survey> {
        match reply.members() {
            [Value::Integer(0), ids] => {
                let ids = ids.members().iter().filter_map(Value::bytes);
                let ids = ids.map(|id| String::from_utf8_lossy(id).into_owned());
                Some(Survey::Settled(ids.collect()))
            }
            [Value::Integer(waiting), _] => {
                Some(u64::try_from(*waiting).map_or(Survey::Outlived, Survey::Waiting))
            }
            _ => None,
        }
    }
}

/// Builds the EVAL that deletes stale keys at a backend group during a slot move. Each key is
/// deleted only if its slot's ownership record still has the epoch (version) paired with the key.
/// `lease_ms` is the duration of proxy leases, which every script takes.
pub fn remove(lease_ms: u64, keys: &[(Vec<u8>, Epoch)]) -> Command {
    let words = keys.iter().flat_map(|(key, epoch)| [Slot::of(key).to_string(), epoch.to_string()]);
    let names: Vec<Vec<u8>> = keys.iter().map(|(key, _)| key.clone()).collect();
    script(REMOVE, &names, lease_ms, words.collect())
}

/// Builds the CLIENT KILL command for the connection with this client ID.
pub fn kill(client: i64) -> Command {
    [&b"CLIENT"[..], b"KILL", b"ID", client.to_string().as_bytes()].map(<[u8]>::to_vec).into()
}

/// Builds the SCAN command that continues at `cursor`.
pub fn scan(cursor: &[u8]) -> Command {
    const COUNT: &[u8] = b"1000";
    [&b"SCAN"[..], cursor, b"COUNT", COUNT].map(<[u8]>::to_vec).into()
}

/// Builds the EVAL that counts a group's keys, without the proxies' own.
pub fn count_keys() -> Command {
    const COUNT_KEYS: &str = "return redis.call('DBSIZE') - redis.call('EXISTS', unpack(KEYS))";
    script(COUNT_KEYS, &[], 0, Vec::new())
}

/// A reply to SCAN, without the proxies' own keys.
pub struct Page<'a> {
    pub cursor: &'a [u8],
    pub keys: Vec<&'a [u8]>,
}

impl Page<'_> {
    pub fn read(reply: &Value) -> Option<Page<'_>> {
        let [cursor, keys] = reply.members() else { return None };
        let keys = keys.members().iter().filter_map(Value::bytes);
        let keys = keys.filter(|key| !key.starts_with(PREFIX)).collect();
        Some(Page { cursor: cursor.bytes()?, keys })
    }
}
