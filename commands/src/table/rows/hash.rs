//! The hash commands. The field expiry commands follow Valkey 9, which has all of them.

use super::common::*;
use crate::handlers::hashes::{counters, expiry, get_and_set, random, read, scan, write};
use crate::table::build::*;
use crate::table::spec::{Argument, KeySpec, KeysHandler, Spec};

const FIELD: Argument = string("field");
const PAIRS: Argument = block("field_value", &[FIELD, string("value")]).multiple();
const FIELDS: Argument = block("fields", &[integer("numfields"), FIELD.multiple()]).token("FIELDS");

const O_FIELDS: &str = "O(N), where N is the number of fields given";
const O_HASH: &str = "O(N), where N is the size of the hash";

/// Starts the row of a command that reads a whole hash.
const fn read_all(name: &'static str, handler: KeysHandler) -> Spec {
    point_read(name, 2, handler).arguments(&[KEY]).tips(&["nondeterministic_output_order"])
}

/// Starts the row of a command that changes when fields expire.
const fn set_expiry(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    Spec::new(name, arity)
        .run(handler)
        .flags("write fast")
        .keys(const { &[KeySpec::at(1, "RW update")] })
}

/// Starts the row of HTTL or one of its variants.
const fn read_expiry(name: &'static str, handler: KeysHandler) -> Spec {
    read_key_fast(name, -5, handler).arguments(&[KEY, FIELDS])
}

pub const COMMANDS: &[Spec] = &[
    update_fast("hset", -4, write::hset)
        .arguments(&[KEY, PAIRS])
        .docs("2.0.0", O_FIELDS, "Sets fields of a hash, creating the hash if needed.")
        .history(&[("4.0.0", "Accepts multiple fields.")]),
    insert_fast("hsetnx", 4, write::hsetnx).arguments(&[KEY, FIELD, string("value")]).docs(
        "2.0.0",
        "O(1)",
        "Sets a field of a hash unless it exists.",
    ),
    update_fast("hmset", -4, write::hmset)
        .arguments(&[KEY, PAIRS])
        .docs("2.0.0", O_FIELDS, "Sets several fields of a hash to values.")
        .deprecated("4.0.0", "`HSET` with multiple field-value pairs"),
    point_read_fast("hget", 3, read::hget).arguments(&[KEY, FIELD]).docs(
        "2.0.0",
        "O(1)",
        "Reads a field of a hash.",
    ),
    point_read_fast("hmget", -3, read::hmget).arguments(&[KEY, FIELD.multiple()]).docs(
        "2.0.0",
        O_FIELDS,
        "Reads several fields of a hash.",
    ),
    read_all("hgetall", read::hgetall).docs(
        "2.0.0",
        O_HASH,
        "Reads all fields and values of a hash.",
    ),
    read_all("hkeys", read::hkeys).docs("2.0.0", O_HASH, "Lists the fields of a hash."),
    read_all("hvals", read::hvals).docs("2.0.0", O_HASH, "Lists the values of a hash."),
    inspect_fast("hlen", 2, read::hlen).arguments(&[KEY]).docs(
        "2.0.0",
        "O(1)",
        "Counts the fields of a hash.",
    ),
    inspect_fast("hstrlen", 3, read::hstrlen).arguments(&[KEY, FIELD]).docs(
        "3.2.0",
        "O(1)",
        "Returns the length of a field's value in bytes.",
    ),
    inspect_fast("hexists", 3, read::hexists).arguments(&[KEY, FIELD]).docs(
        "2.0.0",
        "O(1)",
        "Checks whether a hash has a field.",
    ),
    remove_fast("hdel", -3, write::hdel)
        .arguments(&[KEY, FIELD.multiple()])
        .docs(
            "2.0.0",
            O_FIELDS,
            "Removes fields from a hash, and deletes the hash if it becomes empty.",
        )
        .history(&[("2.4.0", "Accepts multiple fields.")]),
    modify_fast("hincrby", 4, counters::hincrby)
        .arguments(&[KEY, FIELD, integer("increment")])
        .docs("2.0.0", "O(1)", "Adds an integer to a field. A missing field counts as 0."),
    modify_fast("hincrbyfloat", 4, counters::hincrbyfloat)
        .arguments(&[KEY, FIELD, double("increment")])
        .docs(
            "2.6.0",
            "O(1)",
            "Adds a floating-point number to a field. A missing field counts as 0.",
        ),
    read_key("hrandfield", -2, random::hrandfield)
        .arguments(&[
            KEY,
            block("options", &[integer("count"), token("withvalues", "WITHVALUES").optional()])
                .optional(),
        ])
        .docs(
            "6.2.0",
            "O(N), where N is the number of fields returned",
            "Returns random fields of a hash.",
        )
        .tips(&["nondeterministic_output"]),
    read_key("hscan", -3, scan::hscan)
        .arguments(&[
            KEY,
            integer("cursor"),
            MATCH,
            COUNT,
            token("novalues", "NOVALUES").optional(),
        ])
        .docs(
            "2.8.0",
            "O(1) per call, O(N) for a full iteration over N fields",
            "Iterates incrementally over the fields of a hash.",
        )
        .tips(&["nondeterministic_output"]),
    set_expiry("hexpire", -6, expiry::hexpire)
        .arguments(&[KEY, integer("seconds"), EXPIRY_CONDITION, FIELDS])
        .docs("9.0.0", O_FIELDS, "Sets the time to live of hash fields in seconds."),
    set_expiry("hpexpire", -6, expiry::hpexpire)
        .arguments(&[KEY, integer("milliseconds"), EXPIRY_CONDITION, FIELDS])
        .docs("9.0.0", O_FIELDS, "Sets the time to live of hash fields in milliseconds."),
    set_expiry("hexpireat", -6, expiry::hexpireat)
        .arguments(&[KEY, integer("unix-time-seconds"), EXPIRY_CONDITION, FIELDS])
        .docs("9.0.0", O_FIELDS, "Makes hash fields expire at a Unix time in seconds."),
    set_expiry("hpexpireat", -6, expiry::hpexpireat)
        .arguments(&[KEY, integer("unix-time-milliseconds"), EXPIRY_CONDITION, FIELDS])
        .docs("9.0.0", O_FIELDS, "Makes hash fields expire at a Unix time in milliseconds."),
    set_expiry("hpersist", -5, expiry::hpersist).arguments(&[KEY, FIELDS]).docs(
        "9.0.0",
        O_FIELDS,
        "Removes the time to live of hash fields.",
    ),
    read_expiry("httl", expiry::httl).docs(
        "9.0.0",
        O_FIELDS,
        "Returns the remaining time to live of hash fields in seconds.",
    ),
    read_expiry("hpttl", expiry::hpttl).docs(
        "9.0.0",
        O_FIELDS,
        "Returns the remaining time to live of hash fields in milliseconds.",
    ),
    read_expiry("hexpiretime", expiry::hexpiretime).docs(
        "9.0.0",
        O_FIELDS,
        "Returns the Unix time in seconds at which hash fields expire.",
    ),
    read_expiry("hpexpiretime", expiry::hpexpiretime).docs(
        "9.0.0",
        O_FIELDS,
        "Returns the Unix time in milliseconds at which hash fields expire.",
    ),
    Spec::new("hgetex", -5)
        .run(get_and_set::hgetex)
        .flags("write fast")
        .keys(&[KeySpec::at(1, "RW access update")])
        .arguments(&[KEY, EXPIRY_OR_PERSIST, FIELDS])
        .docs("9.0.0", O_FIELDS, "Reads hash fields and optionally sets or removes their expiry."),
    insert_fast("hsetex", -6, get_and_set::hsetex)
        .arguments(&[
            KEY,
            one_of("key-condition", &[NX, XX]).optional(),
            one_of("fields-condition", &[token("fnx", "FNX"), token("fxx", "FXX")]).optional(),
            EXPIRY_OR_KEEPTTL,
            block(
                "fields",
                &[integer("numfields"), block("data", &[FIELD, string("value")]).multiple()],
            )
            .token("FIELDS"),
        ])
        .docs("9.0.0", O_FIELDS, "Sets hash fields and optionally their expiry."),
    take_fast("hgetdel", -5, get_and_set::hgetdel).arguments(&[KEY, FIELDS]).docs(
        "9.1.0",
        O_FIELDS,
        "Reads fields of a hash and removes them.",
    ),
];
