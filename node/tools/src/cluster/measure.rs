//! Measures the memory and the load of slots.

use std::time::Duration;

use ringfort_client::field;
use ringfort_resp::Value;
use ringfort_resp::slot::{SLOTS, slot_of};

use super::session::Session;
use crate::error::{Error, Result, retry};
use crate::members::Member;
use crate::progress::{Progress, Unit, note};
use crate::replies::into_page;
use crate::server::{Server, integer, refusal};

/// The number of keys per slot whose memory is measured.
const SAMPLE_KEYS: usize = 8;
const BATCH_SLOTS: usize = 128;

/// A key that has gone, or that the user may not read, counts as a small one.
const UNKNOWN_KEY_BYTES: u64 = 100;

/// The samples may have missed a large key if a node's data exceeds their estimate by this many
/// bytes, and by a quarter.
const UNEXPLAINED_BYTES_MIN: u64 = 4 << 20;

/// Estimates the bytes of each slot of `primaries`, from its number of keys and a sample of them.
/// If that does not explain a node's memory, measures all its keys. The result is indexed by slot.
pub fn bytes(session: &mut Session, primaries: &[&Member]) -> Result<Vec<u64>> {
    let total = primaries.iter().map(|it| it.slots.len() as u64).sum();
    let progress = Progress::new("Measuring", Unit::Count("slots"), total);
    let mut bytes = vec![0; SLOTS];
    for primary in primaries {
        let is_importing = !primary.importing.is_empty();
        let databases = retry(session.wait, || session.server(primary)?.keys_by_database())?;
        for slots in primary.slots.chunks(BATCH_SLOTS) {
            for database in databases.keys() {
                let sizes = retry(session.wait, || {
                    sample(session.server(primary)?, *database, slots, is_importing)
                })?;
                slots.iter().zip(sizes).for_each(|(slot, size)| bytes[usize::from(*slot)] += size);
            }
            progress.advance(slots.len() as u64);
        }
        let estimate: u64 = primary.slots.iter().map(|slot| bytes[usize::from(*slot)]).sum();
        let memory = retry(session.wait, || session.server(primary)?.info("memory"))?;
        let unexplained = memory.number("used_memory_dataset").saturating_sub(estimate);
        if unexplained < UNEXPLAINED_BYTES_MIN.max(estimate / 4) {
            continue;
        }
        let databases: Vec<u32> = databases.into_keys().collect();
        let measured = retry(session.wait, || {
            measure_all(session.server(primary)?, &databases, is_importing)
        })?;
        let Some(measured) = measured else { continue };
        for slot in &primary.slots {
            bytes[usize::from(*slot)] = measured[usize::from(*slot)];
        }
    }
    Ok(bytes)
}

/// Returns the bytes of the server's keys by slot, or `None` if the user may not scan them.
fn measure_all(
    server: &mut Server,
    databases: &[u32],
    is_importing: bool,
) -> Result<Option<Vec<u64>>> {
    let mut bytes = vec![0; SLOTS];
    for database in databases {
        server.select(*database)?;
        let mut cursor = b"0".to_vec();
        loop {
            let (next, keys) =
                into_page(server.ask(&[&b"SCAN"[..], &cursor, b"COUNT", b"1000"])?);
            if next.is_empty() {
                return Ok(None);
            }
            let commands = keys.iter().map(|key| vec![&b"MEMORY"[..], b"USAGE", key]).collect();
            for (key, reply) in keys.iter().zip(server.ask_all(commands, is_importing)?) {
                let size = integer(&reply).map_or(UNKNOWN_KEY_BYTES, |size| size as u64);
                bytes[usize::from(slot_of(key).number())] += size;
            }
            if next == b"0" {
                break;
            }
            cursor = next;
        }
    }
    Ok(Some(bytes))
}

fn sample(
    server: &mut Server,
    database: u32,
    slots: &[u16],
    is_importing: bool,
) -> Result<Vec<u64>> {
    server.select(database)?;
    let (numbers, limit) =
        (slots.iter().map(u16::to_string).collect::<Vec<_>>(), SAMPLE_KEYS.to_string());
    let list =
        |slot| vec![&b"CLUSTER"[..], b"GETKEYSINSLOT", String::as_bytes(slot), limit.as_bytes()];
    let commands: Vec<_> = numbers.iter().map(list).collect();
    let samples = server.with(|connection| connection.pipeline(&commands))?;
    if let Some(Value::Error(error)) = samples.iter().find(|it| it.is_error()) {
        return Err(refusal(&format!("{}: CLUSTER GETKEYSINSLOT", server.address), error));
    }
    let is_partial = |sample: &Value| sample.members().len() == SAMPLE_KEYS;
    let mut commands: Vec<Vec<&[u8]>> = Vec::new();
    for (slot, sample) in numbers.iter().zip(&samples) {
        let keys = sample.members().iter().map(|key| key.bytes().unwrap_or_default());
        commands.extend(keys.map(|key| vec![&b"MEMORY"[..], b"USAGE", key]));
        if is_partial(sample) {
            commands.push(vec![b"CLUSTER", b"COUNTKEYSINSLOT", slot.as_bytes()]);
        }
    }
    let mut replies = server.ask_all(commands, is_importing)?.into_iter();
    let mut next_or =
        |default| replies.next().as_ref().and_then(integer).map_or(default, |it| it as u64);
    let estimate = |sample: &Value| {
        let bytes: u64 = sample.members().iter().map(|_| next_or(UNKNOWN_KEY_BYTES)).sum();
        let sampled = SAMPLE_KEYS as u64;
        if is_partial(sample) { bytes.saturating_mul(next_or(sampled)) / sampled } else { bytes }
    };
    Ok(samples.iter().map(estimate).collect())
}

/// Returns the microseconds of CPU time that each slot's commands take during `interval`. The
/// counters themselves would also reflect how long a node has had the slot.
pub fn load(session: &mut Session, primaries: &[&Member], interval: Duration) -> Result<Vec<u64>> {
    let before = cpu_time(session, primaries)?;
    note(format!("Measuring the load for {} s", interval.as_secs()));
    std::thread::sleep(interval);
    let after = cpu_time(session, primaries)?;
    Ok(after.iter().zip(before).map(|(after, before)| after.saturating_sub(before)).collect())
}

fn cpu_time(session: &mut Session, primaries: &[&Member]) -> Result<Vec<u64>> {
    let mut times = vec![0; SLOTS];
    for primary in primaries {
        let reply = session.server(primary)?.call(&[
            "CLUSTER",
            "SLOT-STATS",
            "SLOTSRANGE",
            "0",
            "16383",
        ])?;
        for entry in reply.members() {
            let parsed = || {
                let [slot, stats] = entry.members() else { return None };
                let slot = usize::try_from(integer(slot)?).ok().filter(|slot| *slot < SLOTS)?;
                Some((slot, integer(field(stats, "cpu-usec")?)?))
            };
            let missing = || {
                Error::new(format!(
                    "{primary} needs 'cluster-slot-stats-enabled yes' to report its load"
                ))
            };
            let (slot, time) = parsed().ok_or_else(missing)?;
            times[slot] = time as u64;
        }
    }
    Ok(times)
}
