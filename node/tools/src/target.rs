//! What `import` and `restore` both need of the deployment that they write to.

use std::collections::BTreeMap;

use ringfort_client::Info;
use ringfort_client::terminal::{counted, quoted};
use ringfort_resp::Value;
use ringfort_routing::groups::scripts::PREFIX;

use crate::deployment::{Batch, Deployment};
use crate::error::{Error, Result};
use crate::server::{calls_of, refusal};

/// Values above this size are written in parts, so that no command stalls a server.
pub const WHOLE_BYTES_MAX: usize = 4 << 20;

/// Whether `key` is part of the slot map that proxies keep on their backends. It describes the
/// deployment that it is stored in, so it is not copied.
pub fn is_proxy_state(key: &[u8]) -> bool {
    key.starts_with(PREFIX)
}

/// Fails unless the target is writable and has all `databases`.
pub fn check_usable(target: &mut Deployment, databases: &[u32]) -> Result<()> {
    for primary in target.primaries() {
        if primary.info("replication")?.field("role") == Some("slave") {
            return Err(Error::new(format!("the target {} is a replica", primary.address)));
        }
        databases.iter().try_for_each(|database| primary.select(*database))?;
    }
    Ok(())
}

/// Fails if the target has keys: in the database that its URL selects, or else in any.
pub fn check_empty(target: &mut Deployment, advice: &str) -> Result<()> {
    match target.keys_by_database()?.values().sum() {
        0 => Ok(()),
        keys => {
            Err(Error::new(format!("the target has {} already", counted(keys, "key"))).and(advice))
        }
    }
}

/// Returns the number of keys that the target's primaries have evicted.
pub fn evictions(target: &mut Deployment) -> Result<u64> {
    target.primaries().iter_mut().map(|it| Ok(it.info("stats")?.number("evicted_keys"))).sum()
}

/// Returns the number of times that the target's primaries have flushed or swapped a database.
pub fn flushes(target: &mut Deployment) -> Result<u64> {
    let mut total = 0;
    for primary in target.primaries() {
        let commands = Info::of(&primary.ask(&["INFO", "commandstats"])?);
        total += calls_of(&commands, &["flushall", "flushdb", "swapdb"]);
    }
    Ok(total)
}

/// Whether keys of different slots can be on different servers.
pub fn is_sharded(target: &mut Deployment) -> Result<bool> {
    Ok(!target.members().is_empty() || !backends(target)?.is_empty())
}

/// Returns the number of flushes of each backend, if the target is a Ringfort proxy. A backend's
/// name changes if it restarts or fails over.
pub fn backends(target: &mut Deployment) -> Result<BTreeMap<String, u64>> {
    let mut backends = BTreeMap::new();
    for primary in target.primaries() {
        if primary.info("server")?.field("ringfort_role") == Some("proxy") {
            for (_, line) in primary.info("backends")?.fields() {
                let (name, flushes) = line.split_once(",flushes=").unwrap_or((line, ""));
                backends.insert(name.to_owned(), flushes.parse().unwrap_or(0));
            }
        }
    }
    Ok(backends)
}

/// Fails if the target has evicted keys since it reported `before`. It accepts every write then,
/// but does not keep them all.
pub fn check_evictions(target: &mut Deployment, before: u64) -> Result<()> {
    match evictions(target)?.saturating_sub(before) {
        0 => Ok(()),
        keys => Err(Error::new(format!(
            "the target has reached its maxmemory and evicted {}, so the copy is incomplete",
            counted(keys, "key")
        ))),
    }
}

pub fn load_library(target: &mut Deployment, code: &[u8]) -> Result<()> {
    for primary in target.primaries() {
        primary.call(&[&b"FUNCTION"[..], b"LOAD", b"REPLACE", code])?;
    }
    Ok(())
}

/// Adds the command that replaces `key` with a string.
pub fn push_string(batch: &mut Batch, key: &[u8], value: &[u8], expire_at: Option<i64>) {
    match expire_at {
        Some(at) => batch.push(
            key,
            &[b"SET", key, value, b"PXAT", itoa::Buffer::new().format(at.max(1)).as_bytes()],
        ),
        None => batch.push(key, &[b"SET", key, value]),
    }
}

/// Adds the command that replaces `key` with a DUMP payload.
pub fn push_payload(batch: &mut Batch, key: &[u8], payload: &[u8], expire_at: Option<i64>) {
    let mut digits = itoa::Buffer::new();
    let time = digits.format(expire_at.map_or(0, |at| at.max(1))).as_bytes();
    batch.push(key, &ringfort_core::propagation::recreate::restore(key, time, payload));
}

/// Whether one value can have caused `error`. Others, such as OOM, would affect all later keys.
pub fn is_about_value(error: &[u8]) -> bool {
    const CODES: [&[u8]; 4] = [b"ERR ", b"WRONGTYPE ", b"BUSYGROUP ", b"NOGROUP "];
    CODES.iter().any(|code| error.starts_with(code))
}

/// Fails if `reply`, to a command on `key`, is an error.
pub fn check_written(key: &[u8], reply: &Value) -> Result<()> {
    match reply {
        Value::Error(error) => {
            Err(refusal(&format!("the target refused the key {}", quoted(key)), error))
        }
        _ => Ok(()),
    }
}
