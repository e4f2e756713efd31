//! XLEN, XRANGE and XREVRANGE.

use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;

use super::{ids, read, reply};
use crate::cost;
use crate::handlers::context::Cx;

/// Implements `XLEN key`.
pub fn xlen(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let len = read(&mut cx.keys, &key)?.map_or(0, |stream| stream.len());
    cx.reply.int(len as i64);
    Ok(())
}

/// Implements `XRANGE key start end [COUNT n]`.
pub fn xrange(cx: &mut Cx, args: &Args) -> CommandResult {
    range(cx, args, false)
}

/// Implements `XREVRANGE key end start [COUNT n]`.
pub fn xrevrange(cx: &mut Cx, args: &Args) -> CommandResult {
    range(cx, args, true)
}

fn range(cx: &mut Cx, args: &Args, backwards: bool) -> CommandResult {
    let (start_at, end_at) = if backwards { (3, 2) } else { (2, 3) };
    let range = ids::start(args.at(start_at))?..=ids::end(args.at(end_at))?;
    let mut count = None;
    for at in (4..args.len()).step_by(2) {
        let value = args.get(at + 1).filter(|_| args.is(at, "count")).ok_or(Error::SYNTAX)?;
        count = Some(usize::try_from(number::integer(value)?).unwrap_or(0));
    }
    let key = cx.keys.key(args.at(1));
    let Some(stream) = read(&mut cx.keys, &key)? else {
        cx.reply.array(0);
        return Ok(());
    };
    super::check_entries(
        &stream.log,
        range.clone(),
        reply::limit(count.unwrap_or(0)),
        cost::LOOKUP,
    )?;
    match count {
        Some(0) => cx.reply.null_array(),
        _ if backwards => {
            reply::entries(&mut cx.reply, stream.log.range_back(range), count.unwrap_or(0))
        }
        _ => reply::entries(&mut cx.reply, stream.log.range(range), count.unwrap_or(0)),
    }
    Ok(())
}
