//! The definitions that the rows of several command groups share.

use crate::table::build::*;
use crate::table::spec::{Argument, SessionCommand, Spec};

pub const NX: Argument = token("nx", "NX");
pub const XX: Argument = token("xx", "XX");
pub const NX_OR_XX: Argument = one_of("condition", &[NX, XX]).optional();

pub const EX: Argument = integer("seconds").token("EX");
pub const PX: Argument = integer("milliseconds").token("PX");
pub const EXAT: Argument = unix_time("unix-time-seconds").token("EXAT");
pub const PXAT: Argument = unix_time("unix-time-milliseconds").token("PXAT");
pub const EXPIRY_OR_PERSIST: Argument =
    one_of("expiration", &[EX, PX, EXAT, PXAT, token("persist", "PERSIST")]).optional();
pub const EXPIRY_OR_KEEPTTL: Argument =
    one_of("expiration", &[EX, PX, EXAT, PXAT, token("keepttl", "KEEPTTL")]).optional();
pub const EXPIRY_CONDITION: Argument =
    one_of("condition", &[NX, XX, token("gt", "GT"), token("lt", "LT")]).optional();

pub const NUMKEYS: Argument = integer("numkeys");
pub const COUNT: Argument = integer("count").token("COUNT").optional();
pub const LIMIT: Argument = integer("limit").token("LIMIT").optional();
pub const MATCH: Argument = pattern("pattern").token("MATCH").optional();
pub const ORDER: Argument =
    one_of("order", &[token("asc", "ASC"), token("desc", "DESC")]).optional();
pub const FLUSH_MODE: Argument =
    one_of("flush-type", &[token("async", "ASYNC"), token("sync", "SYNC")]).optional();

pub const O_KEYS: &str = "O(N), where N is the number of keys";
pub const O_SLOTS: &str = "O(N), where N is the number of slots";
pub const O_REPLICAS: &str = "O(N), where N is the number of replicas";
pub const O_PARAMETERS: &str = "O(N), where N is the number of parameters";

/// The COMMAND INFO tips for commands that a cluster client must send to all nodes or to all
/// shards, each of which must succeed. For example, each node has its own list of users.
pub const TO_ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];
pub const TO_ALL_SHARDS: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];

/// Starts the row of a command that only has subcommands.
pub const fn container(name: &'static str, since: &'static str, summary: &'static str) -> Spec {
    Spec::new(name, -2).docs(since, "Depends on the subcommand", summary)
}

/// Returns the row of a container's HELP subcommand.
pub const fn help(name: &'static str, since: &'static str) -> Spec {
    let spec = Spec::new(name, 2).session(SessionCommand::Help).flags("loading stale");
    spec.docs(since, "O(1)", "Lists the subcommands.")
}
