//! GEOADD, which is translated to a ZADD with geohash scores.

use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::{CommandResult, Error};

use super::parse_position;
use crate::cost;
use crate::handlers::context::Cx;
use crate::handlers::sorted_sets::write::zadd;

/// Implements `GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member …]`.
pub fn geoadd(cx: &mut Cx, args: &Args) -> CommandResult {
    cost::check(args.len(), cost::EDIT)?;
    let (mut only_absent, mut only_present) = (false, false);
    let mut at = 2;
    while at < args.len() {
        match () {
            () if args.is(at, "nx") => only_absent = true,
            () if args.is(at, "xx") => only_present = true,
            () if args.is(at, "ch") => {}
            () => break,
        }
        at += 1;
    }
    if !(args.len() - at).is_multiple_of(3) || only_absent && only_present {
        return Err(Error::SYNTAX);
    }
    let mut translated = OwnedArgs::new([&b"ZADD"[..]]);
    args.first(at).from(1).iter().for_each(|arg| translated.push(arg));
    for at in (at..args.len()).step_by(3) {
        let position = parse_position(args.at(at), args.at(at + 1))?;
        translated.push(itoa::Buffer::new().format(position.to_score()).as_bytes());
        translated.push(args.at(at + 2));
    }
    zadd(cx, &translated.args())
}
