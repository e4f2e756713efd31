//! The commands that look up, count, sample or scan members: ZCARD, ZSCORE, ZMSCORE, ZRANK,
//! ZREVRANK, ZCOUNT, ZLEXCOUNT, ZRANDMEMBER and ZSCAN.

use std::collections::HashSet;
use std::ops::Range;

use ringfort_core::keyspace::scan::ScanOptions;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_resp::text::score;
use ringfort_store::random::next_random;
use ringfort_store::values::sorted_set::{MemberRange, ScoreRange, SortedSetView};

use super::read;
use crate::cost;
use crate::handlers::begin_scan_reply;
use crate::handlers::context::Cx;
use crate::handlers::draws;

/// Implements `ZCARD key`.
pub fn zcard(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let len = read(&mut cx.keys, &key)?.map_or(0, SortedSetView::len);
    cx.reply.int(len as i64);
    Ok(())
}

/// Implements `ZSCORE key member`.
pub fn zscore(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let hasher = cx.keys.keyspace.hasher.clone();
    let view = read(&mut cx.keys, &key)?;
    cx.reply.or_null(view.and_then(|view| view.score(&hasher, args.at(2))), Reply::double);
    Ok(())
}

/// Implements `ZMSCORE key member [member …]`.
pub fn zmscore(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let hasher = cx.keys.keyspace.hasher.clone();
    let view = read(&mut cx.keys, &key)?;
    cost::check(args.len(), cost::LOOKUP)?;
    cx.reply.array(args.len() - 2);
    for member in args.from(2).iter() {
        cx.reply.or_null(view.and_then(|view| view.score(&hasher, member)), Reply::double);
    }
    Ok(())
}

/// Implements `ZRANK key member [WITHSCORE]`.
pub fn zrank(cx: &mut Cx, args: &Args) -> CommandResult {
    rank(cx, args, "zrank", |rank, _| rank)
}

/// Implements `ZREVRANK key member [WITHSCORE]`.
pub fn zrevrank(cx: &mut Cx, args: &Args) -> CommandResult {
    rank(cx, args, "zrevrank", |rank, len| len - 1 - rank)
}

fn rank(
    cx: &mut Cx,
    args: &Args,
    name: &str,
    from_end: impl Fn(usize, usize) -> usize,
) -> CommandResult {
    if args.len() > 4 {
        return Err(Error::arity(name));
    }
    let with_score = args.len() == 4;
    if with_score && !args.is(3, "withscore") {
        return Err(Error::SYNTAX);
    }
    let key = cx.keys.key(args.at(1));
    let hasher = cx.keys.keyspace.hasher.clone();
    let found = read(&mut cx.keys, &key)?.and_then(|view| {
        let (rank, score) = view.rank(&hasher, args.at(2))?;
        Some((from_end(rank, view.len()), score))
    });
    match found {
        Some((rank, score)) if with_score => {
            cx.reply.array(2);
            cx.reply.int(rank as i64);
            cx.reply.double(score);
        }
        Some((rank, _)) => cx.reply.int(rank as i64),
        None if with_score => cx.reply.null_array(),
        None => cx.reply.null(),
    }
    Ok(())
}

/// Implements `ZCOUNT key min max`.
pub fn zcount(cx: &mut Cx, args: &Args) -> CommandResult {
    let range = ScoreRange::parse(args.at(2), args.at(3))?;
    count(cx, args, |view| view.ranks_of_scores(&range))
}

/// Implements `ZLEXCOUNT key min max`.
pub fn zlexcount(cx: &mut Cx, args: &Args) -> CommandResult {
    let range = MemberRange::parse(args.at(2), args.at(3))?;
    count(cx, args, |view| view.ranks_of_members(&range))
}

fn count(
    cx: &mut Cx,
    args: &Args,
    ranks: impl FnOnce(SortedSetView) -> Range<usize>,
) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let count = read(&mut cx.keys, &key)?.map_or(0, |view| ranks(view).len());
    cx.reply.int(count as i64);
    Ok(())
}

/// Implements `ZRANDMEMBER key [count [WITHSCORES]]`.
pub fn zrandmember(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let Some(count) = args.get(2) else {
        let random = cx.keys.keyspace.next_random();
        let found = read(&mut cx.keys, &key)?.and_then(|view| view.nth(below(view.len(), random)));
        cx.reply.or_null(found.map(|(member, _)| member), Reply::element);
        return Ok(());
    };
    let count = number::integer(count)?;
    let with_scores = args.len() == 4 && args.is(3, "withscores");
    if args.len() > 3 && !with_scores {
        return Err(Error::SYNTAX);
    }
    const MAX: i64 = i64::MAX / 2;
    if count < -MAX || with_scores && !(-MAX / 2..=MAX / 2).contains(&count) {
        return Err(Error::new("ERR value is out of range"));
    }
    let mut state = cx.keys.keyspace.next_random() | 1;
    let mut random = move || next_random(&mut state);
    let Some(view) = read(&mut cx.keys, &key)?.filter(|view| !view.is_empty()) else {
        cx.reply.array(0);
        return Ok(());
    };
    let (len, wanted) = (view.len(), count.unsigned_abs() as usize);
    let nested = with_scores && cx.reply.is_resp3();
    let write = |reply: &mut Reply, rank: usize| {
        let (member, score) = view.nth(rank).expect("rank is in range");
        if nested {
            reply.array(2);
        }
        reply.element(member);
        if with_scores {
            reply.double(score);
        }
    };
    let elements = draws(count, len);
    cost::check_elements(elements, cost::EDIT, view.element_bytes())?;
    cx.reply.array(if with_scores && !nested { elements * 2 } else { elements });
    if count < 0 {
        cx.reply.repeat(wanted, |reply| write(reply, below(len, random())));
    } else if wanted >= len {
        (0..len).for_each(|rank| write(&mut cx.reply, rank));
    } else {
        different(len, wanted, random).into_iter().for_each(|rank| write(&mut cx.reply, rank));
    }
    Ok(())
}

/// Maps `random` to a uniformly distributed number below `end`.
fn below(end: usize, random: u64) -> usize {
    ((u128::from(random) * end as u128) >> 64) as usize
}

/// Returns `count` distinct random numbers below `end`, in arbitrary order.
fn different(end: usize, count: usize, mut random: impl FnMut() -> u64) -> Vec<usize> {
    if count * 3 > end {
        let mut all: Vec<usize> = (0..end).collect();
        for at in 0..count {
            all.swap(at, at + below(end - at, random()));
        }
        all.truncate(count);
        return all;
    }
    let mut seen = HashSet::with_capacity(count);
    let mut chosen = Vec::with_capacity(count);
    while chosen.len() < count {
        let number = below(end, random());
        if seen.insert(number) {
            chosen.push(number);
        }
    }
    chosen
}

/// Implements `ZSCAN key cursor [MATCH pattern] [COUNT count] [NOSCORES]`.
pub fn zscan(cx: &mut Cx, args: &Args) -> CommandResult {
    let (options, no_scores) = ScanOptions::parse_with(&args.from(1), Some("noscores"), true)?;
    if options.filter.type_name.is_some() {
        return Err(Error::SYNTAX);
    }
    let key = cx.keys.key(args.at(1));
    let mut found: Vec<(Vec<u8>, f64)> = Vec::new();
    let cursor = match read(&mut cx.keys, &key)? {
        None => 0,
        Some(view) => {
            cost::check_elements(options.count.min(view.len()), cost::EDIT, view.element_bytes())?;
            view.scan(options.cursor, options.count, |member, score| {
                if options.filter.matches(member) {
                    found.push((member.to_vec(), score));
                }
            })
        }
    };
    begin_scan_reply(&mut cx.reply, cursor, if no_scores { found.len() } else { found.len() * 2 });
    for (member, score) in found {
        cx.reply.bulk(&member);
        if !no_scores {
            cx.reply.bulk(&score::format(score));
        }
    }
    Ok(())
}
