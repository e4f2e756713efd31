//! Finds the keys and indexes that a node of another kind or release could not hold.
//!
//! A slot moves to such a node key by key, so a key that it rejects would leave the slot open.

use std::collections::BTreeSet;

use ringfort_client::terminal::quoted;
use ringfort_client::text;
use ringfort_store::rdb::dump::VALKEY_VERSIONS;

use super::contents::{ContentScan, Example, KeyKind, payload_version};
use super::migrate::Migration;
use super::move_back;
use super::session::Session;
use crate::error::{Error, Result};
use crate::members::Member;
use crate::server::Server;

/// Every supported server has these types.
const BASIC_TYPES: [&str; 6] = ["string", "list", "set", "zset", "hash", "stream"];

/// The other types, each with a command that a server has if it can load them. Valkey's BF commands
/// have a type of their own, so a command that only Redis's module has stands for Bloom filters.
const COMMANDS_BY_TYPE: [(&str, &str); 9] = [
    ("ReJSON-RL", "json.set"),
    ("MBbloom--", "cf.add"),
    ("MBbloomCF", "cf.add"),
    ("CMSk-TYPE", "cms.incrby"),
    ("TopK-TYPE", "topk.add"),
    ("TDIS-TYPE", "tdigest.add"),
    ("trietype0", "ft.sugadd"),
    ("TSDB-TYPE", "ts.add"),
    ("vectorset", "vadd"),
];

/// The last RDB version that Redis and Valkey share.
const SHARED_VERSION_MAX: u16 = 11;

/// Fails if the shard that receives `migration` lacks an index of its source, or cannot hold one of
/// its keys.
pub fn check(session: &mut Session, migration: &Migration) -> Result<()> {
    let Migration { from, to, slots, .. } = migration;
    let versions = session.server(from)?.versions()?;
    let is_other_server = session.server(to)?.versions()? != versions;
    let replicas = successors_with_other_versions(session, to, &versions)?;
    if !is_other_server && replicas.is_empty() {
        return Ok(());
    }
    let is_importing = !from.importing.is_empty();
    let examples = ContentScan { server: session.server(from)?, is_importing }.run(slots)?;
    if is_other_server {
        check_indexes(session, from, to)?;
        let is_open = from.migrating.iter().any(|(slot, _)| slots.contains(slot));
        let advice = if is_open {
            move_back::ADVICE
        } else {
            "Delete or convert such keys, or upgrade that node"
        };
        for (kind, example) in &examples {
            let receiver = session.server(to)?;
            let obstacle = match missing_feature(receiver, kind)? {
                None => unreadable_version(receiver, example)?,
                missing => missing,
            };
            if let Some(obstacle) = obstacle {
                let key = quoted(&example.key);
                let error =
                    format!("the key {key} {obstacle}, so it cannot move from {from} to {to}");
                return Err(Error::new(error).and(advice));
            }
        }
    }
    for replica in &replicas {
        for (kind, example) in &examples {
            if let Some(obstacle) = missing_feature(session.server(replica)?, kind)? {
                let key = quoted(&example.key);
                let error = format!(
                    "the key {key} {obstacle}, so it would be lost if {replica} took over from {to}"
                );
                return Err(Error::new(error)
                    .and("Remove that replica, or give it 'cluster-replica-no-failover yes'"));
            }
        }
    }
    Ok(())
}

/// Returns the running replicas of `primary` that may take over, and do not have these `versions`.
fn successors_with_other_versions(
    session: &mut Session,
    primary: &Member,
    versions: &BTreeSet<String>,
) -> Result<Vec<Member>> {
    let mut replicas = session.view()?;
    replicas.retain(|it| it.primary.as_ref() == Some(&primary.id));
    replicas.retain(|it| !it.refuses_failover && !it.has_failed && !it.is_replaced);
    // A replica that is down does not hold up a migration.
    replicas
        .retain(|it| session.server(it).and_then(Server::versions).is_ok_and(|it| it != *versions));
    Ok(replicas)
}

fn check_indexes(session: &mut Session, from: &Member, to: &Member) -> Result<()> {
    // Ringfort nodes pass their definitions on.
    if session.server(from)?.is_ringfort()? && session.server(to)?.is_ringfort()? {
        return Ok(());
    }
    let needed = indexes(session.server(from)?)?;
    let present = indexes(session.server(to)?)?;
    let Some(name) = needed.difference(&present).next() else { return Ok(()) };
    let error =
        Error::new(format!("{to} lacks the search index {} of {from}", quoted(name.as_bytes())));
    Err(error.and("Create it there, or drop it"))
}

/// A server without search has no indexes.
fn indexes(server: &mut Server) -> Result<BTreeSet<String>> {
    server.select(0)?;
    let names = server.ask(&["FT._LIST"])?;
    Ok(names.members().iter().map(|name| text(name).into_owned()).collect())
}

/// Says what a key of this `kind` has that `server` does not support.
fn missing_feature(server: &mut Server, kind: &KeyKind) -> Result<Option<String>> {
    let KeyKind { database, type_name, has_field_ttls } = kind;
    match server.select(*database) {
        Err(error) if error.is_temporary() => return Err(error),
        Err(_) => return Ok(Some(format!("is in database {database}"))),
        Ok(()) => {}
    }
    let has_type = match COMMANDS_BY_TYPE.iter().find(|(name, _)| name == type_name) {
        Some((_, command)) => has_command(server, command)?,
        None => BASIC_TYPES.contains(&type_name.as_str()),
    };
    if !has_type {
        return Ok(Some(format!("has the type {type_name}")));
    }
    let lacks_field_ttls = *has_field_ttls && !has_command(server, "hexpire")?;
    Ok(lacks_field_ttls.then(|| "has field TTLs".to_owned()))
}

fn has_command(server: &mut Server, name: &str) -> Result<bool> {
    let reply = server.call(&["COMMAND", "INFO", name])?;
    Ok(reply.members().iter().any(|command| !command.members().is_empty()))
}

/// Says why `server` would reject the payload of `example`. Ringfort reads every version.
fn unreadable_version(server: &mut Server, example: &Example) -> Result<Option<String>> {
    if server.is_ringfort()? {
        return Ok(None);
    }
    // Unlike DUMP, this needs no key.
    let own = payload_version(&server.ask(&["FUNCTION", "DUMP"])?);
    let Some((version, own)) = example.version.zip(own) else { return Ok(None) };
    let is_same_family = VALKEY_VERSIONS.contains(&version) == VALKEY_VERSIONS.contains(&own);
    let is_readable = version <= own && (is_same_family || version <= SHARED_VERSION_MAX);
    Ok((!is_readable).then(|| format!("is sent in RDB version {version}")))
}
