//! XTRIM: removes the oldest entries of a stream.

use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::CommandResult;

use super::trim_options::TrimOptions;
use super::{add, edit, look, propagation};
use crate::handlers::context::Cx;

/// Implements `XTRIM key MAXLEN | MINID [= | ~] threshold [LIMIT n] [KEEPREF | DELREF | ACKED]`.
pub fn xtrim(cx: &mut Cx, args: &Args) -> CommandResult {
    let options = TrimOptions::of_xtrim(args)?;
    let node_entries = cx.keys.keyspace.settings.limits.stream_node_max_entries;
    let trim = options.trim(cx.keys.caller.is_primary, node_entries)?;
    let key = cx.keys.key(args.at(1));
    let (Some(stream), Some(trim)) = (look(&mut cx.keys, &key)?, trim) else {
        cx.reply.int(0);
        return Ok(());
    };
    super::check_trim(&stream.log, &trim, options.references)?;
    let trimmed = edit(&mut cx.keys, &key, |stream| {
        (stream.trim(&trim, options.references.unwrap_or_default()), options.settle(&stream.log))
    })?;
    let (plan, settled) = trimmed.unwrap_or_default();
    let removed = plan.removed();
    if removed > 0 {
        cx.keys.changed_many(&key, EventClasses::STREAM, "xtrim", removed);
        if options.has_newer_option() {
            propagation::trim(&mut cx.keys, &key, &plan);
        } else {
            add::propagate(&mut cx.keys, args, None, settled);
        }
    }
    cx.reply.int(removed as i64);
    Ok(())
}
