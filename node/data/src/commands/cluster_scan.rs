//! CLUSTERSCAN: SCAN over a whole cluster, in slot order. Source: the behaviour of Valkey 9.1.
//!
//! A cursor has the form `fingerprint-{tag}-position`. The tag hashes to the slot where the scan
//! continues, so clients route the cursor like a key. A position within a slot depends on the
//! process's hash seed. The fingerprint names that process, and any other one restarts the slot.
//!
//! A slot that migrates key by key has keys on two nodes. They move only towards the target, so a
//! scan that visits the source first misses none. The source then appends `+` and its own fingerprint
//! to the cursor's, and answers such a cursor with ASK.

use std::sync::LazyLock;

use ringfort_cluster::slots::parse_slot;
use ringfort_core::keyspace::keys::Caller;
use ringfort_core::keyspace::scan::{ScanOptions, ScanProgress};
use ringfort_engine::SlotMap;
use ringfort_resp::Reply;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::slot::{SLOTS, STRIPE_SLOTS, Slot, hash_tag, slot_of};
use ringfort_store::Cursor;
use ringfort_store::number_set::NumberSet;

use crate::commands::keyspace::{may_skip_stripe, scan_locked};
use crate::worker::Client;

const INVALID_CURSOR: Error = Error::new("ERR Invalid cursor");

/// The number of leading digits of the `run_id` that form the fingerprint.
const FINGERPRINT_DIGITS: usize = 10;

/// The contents of a cursor.
#[derive(Clone, Copy, Debug, PartialEq)]
struct ScanPosition<'a> {
    slot: Slot,
    cursor: Cursor,
    /// The fingerprint of the node that is migrating the slot, once its keys have been scanned.
    scanned_source: Option<&'a str>,
}

pub async fn run(client: &Client, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    if client.worker.borrow().node().cluster.is_none() {
        return Err(Error::NO_CLUSTER);
    }
    let fingerprint =
        client.worker.borrow().server().shared().run_id[..FINGERPRINT_DIGITS].to_owned();
    let (options, given_slot) = parse_options(args)?;
    let resumed = parse_cursor(args.at(1), &fingerprint)?;
    if let Some(position) = resumed {
        check_routed(client, position, &fingerprint)?;
        if given_slot.is_some_and(|given| given != position.slot) {
            return Err(Error::new("ERR Cursor slot mismatch with SLOT argument"));
        }
    }
    let only = [given_slot, options.filter.pattern.as_deref().and_then(slot_of_pattern)];
    let only = only.into_iter().flatten().map(|slot| usize::from(slot.number()));
    // The range is empty if SLOT and the pattern disagree.
    let (start, end) = (only.clone().max().unwrap_or(0), only.min().map_or(SLOTS, |last| last + 1));
    let mut progress = ScanProgress::new(Cursor::at_slot(start), options.count);
    let mut scanned_source = None;
    // The first call may reach any node, so it only returns a cursor that clients can route.
    if let Some(position) = resumed.filter(|position| position.cursor >= progress.cursor) {
        progress.cursor = position.cursor;
        if is_redirected_here(client, position) {
            scan_imported(client, position.slot, &options, &mut progress).await?;
            if progress.cursor.slot() == Some(position.slot) {
                scanned_source = position.scanned_source;
            }
        } else if let Some(slot) = scan_served(client, end, &options, &mut progress).await? {
            progress.cursor = Cursor::at_slot(slot.number().into());
            scanned_source = Some(fingerprint.as_str());
        }
    }
    let next = progress.cursor.slot().filter(|slot| usize::from(slot.number()) < end);
    Ok(client.reply(|reply| {
        reply.array(2);
        match next {
            Some(slot) => {
                let position = ScanPosition { slot, cursor: progress.cursor, scanned_source };
                reply.text(&format_cursor(position, &fingerprint))
            }
            None => reply.text("0"),
        }
        reply.array_of(progress.found.iter(), Reply::bulk);
    }))
}

/// Continues a scan until its budget is spent, or it reaches slot number `end` or a slot that this
/// node does not serve. It also stops at the end of a slot that is migrating away, and returns that.
async fn scan_served(
    client: &Client,
    end: usize,
    options: &ScanOptions,
    progress: &mut ScanProgress,
) -> Result<Option<Slot>, Error> {
    while let Some(first) = progress.cursor.slot()
        && progress.budget > 0
    {
        let stripe = first.stripe();
        let locked = match may_skip_stripe(client, stripe) {
            true => None,
            false => Some(client.enter(NumberSet::of(stripe)).await?),
        };
        // Check only now: a slot may have been handed over and emptied during the wait.
        let is_scanned =
            |slot: &Slot| usize::from(slot.number()) < end && check_served(client, *slot).is_ok();
        let is_whole = |slot: &Slot| is_scanned(slot) && ask_error(client, *slot).is_none();
        let is_migrating = is_scanned(&first) && !is_whole(&first);
        let whole = Slot::all_of(stripe).skip(first.place_in_stripe()).take_while(is_whole);
        let start = usize::from(first.number());
        let slots = start..start + if is_migrating { 1 } else { whole.count() };
        let is_last = slots.end < (stripe + 1) * STRIPE_SLOTS;
        match &locked {
            _ if slots.is_empty() => {}
            Some(locked) => scan_locked(client, locked, slots, &options.filter, progress),
            None => progress.cursor = Cursor::at_slot(slots.end),
        }
        if let Some(locked) = locked {
            client.leave(locked);
        }
        if is_migrating && progress.cursor.slot() != Some(first) {
            return Ok(Some(first));
        }
        if is_last {
            break;
        }
    }
    Ok(None)
}

/// Continues a scan within the keys of `slot` that this node has received from its owner.
async fn scan_imported(
    client: &Client,
    slot: Slot,
    options: &ScanOptions,
    progress: &mut ScanProgress,
) -> Result<(), Error> {
    let number = usize::from(slot.number());
    let locked = client.enter(NumberSet::of(slot.stripe())).await?;
    let has_keys = has_imported_keys(client, slot);
    match has_keys {
        Ok(true) => scan_locked(client, &locked, number..number + 1, &options.filter, progress),
        Ok(false) => progress.cursor = Cursor::at_slot(number + 1),
        Err(_) => {}
    }
    client.leave(locked);
    has_keys.map(drop)
}

/// Fails with a redirection or another cluster error unless the scan continues on this node.
fn check_routed(client: &Client, position: ScanPosition, fingerprint: &str) -> Result<(), Error> {
    if is_redirected_here(client, position) {
        return Ok(());
    }
    check_served(client, position.slot)?;
    match ask_error(client, position.slot) {
        Some(ask) if position.scanned_source == Some(fingerprint) => Err(ask),
        _ => Ok(()),
    }
}

/// Whether the client has followed the ASK of the slot's owner to this node.
fn is_redirected_here(client: &Client, position: ScanPosition) -> bool {
    position.scanned_source.is_some()
        && client.caller.asking
        && check_served(client, position.slot).is_err()
}

/// Returns the redirection to the node that this one is migrating `slot` to, if there is one.
fn ask_error(client: &Client, slot: Slot) -> Option<Error> {
    let worker = client.worker.borrow();
    worker.node().cluster.as_ref()?.routing.redirection(slot, false, false, client.caller)
}

/// Whether a client that has sent ASKING can read keys of `slot` on this node.
fn has_imported_keys(client: &Client, slot: Slot) -> Result<bool, Error> {
    let worker = client.worker.borrow();
    let map = &worker.node().cluster.as_ref().ok_or(Error::NO_CLUSTER)?.routing;
    let Some(refusal) = map.refusal(slot, false, client.caller) else { return Ok(true) };
    // If a migration was abandoned, only its source may still have the slot open. MOVED would send
    // the client back there forever.
    let is_abandoned = map.is_primary() && !map.is_open(slot) && map.installed().has_left(slot);
    if is_abandoned { Ok(false) } else { Err(refusal) }
}

/// Fails with MOVED or another cluster error unless this node serves `slot` to the client.
fn check_served(client: &Client, slot: Slot) -> Result<(), Error> {
    let worker = client.worker.borrow();
    let map = &worker.node().cluster.as_ref().ok_or(Error::NO_CLUSTER)?.routing;
    // A slot that is being imported has only some of its keys here.
    map.refusal(slot, false, Caller { asking: false, ..client.caller }).map_or(Ok(()), Err)
}

/// Parses the options that follow the cursor: those of SCAN, and SLOT.
fn parse_options(args: &Args) -> Result<(ScanOptions, Option<Slot>), Error> {
    const TYPES: [&str; 6] = ["string", "list", "set", "zset", "hash", "stream"];
    let (mut of_scan, mut slot) = (OwnedArgs::new([&b"scan"[..], b"0"]), None);
    for at in (2..args.len()).step_by(2) {
        let value = args.get(at + 1).ok_or(Error::SYNTAX)?;
        let name = String::from_utf8_lossy(value);
        if args.is(at, "type")
            && !TYPES.iter().any(|name| args.is(at + 1, name))
            && !ringfort_store::extension::is_type_name(&name)
        {
            return Err(Error::text(format!("ERR unknown type name '{name}'")));
        }
        if !args.is(at, "slot") {
            of_scan.push(args.at(at));
            of_scan.push(value);
        } else if slot.replace(parse_slot(value)?).is_some() {
            return Err(Error::new("ERR SLOT option can only be specified once"));
        }
    }
    Ok((ScanOptions::parse(&of_scan.args())?, slot))
}

/// Returns the position at which a cursor continues, or `None` for the initial cursor.
fn parse_cursor<'a>(
    text: &'a [u8],
    own_fingerprint: &str,
) -> Result<Option<ScanPosition<'a>>, Error> {
    if text == b"0" {
        return Ok(None);
    }
    let parts = str::from_utf8(text).ok().and_then(|text| {
        let (fingerprint, rest) = text.split_once("-{")?;
        Some((fingerprint, rest.split_once("}-")?.1.parse::<u64>().ok()?))
    });
    let (fingerprint, position) = parts.ok_or(INVALID_CURSOR)?;
    let (fingerprint, scanned_source) = match fingerprint.split_once('+') {
        Some((fingerprint, source)) => (fingerprint, Some(source)),
        None => (fingerprint, None),
    };
    let slot = slot_of(text);
    let mut cursor = Cursor::from_number(position);
    if fingerprint != own_fingerprint || cursor.slot() != Some(slot) {
        cursor = Cursor::at_slot(slot.number().into());
    }
    Ok(Some(ScanPosition { slot, cursor, scanned_source }))
}

fn format_cursor(position: ScanPosition, fingerprint: &str) -> String {
    let ScanPosition { slot, cursor, scanned_source } = position;
    let tag = tag_of(slot);
    let source = scanned_source.map(|source| format!("+{source}")).unwrap_or_default();
    match cursor == Cursor::at_slot(slot.number().into()) {
        true => format!("0{source}-{{{tag}}}-0"),
        false => format!("{fingerprint}{source}-{{{tag}}}-{}", cursor.number()),
    }
}

/// Returns the slot of all keys that match a glob pattern, if they must share one.
fn slot_of_pattern(pattern: &[u8]) -> Option<Slot> {
    let literal = pattern.split(|byte| b"*?[\\".contains(byte)).next()?;
    let has_tag = hash_tag(literal).len() < literal.len();
    (has_tag || literal.len() == pattern.len()).then(|| slot_of(literal))
}

/// Returns the shortest alphanumeric hash tag of a slot. Among several, it is the first in ASCII
/// order, as in Valkey's cursors.
fn tag_of(slot: Slot) -> &'static str {
    const LETTERS: &[u8] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    /// Three letters reach every slot. Shorter tags are padded with zeros.
    static TAGS: LazyLock<Vec<[u8; 3]>> = LazyLock::new(|| {
        let mut tags = vec![[0; 3]; SLOTS];
        for length in 1..=3 {
            for mut number in 0..LETTERS.len().pow(length as u32) {
                let mut tag = [0; 3];
                for letter in tag[..length].iter_mut().rev() {
                    *letter = LETTERS[number % LETTERS.len()];
                    number /= LETTERS.len();
                }
                let known = &mut tags[usize::from(slot_of(&tag[..length]).number())];
                if known[0] == 0 {
                    *known = tag;
                }
            }
        }
        tags
    });
    let tag = str::from_utf8(&TAGS[usize::from(slot.number())]).expect("tags are ASCII");
    tag.trim_end_matches('\0')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_of_every_slot_is_routed_to_that_slot() {
        for slot in Slot::all() {
            let cursor = Cursor::at_slot(slot.number().into());
            for scanned_source in [None, Some("source")] {
                let start = ScanPosition { slot, cursor, scanned_source };
                let text = format_cursor(start, "own");
                assert_eq!(parse_cursor(text.as_bytes(), "own"), Ok(Some(start)), "{text}");
            }
        }
        assert_eq!([0, 1, 16383].map(|it| tag_of(Slot::new(it).unwrap())), ["06S", "Qi", "6ZJ"]);
    }

    #[test]
    fn position_of_another_process_or_slot_restarts_the_slot() {
        let start =
            ScanPosition { slot: slot_of(b"Qi"), cursor: Cursor::at_slot(1), scanned_source: None };
        let inside =
            ScanPosition { cursor: Cursor::from_number(start.cursor.number() + 5), ..start };
        let text = format_cursor(inside, "own");
        assert_eq!(parse_cursor(text.as_bytes(), "own"), Ok(Some(inside)));
        assert_eq!(parse_cursor(text.as_bytes(), "other"), Ok(Some(start)));
        assert_eq!(parse_cursor(b"own-{Qi}-5", "own"), Ok(Some(start)));
        for text in ["", "1", "0-", "0-{0}", "a-b-c", "0-{Qi}-x"] {
            assert_eq!(parse_cursor(text.as_bytes(), "own"), Err(INVALID_CURSOR), "{text}");
        }
    }

    /// Regression: TYPE takes an extension type's name in any case, like that of other types.
    #[test]
    fn type_names_ignore_case() {
        ringfort_commands::modules::register_types();
        for (name, is_known) in [("rejson-rl", true), ("HASH", true), ("rejson", false)] {
            let args = OwnedArgs::new(["clusterscan", "0", "type", name].map(str::as_bytes));
            assert_eq!(parse_options(&args.args()).is_ok(), is_known, "{name}");
        }
    }

    #[test]
    fn pattern_selects_a_slot_only_by_a_literal_key_or_tag() {
        for (pattern, key) in [("abc", "abc"), ("a{b}*", "b"), ("{b}[cd]", "b"), ("{}a", "{}a")] {
            assert_eq!(slot_of_pattern(pattern.as_bytes()), Some(slot_of(key.as_bytes())));
        }
        for pattern in ["a*", "*{b}", "{b*}", "{}{b}*", "\\{b}", "{?}"] {
            assert_eq!(slot_of_pattern(pattern.as_bytes()), None, "{pattern}");
        }
    }
}
