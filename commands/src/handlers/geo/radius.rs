//! The deprecated searches: GEORADIUS, GEORADIUSBYMEMBER and their read-only variants.

use ringfort_resp::args::Args;
use ringfort_resp::error::CommandResult;

use super::search::{GeoCommand, search};
use crate::handlers::context::Cx;

/// Implements `GEORADIUS key longitude latitude radius unit [WITHCOORD] [WITHDIST] [WITHHASH]
/// [COUNT count [ANY]] [ASC | DESC] [STORE key] [STOREDIST key]`.
pub fn georadius(cx: &mut Cx, args: &Args) -> CommandResult {
    search(cx, args, GeoCommand::Radius { by_member: false, stores: true })
}

/// Implements `GEORADIUSBYMEMBER key member radius unit`, with the options of GEORADIUS.
pub fn georadiusbymember(cx: &mut Cx, args: &Args) -> CommandResult {
    search(cx, args, GeoCommand::Radius { by_member: true, stores: true })
}

/// Implements `GEORADIUS_RO key longitude latitude radius unit`, with the options of GEORADIUS
/// except STORE and STOREDIST.
pub fn georadius_ro(cx: &mut Cx, args: &Args) -> CommandResult {
    search(cx, args, GeoCommand::Radius { by_member: false, stores: false })
}

/// Implements `GEORADIUSBYMEMBER_RO key member radius unit`, with the options of GEORADIUS except
/// STORE and STOREDIST.
pub fn georadiusbymember_ro(cx: &mut Cx, args: &Args) -> CommandResult {
    search(cx, args, GeoCommand::Radius { by_member: true, stores: false })
}
