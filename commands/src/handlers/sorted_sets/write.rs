//! The commands that add, update and remove members: ZADD, ZINCRBY, ZREM and `ZREMRANGEBY*`.

use std::ops::Range;

use ringfort_collections::Growth;
use ringfort_core::keyspace::keys::NewCollection;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_store::values::sorted_set::{self, MemberRange, ScoreRange, SortedSetView};
use ringfort_store::{Hasher, Key, OwnedEntry, Packing, Type};

use crate::cost;
use crate::handlers::context::Cx;
use crate::handlers::{finish_removal, index_range};

const NOT_A_NUMBER: Error = Error::new("ERR resulting score is not a number (NaN)");

/// The options of ZADD: NX, XX, GT, LT, CH and INCR.
#[derive(Clone, Copy, Default)]
struct AddOptions {
    pub only_absent: bool,
    pub only_present: bool,
    greater: bool,
    less: bool,
    pub count_changed: bool,
    increment: bool,
}

impl AddOptions {
    /// Parses the options of ZADD. Also returns the position of the first score.
    fn parse(args: &Args) -> Result<(AddOptions, usize), Error> {
        let mut options = AddOptions::default();
        let mut at = 2;
        // Every option starts with a letter and few scores do, so most calls skip the loop.
        while args.get(at).is_some_and(|arg| arg.first().is_some_and(u8::is_ascii_alphabetic)) {
            let is = |word: &str| args.at(at).eq_ignore_ascii_case(word.as_bytes());
            let option = match () {
                () if is("nx") => &mut options.only_absent,
                () if is("xx") => &mut options.only_present,
                () if is("gt") => &mut options.greater,
                () if is("lt") => &mut options.less,
                () if is("ch") => &mut options.count_changed,
                () if is("incr") => &mut options.increment,
                () => break,
            };
            *option = true;
            at += 1;
        }
        let rest = args.len() - at;
        if rest == 0 || !rest.is_multiple_of(2) {
            return Err(Error::SYNTAX);
        }
        options.check()?;
        if options.increment && rest > 2 {
            return Err(Error::new("ERR INCR option supports a single increment-element pair"));
        }
        Ok((options, at))
    }

    fn check(&self) -> Result<(), Error> {
        if self.only_absent && self.only_present {
            return Err(Error::new("ERR XX and NX options at the same time are not compatible"));
        }
        if [self.only_absent, self.greater, self.less].iter().filter(|&&set| set).count() > 1 {
            return Err(Error::new(
                "ERR GT, LT, and/or NX options at the same time are not compatible",
            ));
        }
        Ok(())
    }
}

/// The result of ZADD or ZINCRBY: the numbers of added members and of changed scores, the last new
/// score, and whether an increment produced NaN.
#[derive(Default)]
struct ZaddOutcome {
    pub added: usize,
    pub changed: usize,
    /// The new score of the last member that ZADD's options did not skip, or `None` if they skipped
    /// all.
    score: Option<f64>,
    not_a_number: bool,
}

/// Adds or updates the `(score, member)` pairs in the sorted set at `key`, as ZADD's `options`
/// direct. Creates a missing key, except with XX. The caller records and propagates the change.
fn add_members<'m>(
    cx: &mut Cx,
    key: &Key,
    options: AddOptions,
    members: impl Iterator<Item = (f64, &'m [u8])> + Clone,
) -> Result<ZaddOutcome, Error> {
    let limits = cx.keys.keyspace.settings.limits;
    let apply = |entry: &mut OwnedEntry, hasher: &Hasher| {
        let mut outcome = ZaddOutcome::default();
        for (given, member) in members.clone() {
            sorted_set::update(entry, hasher, &limits, member, |old| {
                let Some(old) = old else {
                    if options.only_present {
                        return None;
                    }
                    outcome.added += 1;
                    outcome.score = Some(given);
                    return Some(given);
                };
                if options.only_absent {
                    return None;
                }
                let new = if options.increment { old + given } else { given };
                if new.is_nan() {
                    outcome.not_a_number = true;
                    return None;
                }
                if options.greater && new <= old || options.less && new >= old {
                    return None;
                }
                outcome.score = Some(new);
                outcome.changed += usize::from(new != old);
                Some(new)
            });
        }
        outcome
    };
    if options.only_present {
        let edited = cx.keys.edit(key, Type::SortedSet, apply)?;
        return Ok(edited.map_or_else(ZaddOutcome::default, |edited| edited.result));
    }
    let (count, bytes) = members
        .clone()
        .fold((0, 0), |(count, bytes), (_, member)| (count + 1, bytes + member.len()));
    let new = NewCollection::Packed(Packing::SortedSet);
    Ok(cx.keys.edit_or_create(key, new, Growth::of(count, bytes), apply)?.result)
}

/// Implements `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member …]`.
pub fn zadd(cx: &mut Cx, args: &Args) -> CommandResult {
    cost::check(args.len(), cost::EDIT)?;
    let (options, at) = AddOptions::parse(args)?;
    let key = cx.keys.key(args.at(1));
    let pairs = args.from(at);
    let score = |index: usize| number::parse_double(pairs.at(index * 2)).ok_or(Error::NOT_A_FLOAT);
    let outcome = if pairs.len() == 2 {
        add_members(cx, &key, options, [(score(0)?, pairs.at(1))].into_iter())?
    } else {
        let scores = (0..pairs.len() / 2).map(score).collect::<Result<Vec<f64>, Error>>()?;
        let members = scores.iter().enumerate();
        let members = members.map(|(index, &score)| (score, pairs.at(index * 2 + 1)));
        add_members(cx, &key, options, members)?
    };
    finish_add(cx, args, &key, options, outcome)
}

/// Implements `ZINCRBY key increment member`.
pub fn zincrby(cx: &mut Cx, args: &Args) -> CommandResult {
    let options = AddOptions { increment: true, ..AddOptions::default() };
    let score = number::parse_double(args.at(2)).ok_or(Error::NOT_A_FLOAT)?;
    let key = cx.keys.key(args.at(1));
    let outcome = add_members(cx, &key, options, [(score, args.at(3))].into_iter())?;
    finish_add(cx, args, &key, options, outcome)
}

fn finish_add(
    cx: &mut Cx,
    args: &Args,
    key: &Key,
    options: AddOptions,
    outcome: ZaddOutcome,
) -> CommandResult {
    if outcome.not_a_number {
        return Err(NOT_A_NUMBER);
    }
    let changes = outcome.added + outcome.changed;
    if changes > 0 {
        let event = if options.increment { "zincr" } else { "zadd" };
        cx.keys.changed_many(key, EventClasses::ZSET, event, changes as u64);
        cx.keys.propagate_verbatim(args);
    }
    match outcome.score {
        _ if !options.increment => {
            let counted = if options.count_changed { changes } else { outcome.added };
            cx.reply.int(counted as i64);
        }
        Some(score) => cx.reply.double(score),
        None => cx.reply.null(),
    }
    Ok(())
}

/// Implements `ZREM key member [member …]`.
pub fn zrem(cx: &mut Cx, args: &Args) -> CommandResult {
    cost::check(args.len(), cost::EDIT)?;
    let key = cx.keys.key(args.at(1));
    let edited = cx.keys.edit(&key, Type::SortedSet, |entry, hasher| {
        let mut count = 0;
        for member in args.from(2).iter() {
            count += usize::from(sorted_set::remove(entry, hasher, member).is_some());
            if count > 0 && entry.get().value().is_to_be_removed() {
                break;
            }
        }
        count
    })?;
    finish_removal(cx, args, &key, EventClasses::ZSET, "zrem", edited, &[])
}

/// Implements `ZREMRANGEBYRANK key start stop`.
pub fn zremrangebyrank(cx: &mut Cx, args: &Args) -> CommandResult {
    let (start, stop) = (number::integer(args.at(2))?, number::integer(args.at(3))?);
    remove_range(cx, args, "zremrangebyrank", |view| index_range(start, stop, view.len()))
}

/// Implements `ZREMRANGEBYSCORE key min max`.
pub fn zremrangebyscore(cx: &mut Cx, args: &Args) -> CommandResult {
    let range = ScoreRange::parse(args.at(2), args.at(3))?;
    remove_range(cx, args, "zremrangebyscore", |view| view.ranks_of_scores(&range))
}

/// Implements `ZREMRANGEBYLEX key min max`.
pub fn zremrangebylex(cx: &mut Cx, args: &Args) -> CommandResult {
    let range = MemberRange::parse(args.at(2), args.at(3))?;
    remove_range(cx, args, "zremrangebylex", |view| view.ranks_of_members(&range))
}

fn remove_range(
    cx: &mut Cx,
    args: &Args,
    event: &'static str,
    ranks: impl FnOnce(SortedSetView) -> Range<usize>,
) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let edited = cx.keys.try_edit(&key, Type::SortedSet, |entry, hasher| {
        let ranks = ranks(SortedSetView::of(entry.get().value()));
        let count = ranks.len();
        if count > 0 {
            cost::check(count, cost::EDIT)?;
            sorted_set::remove_ranks(entry, hasher, ranks);
        }
        Ok(count)
    })?;
    finish_removal(cx, args, &key, EventClasses::ZSET, event, edited, &[])
}
