//! The hash commands. The field expiry commands follow Valkey 9, which has all of them.

use ringfort_store::PointRead;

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
    Spec::new(name, 2)
        .run(handler)
        .point_read(PointRead::Value)
        .flags("readonly")
        .keys(const { &[KeySpec::at(1, "RO access")] })
        .arguments(&[KEY])
        .tips(&["nondeterministic_output_order"])
}

/// Starts the row of a command that reveals no field's value.
const fn inspect(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    Spec::new(name, arity)
        .run(handler)
        .point_read(PointRead::Value)
        .flags("readonly fast")
        .keys(const { &[KeySpec::at(1, "RO")] })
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
    Spec::new(name, -5)
        .run(handler)
        .flags("readonly fast")
        .keys(const { &[KeySpec::at(1, "RO access")] })
        .arguments(&[KEY, FIELDS])
}

pub const COMMANDS: &[Spec] = &[
    Spec::new("hset", -4)
        .run(write::hset)
        .flags("write denyoom fast")
        .keys(&[KeySpec::at(1, "RW update")])
        .arguments(&[KEY, PAIRS])
        .docs("2.0.0", O_FIELDS, "Sets fields of a hash, creating the hash if needed.")
        .history(&[("4.0.0", "Accepts multiple fields.")]),
    Spec::new("hsetnx", 4)
        .run(write::hsetnx)
        .flags("write denyoom fast")
        .keys(&[KeySpec::at(1, "RW insert")])
        .arguments(&[KEY, FIELD, string("value")])
        .docs("2.0.0", "O(1)", "Sets a field of a hash unless it exists."),
    Spec::new("hmset", -4)
        .run(write::hmset)
        .flags("write denyoom fast")
        .keys(&[KeySpec::at(1, "RW update")])
        .arguments(&[KEY, PAIRS])
        .docs("2.0.0", O_FIELDS, "Sets several fields of a hash to values.")
        .deprecated("4.0.0", "`HSET` with multiple field-value pairs"),
    Spec::new("hget", 3)
        .run(read::hget)
        .point_read(PointRead::Value)
        .flags("readonly fast")
        .keys(&[KeySpec::at(1, "RO access")])
        .arguments(&[KEY, FIELD])
        .docs("2.0.0", "O(1)", "Reads a field of a hash."),
    Spec::new("hmget", -3)
        .run(read::hmget)
        .point_read(PointRead::Value)
        .flags("readonly fast")
        .keys(&[KeySpec::at(1, "RO access")])
        .arguments(&[KEY, FIELD.multiple()])
        .docs("2.0.0", O_FIELDS, "Reads several fields of a hash."),
    read_all("hgetall", read::hgetall).docs(
        "2.0.0",
        O_HASH,
        "Reads all fields and values of a hash.",
    ),
    read_all("hkeys", read::hkeys).docs("2.0.0", O_HASH, "Lists the fields of a hash."),
    read_all("hvals", read::hvals).docs("2.0.0", O_HASH, "Lists the values of a hash."),
    inspect("hlen", 2, read::hlen).arguments(&[KEY]).docs(
        "2.0.0",
        "O(1)",
        "Counts the fields of a hash.",
    ),
    inspect("hstrlen", 3, read::hstrlen).arguments(&[KEY, FIELD]).docs(
        "3.2.0",
        "O(1)",
        "Returns the length of a field's value in bytes.",
    ),
    inspect("hexists", 3, read::hexists).arguments(&[KEY, FIELD]).docs(
        "2.0.0",
        "O(1)",
        "Checks whether a hash has a field.",
    ),
    Spec::new("hdel", -3)
        .run(write::hdel)
        .flags("write fast")
        .keys(&[KeySpec::at(1, "RW delete")])
        .arguments(&[KEY, FIELD.multiple()])
        .docs(
            "2.0.0",
            O_FIELDS,
            "Removes fields from a hash, and deletes the hash if it becomes empty.",
        )
        .history(&[("2.4.0", "Accepts multiple fields.")]),
    Spec::new("hincrby", 4)
        .run(counters::hincrby)
        .flags("write denyoom fast")
        .keys(&[KeySpec::at(1, "RW access update")])
        .arguments(&[KEY, FIELD, integer("increment")])
        .docs("2.0.0", "O(1)", "Adds an integer to a field. A missing field counts as 0."),
    Spec::new("hincrbyfloat", 4)
        .run(counters::hincrbyfloat)
        .flags("write denyoom fast")
        .keys(&[KeySpec::at(1, "RW access update")])
        .arguments(&[KEY, FIELD, double("increment")])
        .docs(
            "2.6.0",
            "O(1)",
            "Adds a floating-point number to a field. A missing field counts as 0.",
        ),
    Spec::new("hrandfield", -2)
        .run(random::hrandfield)
        .flags("readonly")
        .keys(&[KeySpec::at(1, "RO access")])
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
    Spec::new("hscan", -3)
        .run(scan::hscan)
        .flags("readonly")
        .keys(&[KeySpec::at(1, "RO access")])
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
    Spec::new("hsetex", -6)
        .run(get_and_set::hsetex)
        .flags("write denyoom fast")
        .keys(&[KeySpec::at(1, "RW insert")])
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
    Spec::new("hgetdel", -5)
        .run(get_and_set::hgetdel)
        .flags("write fast")
        .keys(&[KeySpec::at(1, "RW access delete")])
        .arguments(&[KEY, FIELDS])
        .docs("9.1.0", O_FIELDS, "Reads fields of a hash and removes them."),
];
