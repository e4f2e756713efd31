//! Moves slots: atomically between Ringfort nodes, and key by key if either is another server.

use ringfort_client::terminal::quoted;
use ringfort_client::{field, text};
use ringfort_cluster::balance::ranges;
use ringfort_resp::Value;

use super::move_back;
use super::session::{Session, refused_for_now};
use crate::error::{Error, Result, retry};
use crate::members::Member;
use crate::progress::{Progress, Unit};
use crate::replies::Words;
use crate::server::{Server, integer};

/// The limits of one atomic migration, which an interruption may undo.
const PART_BYTES_MAX: u64 = 256 << 20;
const PART_SLOTS_MAX: usize = 1024;
const ATTEMPTS_MAX: usize = 3;

/// The keys and the timeout of one MIGRATE. The timeout is below the connection's own.
const MIGRATE_KEYS: usize = 100;
const MIGRATE_TIMEOUT_MS: &str = "20000";

/// The work of moving an empty slot, in bytes of data that take as long.
const SLOT_WORK: u64 = 16 << 10;

pub struct Migration {
    pub from: Member,
    pub to: Member,
    /// In ascending order.
    pub slots: Vec<u16>,
    /// The estimated size of each of `slots`.
    pub bytes: Vec<u64>,
}

impl Migration {
    /// `bytes` is indexed by slot.
    pub fn new(from: &Member, to: &Member, slots: Vec<u16>, bytes: &[u64]) -> Migration {
        let bytes = slots.iter().map(|slot| bytes[usize::from(*slot)]).collect();
        Migration { from: from.clone(), to: to.clone(), slots, bytes }
    }
}

pub fn all(session: &mut Session, migrations: &[&Migration]) -> Result<()> {
    let work = |bytes: &[u64]| bytes.iter().map(|it| it + SLOT_WORK).sum::<u64>();
    let progress = Progress::new(
        "Moving slots",
        Unit::Work,
        migrations.iter().map(|it| work(&it.bytes)).sum(),
    );
    for Migration { from, to, slots, bytes } in migrations {
        let is_atomic = retry(session.wait, || is_atomic(session, from, to))?;
        let mut start = 0;
        while start < slots.len() {
            let mut total = 0;
            let fitting = bytes[start..].iter().take(PART_SLOTS_MAX).take_while(|it| {
                total += **it;
                is_atomic && total <= PART_BYTES_MAX
            });
            let part = start..start + fitting.count().max(1);
            match is_atomic {
                true => move_atomically(session, from, to, &slots[part.clone()])?,
                false => retry(session.wait, || move_keys(session, from, to, slots[start]))?,
            }
            progress.advance(work(&bytes[part.clone()]));
            start = part.end;
        }
    }
    Ok(())
}

fn is_atomic(session: &mut Session, from: &Member, to: &Member) -> Result<bool> {
    let view = session.view()?;
    let mut is_able = |node| -> Result<bool> {
        let node = &session.current_primary(&view, node)?;
        let is_ringfort = session.server(node)?.is_ringfort()?;
        // Keys of an open slot are on both nodes already.
        Ok(is_ringfort && session.own_view(node)?.open_slots().next().is_none())
    };
    Ok(is_able(from)? && is_able(to)?)
}

/// `--wait` does not limit a migration that is under way, because that takes as long as its data.
fn move_atomically(session: &mut Session, from: &Member, to: &Member, slots: &[u16]) -> Result<()> {
    let mut attempts = 0;
    retry(session.wait, || {
        let view = session.view()?;
        let source = session.current_primary(&view, from)?;
        let target = session.current_primary(&view, to)?;
        session.check_no_migration(&source)?;
        let owned = session.own_view(&target)?;
        if slots.iter().all(|slot| owned.owns(*slot)) {
            return Ok(());
        }
        if attempts == ATTEMPTS_MAX {
            let newest = session.migrations(&source)?.into_iter().next().unwrap_or(Value::Null);
            let reason = field(&newest, "message").map(text).unwrap_or_default();
            return Err(Error::new(format!(
                "the migration from {source} to {target} has failed: {reason}"
            )));
        }
        let mut words = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE"].map(String::from).to_vec();
        words.extend(ranges(slots).flat_map(|(first, last)| [first.to_string(), last.to_string()]));
        words.extend(["NODE".to_owned(), target.id]);
        if let Value::Error(error) = session.server(&source)?.ask(&words)? {
            return Err(refused_for_now(&source, "CLUSTER MIGRATESLOTS", &error));
        }
        attempts += 1;
        Err(Error::in_progress(format!("{source} is migrating slots")))
    })
}

/// Moves one slot with MIGRATE. Every step can be repeated.
fn move_keys(session: &mut Session, from: &Member, to: &Member, slot: u16) -> Result<()> {
    if !session.own_view(to)?.owns(slot) {
        session.set_slot(to, slot, &["IMPORTING", &from.id])?;
        session.set_slot(from, slot, &["MIGRATING", &to.id])?;
        KeyMover::new(session, to, slot)?.move_all(session.server(from)?)?;
        // The source deletes what is left once the target claims the slot.
        if has_keys(session, from, slot)? {
            return Err(Error::temporary(format!("{from} still has keys in slot {slot}")));
        }
        session.set_slot(to, slot, &["NODE", &to.id])?;
    }
    match session.set_slot(from, slot, &["NODE", &to.id]) {
        // A primary that has lost its last slot may have become a replica.
        Err(_) if session.own_view(from)?.primary.is_some() => Ok(()),
        outcome => outcome,
    }
}

/// Moves the keys of one slot to one node.
pub struct KeyMover {
    slot: String,
    ip: String,
    port: String,
    /// The arguments with which MIGRATE authenticates.
    credentials: Vec<Vec<u8>>,
}

impl KeyMover {
    pub fn new(session: &mut Session, to: &Member, slot: u16) -> Result<KeyMover> {
        let target = session.own_view(to)?;
        let credentials = match (session.access.user.clone(), session.access.password.clone()) {
            (Some(user), password) => vec![b"AUTH2".to_vec(), user, password.unwrap_or_default()],
            (None, Some(password)) => vec![b"AUTH".to_vec(), password],
            (None, None) => Vec::new(),
        };
        Ok(KeyMover {
            slot: slot.to_string(),
            ip: target.ip,
            port: target.port.to_string(),
            credentials,
        })
    }

    /// The owner serves a key while it has it, so its copy replaces any on the target.
    fn move_all(&self, owner: &mut Server) -> Result<()> {
        self.move_keys(owner, &[b"REPLACE"]).map(drop).map_err(|error| match error.is_temporary() {
            true => error,
            false => error.and(move_back::ADVICE),
        })
    }

    /// Returns the keys that stay, because the target has them too.
    pub fn move_unless_present(&self, source: &mut Server) -> Result<Words> {
        self.move_keys(source, &[])
    }

    fn move_keys(&self, source: &mut Server, options: &[&[u8]]) -> Result<Words> {
        let mut all_conflicts = Vec::new();
        for database in source.keys_by_database()?.into_keys() {
            source.select(database)?;
            let database = database.to_string();
            let words = ["MIGRATE", &self.ip, &self.port, "", &database, MIGRATE_TIMEOUT_MS];
            let mut words = [&words.map(str::as_bytes), options].concat();
            words.extend(self.credentials.iter().map(Vec::as_slice));
            words.push(b"KEYS");
            let mut conflicts = Words::new();
            loop {
                let count = (MIGRATE_KEYS + conflicts.len()).to_string();
                let listed = source.call(&["CLUSTER", "GETKEYSINSLOT", &self.slot, &count])?;
                let mut keys: Vec<&[u8]> =
                    listed.members().iter().filter_map(Value::bytes).collect();
                keys.retain(|key| conflicts.iter().all(|it| it != key));
                if keys.is_empty() {
                    break;
                }
                conflicts.extend(migrate_keys(source, &words, &keys)?);
            }
            all_conflicts.extend(conflicts);
        }
        Ok(all_conflicts)
    }
}

/// Runs the MIGRATE that begins with `words`, and returns the keys that the target has already. If
/// it refuses a key for another reason, the error names that key.
fn migrate_keys(source: &mut Server, words: &[&[u8]], keys: &[&[u8]]) -> Result<Words> {
    match source.call(&[words, keys].concat()) {
        Err(error) if !error.is_temporary() => {}
        outcome => return outcome.map(|_| Vec::new()),
    }
    let mut conflicts = Vec::new();
    for key in keys {
        match source.call(&[words, &[key]].concat()) {
            Ok(_) => {}
            Err(error) if error.to_string().contains("BUSYKEY") => conflicts.push(key.to_vec()),
            Err(error) => {
                return Err(error.and(&format!("The key {} cannot move", quoted(key))));
            }
        }
    }
    Ok(conflicts)
}

pub fn has_keys(session: &mut Session, node: &Member, slot: u16) -> Result<bool> {
    let server = session.server(node)?;
    for database in server.keys_by_database()?.into_keys() {
        server.select(database)?;
        if integer(&server.call(&["CLUSTER", "COUNTKEYSINSLOT", &slot.to_string()])?) != Some(0) {
            return Ok(true);
        }
    }
    Ok(false)
}
