//! The `FT.SUG*` commands. As in Redis, they have no keyspace events.

use std::borrow::Cow;

use ringfort_core::command::context::Cx;
use ringfort_core::command::cost;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error, ErrorKind};
use ringfort_resp::text::number::{parse_count, parse_double};

use crate::{Dictionary, Suggestion, folded, head, place};

/// Redis's limits, in characters.
const TEXT_LEN_MAX: usize = 255;
const PREFIX_LEN_MAX: usize = 99;

const INVALID_TEXT: Error = Error::new("ERR a suggestion must be 1 to 255 characters of UTF-8")
    .with_kind(ErrorKind::PrimaryOnlySyntax);

/// Returns the text unless it is too long. Redis also accepts, and replicates, invalid UTF-8.
fn text<'a>(args: &Args<'a>, len_max: usize) -> Option<Cow<'a, str>> {
    let bytes = Some(args.at(2)).filter(|it| it.len() <= 4 * len_max)?;
    Some(String::from_utf8_lossy(bytes)).filter(|it| it.chars().count() <= len_max)
}

/// Implements `FT.SUGADD key string score [INCR] [PAYLOAD payload]`.
pub fn add(cx: &mut Cx, args: &Args) -> CommandResult {
    let (key, mut increments, mut payload, mut at) = (cx.keys.key(args.at(1)), false, &b""[..], 4);
    while at < args.len() {
        match args.get(at + 1).filter(|_| args.is(at, "payload")) {
            Some(given) => (payload, at) = (given, at + 2),
            None if args.is(at, "incr") => (increments, at) = (true, at + 1),
            None => return Err(Error::SYNTAX),
        }
    }
    let score = parse_double(args.at(3)).ok_or(Error::syntax("ERR invalid score"))? as f32;
    let exists = cx.keys.write_extension::<Dictionary>(&key)?.is_some();
    let text = text(args, TEXT_LEN_MAX).filter(|it| !it.is_empty());
    if !matches!(text, Some(Cow::Borrowed(_))) && !cx.keys.caller.is_primary {
        return Err(INVALID_TEXT);
    }
    let Some(text) = text.as_deref() else {
        cx.reply.int(0);
        return Ok(());
    };
    cost::check_bytes(payload.len())?;
    if !exists {
        cx.keys.create_extension(&key, Box::<Dictionary>::default());
    }
    cx.keys.edit_extension_untouched(&key, |dictionary: &mut Dictionary| {
        let mut new = Suggestion { text: text.into(), score, payload: payload.into() };
        if let Some(old) = dictionary.remove(text) {
            new.score += if increments { old.score } else { 0.0 };
            if payload.is_empty() {
                new.payload = old.payload;
            }
        }
        dictionary.insert(new);
        cx.reply.int(dictionary.all.len() as i64);
    });
    cx.keys.changed(&key, EventClasses::default(), "");
    cx.keys.propagate_verbatim(args);
    Ok(())
}

/// Implements `FT.SUGDEL key string`.
pub fn del(cx: &mut Cx, args: &Args) -> CommandResult {
    let (key, text) = (cx.keys.key(args.at(1)), text(args, TEXT_LEN_MAX));
    let dictionary = cx.keys.write_extension::<Dictionary>(&key)?.zip(text.as_deref());
    let found = dictionary.filter(|(it, text)| it.all.get(place(text)).is_some());
    let found = found.map(|(it, text)| (it.all.len(), text));
    if let Some((len, text)) = found {
        match len {
            1 => _ = cx.keys.remove(&key),
            _ => cx.keys.edit_extension_untouched(&key, |it: &mut Dictionary| _ = it.remove(text)),
        }
        cx.keys.changed(&key, EventClasses::default(), "");
        cx.keys.propagate_verbatim(args);
    }
    cx.reply.int(found.is_some().into());
    Ok(())
}

/// Implements `FT.SUGLEN key`.
pub fn len(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let len = cx.keys.read_extension::<Dictionary>(&key)?.map_or(0, |it| it.all.len());
    cx.reply.int(len as i64);
    Ok(())
}

/// Returns the number of edits, 0 or 1, after which `text` starts with `prefix`.
fn edits(prefix: &[char], text: &[char]) -> Option<i32> {
    let same = prefix.iter().zip(text).take_while(|(one, other)| one == other).count();
    let (rest, text) = (&prefix[same..], &text[same..]);
    let [_, after @ ..] = rest else { return Some(0) };
    let next = text.get(1..).unwrap_or_default();
    (next.starts_with(after) || text.starts_with(after) || next.starts_with(rest)).then_some(1)
}

/// Implements `FT.SUGGET key prefix [FUZZY] [WITHSCORES] [WITHPAYLOADS] [MAX count]`.
pub fn get(cx: &mut Cx, args: &Args) -> CommandResult {
    let (mut flags, mut count, mut at) = ([false; 3], 5, 3);
    while at < args.len() {
        match args.choice(at, &[("FUZZY", 0), ("WITHSCORES", 1), ("WITHPAYLOADS", 2)]) {
            Some(flag) => flags[flag] = true,
            None if args.is(at, "max") => {
                at += 1;
                count =
                    args.get(at).and_then(parse_count).filter(|it| *it > 0).ok_or(Error::SYNTAX)?;
            }
            None => return Err(Error::SYNTAX),
        }
        at += 1;
    }
    let ([is_fuzzy, with_scores, with_payloads], given) =
        (flags, &*text(args, PREFIX_LEN_MAX).ok_or(Error::syntax("Invalid query length"))?);
    let (key, prefix) = (cx.keys.key(args.at(1)), Vec::from_iter(folded(given)));
    let start = if is_fuzzy { "" } else { given };
    let places = (head(start, 0), 0)..=(head(start, u8::MAX), u128::MAX);
    let dictionary = cx.keys.read_extension::<Dictionary>(&key)?;
    let candidates = dictionary.into_iter().flat_map(|it| it.all.range(places.clone()));
    let (mut found, mut letters) = (Vec::new(), Vec::new());
    for (steps, (_, suggestion)) in (1..).zip(candidates) {
        cost::check(steps, cost::LOOKUP + 5 * prefix.len())?;
        letters.clear();
        letters.extend(folded(&suggestion.text).take(prefix.len() + 1));
        let Some(edits) = edits(&prefix, &letters).filter(|it| *it == 0 || is_fuzzy) else {
            continue;
        };
        // As in Redis: an exact match comes first, and edits and further letters lower a score.
        let score = if letters == prefix { i32::MAX as f32 } else { suggestion.score };
        let further = suggestion.text.chars().count().abs_diff(prefix.len());
        found.push((
            score * (-2.0 * edits as f32).exp() / ((1 + further) as f32).sqrt(),
            suggestion,
        ));
    }
    found.sort_by(|one, other| other.0.total_cmp(&one.0));
    found.truncate(count);
    cost::check_bytes(found.iter().filter(|_| with_payloads).map(|it| it.1.payload.len()).sum())?;
    cx.reply.array(found.len() * (1 + usize::from(with_scores) + usize::from(with_payloads)));
    for (score, Suggestion { text, payload, .. }) in found {
        cx.reply.bulk(text.as_bytes());
        if with_scores {
            cx.reply.double(score.into());
        }
        match payload.len() {
            _ if !with_payloads => {}
            0 => cx.reply.null(),
            _ => cx.reply.bulk(payload),
        }
    }
    Ok(())
}
