//! The range queries: ZRANGE, its deprecated variants, and ZRANGESTORE.

use std::ops::Range;

use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_store::values::sorted_set::{MemberRange, ScoreRange, ScoredMembers, SortedSetView};

use super::{read, reply_pair, start_pairs, store};
use crate::cost;
use crate::handlers::context::Cx;
use crate::handlers::index_range;

/// How the bounds of a sorted set range are interpreted: as ranks, as scores or lexicographically.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RangeBy {
    Rank,
    Score,
    Member,
}

/// The ZRANGE options that a command name implies, such as REV for ZREVRANGE. `None` leaves the
/// choice to the arguments.
#[derive(Clone, Copy)]
struct ImpliedOptions {
    by: Option<RangeBy>,
    reverse: Option<bool>,
    stores: bool,
}

impl ImpliedOptions {
    fn ascending(by: RangeBy) -> ImpliedOptions {
        ImpliedOptions { by: Some(by), reverse: Some(false), stores: false }
    }

    fn descending(by: RangeBy) -> ImpliedOptions {
        ImpliedOptions { by: Some(by), reverse: Some(true), stores: false }
    }
}

/// The parsed arguments of a sorted set range command, such as ZRANGE.
struct RangeQuery<'a> {
    range: Bounds<'a>,
    reverse: bool,
    with_scores: bool,
    offset: i64,
    /// The `count` of `LIMIT offset count` in a sorted set range command. A negative count means no
    /// limit.
    limit: i64,
}

enum Bounds<'a> {
    Ranks(i64, i64),
    Scores(ScoreRange),
    Members(MemberRange<'a>),
}

impl<'a> RangeQuery<'a> {
    /// Parses the arguments of ZRANGE or one of its variants. `args` starts at the source key.
    /// `fixed` has the options that the command's name implies.
    fn parse(args: Args<'a>, fixed: ImpliedOptions) -> Result<RangeQuery<'a>, Error> {
        let (mut by, mut reverse) = (fixed.by, fixed.reverse);
        let (mut with_scores, mut limited, mut offset, mut limit) = (false, false, 0, -1);
        let mut at = 3;
        while at < args.len() {
            if !fixed.stores && args.is(at, "withscores") {
                with_scores = true;
            } else if args.is(at, "limit") && at + 2 < args.len() {
                offset = number::integer(args.at(at + 1))?;
                limit = number::integer(args.at(at + 2))?;
                limited = limit != -1;
                at += 2;
            } else if reverse.is_none() && args.is(at, "rev") {
                reverse = Some(true);
            } else if by.is_none() && args.is(at, "bylex") {
                by = Some(RangeBy::Member);
            } else if by.is_none() && args.is(at, "byscore") {
                by = Some(RangeBy::Score);
            } else {
                return Err(Error::SYNTAX);
            }
            at += 1;
        }
        let (by, reverse) = (by.unwrap_or(RangeBy::Rank), reverse.unwrap_or(false));
        if limited && by == RangeBy::Rank {
            return Err(Error::syntax(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == RangeBy::Member {
            return Err(Error::syntax(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let (first, second) = (args.at(1), args.at(2));
        let (min, max) = if reverse { (second, first) } else { (first, second) };
        let range = match by {
            RangeBy::Rank => Bounds::Ranks(number::integer(first)?, number::integer(second)?),
            RangeBy::Score => Bounds::Scores(ScoreRange::parse(min, max)?),
            RangeBy::Member => Bounds::Members(MemberRange::parse(min, max)?),
        };
        Ok(RangeQuery { range, reverse, with_scores, offset, limit })
    }

    /// Returns the range of ranks that a ZRANGE-style query selects in the sorted set `view`, after
    /// applying LIMIT. Ranks count from the lowest score, even with REV.
    fn ranks(&self, view: SortedSetView) -> Range<usize> {
        let ranks = match &self.range {
            Bounds::Ranks(start, stop) => {
                let len = view.len();
                let ranks = index_range(*start, *stop, len);
                return if self.reverse { len - ranks.end..len - ranks.start } else { ranks };
            }
            Bounds::Scores(range) => view.ranks_of_scores(range),
            Bounds::Members(range) => view.ranks_of_members(range),
        };
        // A negative offset skips all members.
        let skipped = usize::try_from(self.offset).unwrap_or(usize::MAX).min(ranks.len());
        let rest = ranks.len() - skipped;
        let count = usize::try_from(self.limit).map_or(rest, |limit| limit.min(rest));
        if self.reverse {
            let end = ranks.end - skipped;
            end - count..end
        } else {
            let start = ranks.start + skipped;
            start..start + count
        }
    }
}

const BY_NAME: ImpliedOptions = ImpliedOptions { by: None, reverse: None, stores: false };

/// Implements `ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`.
pub fn zrange(cx: &mut Cx, args: &Args) -> CommandResult {
    reply_range(cx, args, BY_NAME)
}

/// Implements `ZREVRANGE key start stop [WITHSCORES]`.
pub fn zrevrange(cx: &mut Cx, args: &Args) -> CommandResult {
    reply_range(cx, args, ImpliedOptions::descending(RangeBy::Rank))
}

/// Implements `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`.
pub fn zrangebyscore(cx: &mut Cx, args: &Args) -> CommandResult {
    reply_range(cx, args, ImpliedOptions::ascending(RangeBy::Score))
}

/// Implements `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`.
pub fn zrevrangebyscore(cx: &mut Cx, args: &Args) -> CommandResult {
    reply_range(cx, args, ImpliedOptions::descending(RangeBy::Score))
}

/// Implements `ZRANGEBYLEX key min max [LIMIT offset count]`.
pub fn zrangebylex(cx: &mut Cx, args: &Args) -> CommandResult {
    reply_range(cx, args, ImpliedOptions::ascending(RangeBy::Member))
}

/// Implements `ZREVRANGEBYLEX key max min [LIMIT offset count]`.
pub fn zrevrangebylex(cx: &mut Cx, args: &Args) -> CommandResult {
    reply_range(cx, args, ImpliedOptions::descending(RangeBy::Member))
}

fn reply_range(cx: &mut Cx, args: &Args, fixed: ImpliedOptions) -> CommandResult {
    let request = RangeQuery::parse(args.from(1), fixed)?;
    let key = cx.keys.key(args.at(1));
    let Some(view) = read(&mut cx.keys, &key)? else {
        cx.reply.array(0);
        return Ok(());
    };
    let (reply, ranks) = (&mut cx.reply, request.ranks(view));
    cost::check_elements(ranks.len(), cost::LOOKUP, view.element_bytes())?;
    if request.with_scores {
        start_pairs(reply, ranks.len());
        view.walk(ranks, request.reverse, |member, score| reply_pair(reply, member, score));
    } else {
        reply.array(ranks.len());
        view.walk_members(ranks, request.reverse, |member| reply.element(member));
    }
    Ok(())
}

/// Implements `ZRANGESTORE dst src start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count]`.
pub fn zrangestore(cx: &mut Cx, args: &Args) -> CommandResult {
    let request = RangeQuery::parse(args.from(2), ImpliedOptions { stores: true, ..BY_NAME })?;
    let (to, from) = (cx.keys.key(args.at(1)), cx.keys.key(args.at(2)));
    let mut members = ScoredMembers::default();
    if let Some(view) = read(&mut cx.keys, &from)? {
        let ranks = request.ranks(view);
        cost::check_elements(ranks.len(), cost::EDIT, view.element_bytes())?;
        view.walk(ranks, false, |member, score| members.push(member, score));
    }
    let count = members.len();
    if store(cx, &to, &members, "zrangestore")? {
        cx.keys.propagate_verbatim(args);
    }
    cx.reply.int(count as i64);
    Ok(())
}
