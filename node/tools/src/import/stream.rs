//! Reads a stream in parts, as the commands that rebuild it with its consumer groups.
//!
//! No command sets a consumer's idle time or lists the IDs of idempotent messages, so those are lost.

use std::collections::BTreeSet;

use ringfort_client::{field, text};
use ringfort_resp::Value;

use super::parts::{KeyReader, Part, Refusal};
use crate::replies::Words;
use crate::server::integer;

const PENDING_PER_PART: usize = 1000;

/// An entry's ID, with its milliseconds in the upper half.
type EntryId = u128;

fn parse_id(id: &Value) -> Option<EntryId> {
    let text = text(id);
    let (time, sequence) = text.split_once('-')?;
    Some(u128::from(time.parse::<u64>().ok()?) << 64 | u128::from(sequence.parse::<u64>().ok()?))
}

fn format_id(id: EntryId) -> Vec<u8> {
    format!("{}-{}", id >> 64, id as u64).into_bytes()
}

fn word(value: &Value) -> Vec<u8> {
    integer(value).map_or_else(
        || value.bytes().unwrap_or_default().to_vec(),
        |it| it.to_string().into_bytes(),
    )
}

fn malformed() -> Refusal {
    b"ERR unexpected reply about a stream".to_vec()
}

/// Appends `option` with the field `name` of `info`, if the server reports that.
fn push_option(words: &mut Words, option: &str, info: &Value, name: &str) {
    if let Some(value) = field(info, name).filter(|it| **it != Value::Null) {
        words.extend([option.into(), word(value)]);
    }
}

pub(super) async fn read(reader: &KeyReader<'_>) -> Result<(), Refusal> {
    let info = reader.ask("XINFO STREAM", &[]).await?;
    // Later entries are left out, so that the parts agree with each other.
    let last = field(&info, "last-generated-id").and_then(parse_id).ok_or_else(malformed)?;
    let (groups, pending) = read_groups(reader, last).await?;
    if field(&info, "iids-tracked").and_then(integer).is_some_and(|count| count > 0) {
        reader.emit(Part::UnreadableIds);
    }
    // This creates the stream even if it has no entries.
    reader.command("XGROUP CREATE", &[b"", b"0", b"MKSTREAM"]);
    reader.command("XGROUP DESTROY", &[b""]);
    let Entries { first, placeholders, count } = read_entries(reader, last, pending).await?;

    let set_id = |entries_added: Option<i64>| {
        let mut words = reader.words("XSETID", &[&format_id(last)]);
        let compared = words.len();
        if let Some(added) = entries_added {
            words.extend(["ENTRIESADDED".into(), added.to_string().into()]);
        }
        push_option(&mut words, "MAXDELETEDID", &info, "max-deleted-entry-id");
        reader.emit(Part::Command { words, compared });
    };
    // A stream from Redis 6 does not count the entries that were trimmed, but XSETID refuses a
    // count below the length, which includes their placeholders for now.
    let entries_added = field(&info, "entries-added").and_then(integer);
    let provisional = entries_added.map(|added| added.max(count + placeholders.len() as i64));
    set_id(provisional);
    groups.into_iter().for_each(|part| reader.emit(part));
    // Trimming does not count as a deletion, which would change how groups compute their lag.
    match first {
        _ if placeholders.is_empty() => {}
        Some(first) => reader.command("XTRIM", &[b"MINID", &format_id(first)]),
        None => reader.command("XTRIM", &[b"MAXLEN", b"0"]),
    }
    for id in placeholders.into_iter().filter(|id| first.is_some_and(|first| *id > first)) {
        reader.command("XDEL", &[&format_id(id)]);
    }
    if provisional != entries_added {
        set_id(entries_added);
    }
    Ok(())
}

/// Returns the commands that create the groups, and the IDs of their pending entries.
async fn read_groups(
    reader: &KeyReader<'_>,
    last: EntryId,
) -> Result<(Vec<Part>, BTreeSet<EntryId>), Refusal> {
    let (mut parts, mut pending) = (Vec::new(), BTreeSet::new());
    let required = |info, name| field(info, name).map(word).ok_or_else(malformed);
    let groups = reader.ask("XINFO GROUPS", &[]).await?;
    for group in groups.members() {
        let name = required(group, "name")?;
        let mut words =
            reader.words("XGROUP CREATE", &[&name, &required(group, "last-delivered-id")?]);
        let compared = words.len();
        push_option(&mut words, "ENTRIESREAD", group, "entries-read");
        parts.push(Part::Command { words, compared });
        let mut has_unnamed_consumer = false;
        for consumer in reader.ask("XINFO CONSUMERS", &[&name]).await?.members() {
            let consumer = field(consumer, "name").map(word).ok_or_else(malformed)?;
            has_unnamed_consumer |= consumer.is_empty();
            let words = reader.words("XGROUP CREATECONSUMER", &[&name, &consumer]);
            parts.push(Part::Command { words, compared: usize::MAX });
        }
        let (mut next, count) = (Some(0), PENDING_PER_PART.to_string());
        while let Some(start) = next.take() {
            let entries = reader
                .ask("XPENDING", &[&name, &format_id(start), &format_id(last), count.as_bytes()])
                .await?;
            for entry in entries.members() {
                let [id, consumer, idle_ms, deliveries] = entry.members() else {
                    return Err(malformed());
                };
                let (consumer, deliveries) = (word(consumer), word(deliveries));
                let idle_ms = integer(idle_ms).unwrap_or(0);
                let id_text = word(id);
                // An entry that XNACK has released has neither a consumer nor an idle time.
                parts.push(if consumer.is_empty() && (idle_ms < 0 || !has_unnamed_consumer) {
                    release(reader, &name, &id_text, &deliveries)
                } else {
                    claim(reader, [&name, &consumer, &id_text, &deliveries], idle_ms.max(0))
                });
                let id = parse_id(id).ok_or_else(malformed)?;
                pending.insert(id);
                next = (id < last && entries.members().len() == PENDING_PER_PART).then(|| id + 1);
            }
        }
    }
    Ok((parts, pending))
}

fn claim(reader: &KeyReader, [group, consumer, id, deliveries]: [&[u8]; 4], idle_ms: i64) -> Part {
    let idle_ms = idle_ms.to_string();
    let options =
        [&b"FORCE"[..], b"JUSTID", b"RETRYCOUNT", deliveries, b"IDLE", idle_ms.as_bytes()];
    let words = reader.words("XCLAIM", &[&[group, consumer, b"0", id], &options[..]].concat());
    Part::Command { compared: words.len() - 1, words }
}

fn release(reader: &KeyReader, group: &[u8], id: &[u8], deliveries: &[u8]) -> Part {
    let arguments = [group, b"FAIL", b"IDS", b"1", id, b"RETRYCOUNT", deliveries, b"FORCE"];
    Part::Command { words: reader.words("XNACK", &arguments), compared: usize::MAX }
}

struct Entries {
    /// The first entry that is not a placeholder, and the number of such entries.
    first: Option<EntryId>,
    count: i64,
    placeholders: Vec<EntryId>,
}

/// Emits the entries up to `last`. XCLAIM needs its entry to exist, so a pending one that has been
/// deleted gets a placeholder.
async fn read_entries(
    reader: &KeyReader<'_>,
    last: EntryId,
    mut pending: BTreeSet<EntryId>,
) -> Result<Entries, Refusal> {
    let mut emitted = 0;
    let (mut first, mut placeholders, mut next) = (None, Vec::new(), Some(0));
    let mut add_placeholder = |id| {
        reader.command("XADD", &[&format_id(id), b"", b""]);
        placeholders.push(id);
    };
    while let Some(start) = next.take() {
        let count = reader.part_elements();
        let entries = reader
            .ask(
                "XRANGE",
                &[&format_id(start), &format_id(last), b"COUNT", count.to_string().as_bytes()],
            )
            .await?;
        for entry in entries.members() {
            let [id, fields] = entry.members() else { return Err(malformed()) };
            let id = parse_id(id).ok_or_else(malformed)?;
            while let Some(earlier) = pending.first().copied().filter(|it| *it <= id) {
                pending.pop_first();
                if earlier < id {
                    add_placeholder(earlier);
                }
            }
            let mut words = reader.words("XADD", &[&format_id(id)]);
            words.extend(fields.members().iter().map(word));
            reader.note_size(&words, 1);
            reader.emit(Part::Command { words, compared: usize::MAX });
            first = first.or(Some(id));
            emitted += 1;
            next = (id < last && entries.members().len() == count).then(|| id + 1);
        }
    }
    pending.into_iter().for_each(add_placeholder);
    Ok(Entries { first, count: emitted, placeholders })
}
