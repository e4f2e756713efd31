//! The definitions that the rows of several command groups share.

use ringfort_store::PointRead;

use crate::table::build::*;
use crate::table::spec::{Argument, KeySpec, KeysHandler, SessionCommand, Spec};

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

/// Starts the row of a command that reads the value of one key.
pub const fn read_key(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    const KEYS: &[KeySpec] = &[KeySpec::at(1, "RO access")];
    Spec::new(name, arity).run(handler).flags("readonly").keys(KEYS)
}

/// Starts the row of a command that reads the value of one key, and is in `@fast`.
pub const fn read_key_fast(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    read_key(name, arity, handler).flags("fast")
}

/// Starts the row of a command that is a point read of a value.
pub const fn point_read(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    read_key(name, arity, handler).point_read(PointRead::Value)
}

/// Starts the row of a command that is a point read of a value, and is in `@fast`.
pub const fn point_read_fast(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    point_read(name, arity, handler).flags("fast")
}

/// Starts the row of a command that is a point read that reveals no data, such as a length.
pub const fn inspect_fast(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    point_read_fast(name, arity, handler).keys(const { &[KeySpec::at(1, "RO")] })
}

/// Starts the row of a command that only adds data to one key, and is in `@fast`.
pub const fn insert_fast(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    const KEYS: &[KeySpec] = &[KeySpec::at(1, "RW insert")];
    Spec::new(name, arity).run(handler).flags("write denyoom fast").keys(KEYS)
}

/// Starts the row of a command that may overwrite data of one key, and is in `@fast`.
pub const fn update_fast(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    const KEYS: &[KeySpec] = &[KeySpec::at(1, "RW update")];
    Spec::new(name, arity).run(handler).flags("write denyoom fast").keys(KEYS)
}

/// Starts the row of a command that reads and changes the value of one key.
pub const fn modify(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    const KEYS: &[KeySpec] = &[KeySpec::at(1, "RW access update")];
    Spec::new(name, arity).run(handler).flags("write denyoom").keys(KEYS)
}

/// Starts the row of a command that reads and changes the value of one key, and is in `@fast`.
pub const fn modify_fast(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    modify(name, arity, handler).flags("fast")
}

/// Starts the row of a command that removes data from one key and replies with it.
pub const fn take_fast(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    const KEYS: &[KeySpec] = &[KeySpec::at(1, "RW access delete")];
    Spec::new(name, arity).run(handler).flags("write fast").keys(KEYS)
}

/// Starts the row of a command that removes data from one key.
pub const fn remove(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    const KEYS: &[KeySpec] = &[KeySpec::at(1, "RW delete")];
    Spec::new(name, arity).run(handler).flags("write").keys(KEYS)
}

/// Starts the row of a command that removes data from one key, and is in `@fast`.
pub const fn remove_fast(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    remove(name, arity, handler).flags("fast")
}
