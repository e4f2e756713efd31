//! The commands that look up members by name: GEOPOS, GEOHASH and GEODIST.

use ringfort_collections::geo::{Position, distance};
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_store::Type;
use ringfort_store::values::sorted_set::SortedSetView;

use super::{parse_unit, reply_distance, reply_position};
use crate::cost;
use crate::handlers::context::Cx;

/// Runs GEOPOS or GEOHASH: replies with an array that has one element per member argument. `f`
/// writes each element from the member's coordinates, which are `None` if the member or the key is
/// missing.
fn each_position(
    cx: &mut Cx,
    args: &Args,
    f: impl Fn(&mut Reply, Option<Position>),
) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let hasher = cx.keys.keyspace.hasher.clone();
    let view = cx.keys.read_collection(&key, Type::SortedSet)?.map(SortedSetView::of);
    cost::check(args.len(), cost::EDIT)?;
    cx.reply.array(args.len() - 2);
    for member in args.from(2).iter() {
        let score = view.and_then(|view| view.score(&hasher, member));
        f(&mut cx.reply, score.map(Position::of_score));
    }
    Ok(())
}

/// Implements `GEOPOS key [member …]`.
pub fn geopos(cx: &mut Cx, args: &Args) -> CommandResult {
    each_position(cx, args, |reply, position| match position {
        Some(position) => reply_position(reply, position),
        None => reply.null_array(),
    })
}

/// Implements `GEOHASH key [member …]`.
pub fn geohash(cx: &mut Cx, args: &Args) -> CommandResult {
    each_position(cx, args, |reply, position| {
        reply.or_null(position, |reply, position| reply.bulk(&position.to_text()));
    })
}

/// Implements `GEODIST key member member [M | KM | FT | MI]`.
pub fn geodist(cx: &mut Cx, args: &Args) -> CommandResult {
    let unit = match args.len() {
        4 => 1.0,
        5 => parse_unit(args.at(4))?,
        _ => return Err(Error::SYNTAX),
    };
    let key = cx.keys.key(args.at(1));
    let hasher = cx.keys.keyspace.hasher.clone();
    let view = cx.keys.read_collection(&key, Type::SortedSet)?.map(SortedSetView::of);
    let position = |at: usize| {
        let score = view.and_then(|view| view.score(&hasher, args.at(at)));
        score.map(Position::of_score)
    };
    let meters = position(2).zip(position(3)).map(|(one, other)| distance(one, other));
    cx.reply.or_null(meters.map(|meters| meters / unit), reply_distance);
    Ok(())
}
