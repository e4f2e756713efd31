//! The commands that work on keys of any type: deletion, expiry, renaming and iteration.

use ringfort_store::PointRead;

use super::common::*;
use crate::handlers::{dump, expire, keys, object, sort};
use crate::table::build::*;
use crate::table::spec::{
    Argument, BeginSearch, FindKeys, KeySpec, KeysHandler, NodeCommand, OtherDatabase, Spec, Split,
};

const SORT_BY: Argument =
    pattern("by-pattern").display("pattern").key_spec(1).token("BY").optional();
const SORT_LIMIT: Argument =
    block("limit", &[integer("offset"), integer("count")]).token("LIMIT").optional();
const SORT_GET: Argument = pattern("get-pattern")
    .display("pattern")
    .key_spec(1)
    .token("GET")
    .optional()
    .multiple()
    .multiple_token();
const SORT_ALPHA: Argument = token("sorting", "ALPHA").optional();
const SORT_COST: &str = "O(N+M*log(M)) for N elements and M returned; O(N) if unsorted";

const SORT_PATTERN_KEYS: KeySpec = KeySpec::unknown("RO access", FindKeys::Unknown)
    .notes("Keys named by the BY and GET patterns, which depend on the elements");

const RESTORE_ARGUMENTS: &[Argument] = &[
    KEY,
    integer("ttl"),
    string("serialized-value"),
    token("replace", "REPLACE").since("3.0.0").optional(),
    token("absttl", "ABSTTL").since("5.0.0").optional(),
    integer("seconds").token("IDLETIME").since("5.0.0").optional(),
    integer("frequency").token("FREQ").since("5.0.0").optional(),
];

const O_BYTES: &str = "O(N), where N is the size of the value in bytes";

/// Starts the row of a command that treats each key on its own, and replies with a count.
const fn each_key(name: &'static str, handler: KeysHandler) -> Spec {
    Spec::new(name, -2)
        .run(handler)
        .split(Split::Sum)
        .flags("ignores_values")
        .acl("keyspace")
        .arguments(const { &[KEY.multiple()] })
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
}

/// Starts the row of EXPIRE or one of its variants.
const fn set_expiry(name: &'static str, handler: KeysHandler) -> Spec {
    Spec::new(name, -3)
        .run(handler)
        .flags("write fast ignores_values")
        .acl("keyspace")
        .keys(const { &[KeySpec::at(1, "RW update")] })
        .history(&[("7.0.0", "`NX`, `XX`, `GT` and `LT`.")])
}

/// Starts the row of TTL or one of its variants.
const fn read_expiry(name: &'static str, handler: KeysHandler) -> Spec {
    Spec::new(name, 2)
        .run(handler)
        .point_read(PointRead::Key)
        .flags("readonly fast ignores_values")
        .acl("keyspace")
        .keys(const { &[KeySpec::at(1, "RO access")] })
        .arguments(&[KEY])
}

pub const COMMANDS: &[Spec] = &[
    each_key("del", keys::del).flags("write").keys(&[KeySpec::all_from(1, "RM delete")]).docs(
        "1.0.0",
        "O(N) for N keys, plus the number of elements of each collection",
        "Removes keys.",
    ),
    each_key("unlink", keys::del)
        .flags("write fast")
        .keys(&[KeySpec::all_from(1, "RM delete")])
        .docs(
            "4.0.0",
            "O(1) for each key; its memory is freed later",
            "Removes keys and frees their memory in the background.",
        ),
    each_key("exists", keys::exists)
        .point_read(PointRead::Key)
        .flags("readonly fast")
        .keys(&[KeySpec::all_from(1, "RO")])
        .docs("1.0.0", O_KEYS, "Counts how many of the keys exist.")
        .history(&[("3.0.3", "Accepts multiple keys.")]),
    each_key("touch", keys::touch).flags("readonly fast").keys(&[KeySpec::all_from(1, "RO")]).docs(
        "3.2.1",
        O_KEYS,
        "Updates the access time of keys and counts those that exist.",
    ),
    Spec::new("type", 2)
        .run(keys::key_type)
        .point_read(PointRead::Value)
        .flags("readonly fast ignores_values")
        .acl("keyspace")
        .keys(&[KeySpec::at(1, "RO")])
        .arguments(&[KEY])
        .docs("1.0.0", "O(1)", "Returns the type of a key's value."),
    set_expiry("expire", expire::expire)
        .arguments(&[KEY, integer("seconds"), EXPIRY_CONDITION.since("7.0.0")])
        .docs("1.0.0", "O(1)", "Sets a key's time to live in seconds."),
    set_expiry("pexpire", expire::pexpire)
        .arguments(&[KEY, integer("milliseconds"), EXPIRY_CONDITION.since("7.0.0")])
        .docs("2.6.0", "O(1)", "Sets a key's time to live in milliseconds."),
    set_expiry("expireat", expire::expireat)
        .arguments(&[KEY, unix_time("unix-time-seconds"), EXPIRY_CONDITION.since("7.0.0")])
        .docs("1.2.0", "O(1)", "Makes a key expire at a Unix time in seconds."),
    set_expiry("pexpireat", expire::pexpireat)
        .arguments(&[KEY, unix_time("unix-time-milliseconds"), EXPIRY_CONDITION.since("7.0.0")])
        .docs("2.6.0", "O(1)", "Makes a key expire at a Unix time in milliseconds."),
    read_expiry("ttl", expire::ttl)
        .docs("1.0.0", "O(1)", "Returns a key's remaining time to live in seconds.")
        .history(&[("2.8.0", "Returns -2 for a key that does not exist.")])
        .tips(&["nondeterministic_output"]),
    read_expiry("pttl", expire::pttl)
        .docs("2.6.0", "O(1)", "Returns a key's remaining time to live in milliseconds.")
        .history(&[("2.8.0", "Returns -2 for a key that does not exist.")])
        .tips(&["nondeterministic_output"]),
    read_expiry("expiretime", expire::expiretime).docs(
        "7.0.0",
        "O(1)",
        "Returns the Unix time in seconds at which a key expires.",
    ),
    read_expiry("pexpiretime", expire::pexpiretime).docs(
        "7.0.0",
        "O(1)",
        "Returns the Unix time in milliseconds at which a key expires.",
    ),
    Spec::new("persist", 2)
        .run(expire::persist)
        .flags("write fast ignores_values")
        .acl("keyspace")
        .keys(&[KeySpec::at(1, "RW update")])
        .arguments(&[KEY])
        .docs("2.2.0", "O(1)", "Removes a key's time to live."),
    Spec::new("rename", 3)
        .run(keys::rename)
        .links(keys::links_of_renamed)
        .flags("write")
        .acl("keyspace")
        .keys(&[KeySpec::at(1, "RW access delete"), KeySpec::at(2, "OW update")])
        .arguments(&[KEY, key("newkey").key_spec(1)])
        .docs("1.0.0", "O(1)", "Renames a key, replacing any key that has the new name."),
    Spec::new("renamenx", 3)
        .run(keys::renamenx)
        .links(keys::links_of_renamed)
        .flags("write fast")
        .acl("keyspace")
        .keys(&[KeySpec::at(1, "RW access delete"), KeySpec::at(2, "OW insert")])
        .arguments(&[KEY, key("newkey").key_spec(1)])
        .docs("1.0.0", "O(1)", "Renames a key unless the new name already exists.")
        .history(&[("3.2.0", "Both names may be the same.")]),
    Spec::new("copy", -3)
        .run(keys::copy)
        .flags("write denyoom")
        .other_database(OtherDatabase::OfSecondKey)
        .acl("keyspace")
        .keys(&[KeySpec::at(1, "RO access"), KeySpec::at(2, "OW update")])
        .arguments(&[
            key("source"),
            key("destination").key_spec(1),
            integer("destination-db").token("DB").optional(),
            token("replace", "REPLACE").optional(),
        ])
        .docs(
            "6.2.0",
            "O(1) for a string, O(N) for a collection of N elements",
            "Stores a copy of a value under another key.",
        ),
    Spec::new("move", -3)
        .run(keys::move_key)
        .flags("write fast")
        .other_database(OtherDatabase::OfKey)
        .acl("keyspace")
        .keys(&[KeySpec::at(1, "RW access update")])
        .arguments(&[KEY, integer("db"), token("replace", "REPLACE").since("9.2.0").optional()])
        .docs("1.0.0", "O(1)", "Moves a key to another database.")
        .history(&[("9.2.0", "`REPLACE`.")]),
    Spec::new("sort", -2)
        .run(sort::sort)
        .flags("write denyoom movablekeys pattern_keys")
        .acl("set sortedset list dangerous")
        .keys(&[
            KeySpec::at(1, "RO access"),
            SORT_PATTERN_KEYS,
            KeySpec::unknown("OW update", FindKeys::SortDestination)
                .notes("The STORE destination, which can appear anywhere among the options"),
        ])
        .arguments(&[
            KEY,
            SORT_BY,
            SORT_LIMIT,
            SORT_GET,
            ORDER,
            SORT_ALPHA,
            key("destination").key_spec(2).token("STORE").optional(),
        ])
        .docs(
            "1.0.0",
            SORT_COST,
            "Sorts a list, set or sorted set, and returns the result or stores it as a list.",
        ),
    Spec::new("sort_ro", -2)
        .run(sort::sort_ro)
        .flags("readonly movablekeys pattern_keys")
        .acl("set sortedset list dangerous")
        .keys(&[KeySpec::at(1, "RO access"), SORT_PATTERN_KEYS])
        .arguments(&[KEY, SORT_BY, SORT_LIMIT, SORT_GET, ORDER, SORT_ALPHA])
        .docs("7.0.0", SORT_COST, "Sorts a list, set or sorted set, and returns the result."),
    read_key("dump", 2, dump::dump)
        .acl("keyspace")
        .arguments(&[KEY])
        .docs("2.6.0", O_BYTES, "Serializes a key's value for RESTORE.")
        .tips(&["nondeterministic_output"]),
    Spec::new("restore", -4)
        .run(dump::restore)
        .flags("write denyoom")
        .acl("keyspace dangerous")
        .keys(&[KeySpec::at(1, "OW update")])
        .arguments(RESTORE_ARGUMENTS)
        .docs("2.6.0", O_BYTES, "Creates a key from a DUMP payload.")
        .history(&[
            ("3.0.0", "`REPLACE`."),
            ("5.0.0", "`ABSTTL`."),
            ("5.0.0", "`IDLETIME` and `FREQ`."),
        ]),
    Spec::new("restore-asking", -4)
        .run(dump::restore)
        .flags("write denyoom asking")
        .acl("keyspace dangerous")
        .keys(&[KeySpec::at(1, "OW update")])
        .arguments(RESTORE_ARGUMENTS)
        .docs(
            "3.0.0",
            O_BYTES,
            "The variant of RESTORE that cluster nodes send during slot migration.",
        )
        .system(),
    Spec::new("migrate", -6)
        .node(NodeCommand::Migrate)
        .flags("write movablekeys")
        .acl("keyspace dangerous")
        .keys(&[
            KeySpec::at(3, "RW access delete incomplete"),
            KeySpec::new(
                "RW access delete",
                BeginSearch::Keyword { word: "KEYS", start_from: -2 },
                FindKeys::Range { last: -1, step: 1, limit: 0 },
            ),
        ])
        .arguments(&[
            string("host"),
            integer("port"),
            one_of("key-or-empty-string", &[KEY, token("empty-string", "\"\"")]),
            integer("destination-db"),
            integer("timeout"),
            token("copy", "COPY").since("3.0.0").optional(),
            token("replace", "REPLACE").since("3.0.0").optional(),
            one_of(
                "authentication",
                &[
                    string("password").token("AUTH").since("4.0.7"),
                    block("username-password", &[string("username"), string("password")])
                        .token("AUTH2")
                        .since("6.0.0"),
                ],
            )
            .optional(),
            key("key").token("KEYS").since("3.0.6").optional().multiple(),
        ])
        .docs(
            "2.6.0",
            "O(N), where N is the size of the values in bytes",
            "Transfers keys to another server, then deletes them from this one.",
        )
        .history(&[
            ("3.0.0", "`COPY` and `REPLACE`."),
            ("3.0.6", "`KEYS`."),
            ("4.0.7", "`AUTH`."),
            ("6.0.0", "`AUTH2`."),
        ])
        .tips(&["nondeterministic_output"]),
    Spec::new("keys", 2)
        .node(NodeCommand::Keys)
        .flags("readonly")
        .acl("keyspace dangerous")
        .arguments(&[pattern("pattern")])
        .docs(
            "1.0.0",
            "O(N), where N is the number of keys in the database",
            "Lists all keys whose names match a pattern.",
        )
        .tips(&["request_policy:all_shards", "nondeterministic_output_order"]),
    Spec::new("scan", -2)
        .node(NodeCommand::Scan)
        .flags("readonly")
        .acl("keyspace")
        .arguments(&[
            integer("cursor"),
            MATCH,
            COUNT,
            string("type").token("TYPE").since("6.0.0").optional(),
        ])
        .docs(
            "2.8.0",
            "O(1) per call, O(N) for a full iteration over N keys",
            "Iterates incrementally over the keys of the database.",
        )
        .history(&[("6.0.0", "`TYPE`.")])
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"]),
    Spec::new("randomkey", 1)
        .node(NodeCommand::Randomkey)
        .flags("readonly")
        .acl("keyspace")
        .docs("1.0.0", "O(1)", "Returns a random key from the database.")
        .tips(&["request_policy:all_shards", "response_policy:special", "nondeterministic_output"]),
    container("object", "2.2.3", "Inspects the internal representation of a key.")
        .subcommands_of(OBJECT_SUBCOMMANDS),
    Spec::new("wait", 3)
        .node(NodeCommand::Wait)
        .acl("connection")
        .arguments(&[integer("numreplicas"), integer("timeout")])
        .docs(
            "3.0.0",
            "O(1)",
            "Waits until enough replicas have acknowledged this connection's writes.",
        )
        .tips(&["request_policy:all_shards", "response_policy:agg_min"]),
    Spec::new("waitaof", 4)
        .node(NodeCommand::Waitaof)
        .acl("connection")
        .arguments(&[integer("numlocal"), integer("numreplicas"), integer("timeout")])
        .docs(
            "7.2.0",
            "O(1)",
            "Waits until this connection's writes are synced to the AOF locally and on enough replicas.",
        )
        .tips(&["request_policy:all_shards", "response_policy:agg_min"]),
];

/// Starts the row of an OBJECT subcommand.
const fn inspect(name: &'static str, handler: KeysHandler) -> Spec {
    Spec::new(name, 3)
        .run(handler)
        .flags("readonly")
        .acl("keyspace")
        .keys(const { &[KeySpec::at(2, "RO")] })
        .arguments(&[KEY])
        .tips(&["nondeterministic_output"])
}

const OBJECT_SUBCOMMANDS: &[Spec] = &[
    inspect("object|encoding", object::encoding).docs(
        "2.2.3",
        "O(1)",
        "Returns the encoding of a key's value.",
    ),
    inspect("object|freq", object::freq).flags("ignores_values").docs(
        "4.0.0",
        "O(1)",
        "Returns a key's access frequency counter under an LFU policy.",
    ),
    help("object|help", "6.2.0").acl("keyspace"),
    inspect("object|idletime", object::idletime).flags("ignores_values").docs(
        "2.2.3",
        "O(1)",
        "Returns the seconds since a key was last accessed.",
    ),
    inspect("object|refcount", object::refcount).docs(
        "2.2.3",
        "O(1)",
        "Returns the reference count of a key's value.",
    ),
];
