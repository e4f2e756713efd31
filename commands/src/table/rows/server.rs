//! The server commands: databases, configuration and introspection.

use super::common::*;
use crate::handlers::object;
use crate::table::build::*;
use crate::table::spec::{Argument, KeySpec, NodeCommand, SessionCommand, Spec};

const O_ENTRIES: &str = "O(N), where N is the number of entries";
const O_NAMES: &str = "O(N), where N is the number of names";
const O_ARGUMENTS: &str = "O(N), where N is the number of arguments";
const O_HEAP: &str = "Depends on the memory in use; may be slow";

/// Starts the row of FLUSHDB or FLUSHALL.
const fn flush(name: &'static str, which: NodeCommand) -> Spec {
    Spec::new(name, -1)
        .node(which)
        .acl("keyspace dangerous")
        .arguments(&[FLUSH_TYPE])
        .history(&[("4.0.0", "`ASYNC`."), ("6.2.0", "`SYNC`.")])
        .tips(TO_ALL_SHARDS)
}

pub const COMMANDS: &[Spec] = &[
    Spec::new("dbsize", 1)
        .node(NodeCommand::Dbsize)
        .flags("readonly fast")
        .acl("keyspace")
        .docs("1.0.0", "O(1)", "Counts the keys of the database.")
        .tips(&["request_policy:all_shards", "response_policy:agg_sum"]),
    flush("flushdb", NodeCommand::Flushdb).flags("write").docs(
        "1.0.0",
        "O(N), where N is the number of keys in the database",
        "Removes every key of the database.",
    ),
    flush("flushall", NodeCommand::Flushall).flags("write all_databases").docs(
        "1.0.0",
        "O(N), where N is the number of keys in all databases",
        "Removes every key of every database.",
    ),
    Spec::new("swapdb", 3)
        .node(NodeCommand::Swapdb)
        .flags("write fast")
        .acl("keyspace dangerous")
        .arguments(&[integer("index1"), integer("index2")])
        .docs(
            "4.0.0",
            "O(N) for N clients that watch or block on keys in the two databases",
            "Swaps two databases.",
        ),
    Spec::new("time", 1)
        .session(SessionCommand::Time)
        .flags("loading stale fast")
        .docs("2.6.0", "O(1)", "Returns the server's current time.")
        .tips(&["nondeterministic_output"]),
    Spec::new("info", -1)
        .node(NodeCommand::Info)
        .flags("loading stale sentinel")
        .acl("dangerous")
        .arguments(&[string("section").optional().multiple()])
        .docs("1.0.0", "O(1)", "Reports the server's state and statistics.")
        .history(&[("7.0.0", "Accepts multiple sections.")])
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
    container("config", "2.0.0", "Reads and changes the configuration.")
        .subcommands_of(CONFIG_SUBCOMMANDS),
    Spec::new("command", -1)
        .session(SessionCommand::Command)
        .flags("loading stale sentinel")
        .acl("connection")
        .docs("2.8.13", "O(N), where N is the number of commands", "Describes every command.")
        .tips(&["nondeterministic_output_order"])
        .subcommands_of(COMMAND_SUBCOMMANDS),
    Spec::new("debug", -2)
        .node(NodeCommand::Debug)
        .flags("admin noscript loading stale protected")
        .docs(
            "1.0.0",
            "Depends on the subcommand",
            "Provides subcommands for debugging and testing the server.",
        )
        .system(),
    container("memory", "4.0.0", "Inspects memory use.").subcommands_of(MEMORY_SUBCOMMANDS),
    container("slowlog", "2.2.12", "Inspects the log of slow commands.")
        .subcommands_of(SLOWLOG_SUBCOMMANDS),
    container("commandlog", "8.1.0", "Inspects the logs of slow and large commands.")
        .subcommands_of(COMMANDLOG_SUBCOMMANDS),
    Spec::new("eventlog", -1)
        .node(NodeCommand::Eventlog)
        .flags("admin noscript loading stale sentinel")
        .arguments(&[integer("count").optional()])
        .docs("7.2.0", O_ENTRIES, "Lists the latest events, such as changes of role and flushes.")
        .tips(&["request_policy:all_nodes", "nondeterministic_output"]),
    container("hotkeys", "8.6.0", "Finds the keys that cause the most load.")
        .subcommands_of(HOTKEYS_SUBCOMMANDS),
    container("module", "4.0.0", "Inspects the built-in modules.")
        .subcommands_of(MODULE_SUBCOMMANDS),
    container("latency", "2.8.13", "Inspects latency events.").subcommands_of(LATENCY_SUBCOMMANDS),
    Spec::new("monitor", 1).node(NodeCommand::Monitor).flags("admin noscript loading stale").docs(
        "1.0.0",
        "",
        "Streams every command that the server runs.",
    ),
    Spec::new("shutdown", -1)
        .node(NodeCommand::Shutdown)
        .flags("admin noscript loading stale no_multi allow_busy sentinel")
        .arguments(&[
            one_of("save-selector", &[token("nosave", "NOSAVE"), token("save", "SAVE")]).optional(),
            token("now", "NOW").since("7.0.0").optional(),
            token("force", "FORCE").since("7.0.0").optional(),
            token("abort", "ABORT").since("7.0.0").optional(),
        ])
        .docs(
            "1.0.0",
            "O(N) when it saves N keys, otherwise O(1)",
            "Stops the server, after saving if that is configured.",
        )
        .history(&[("7.0.0", "`NOW`, `FORCE` and `ABORT`.")]),
    Spec::new("lolwut", -1)
        .session(SessionCommand::Lolwut)
        .flags("readonly fast")
        .arguments(&[integer("version").token("VERSION").optional()])
        .docs("5.0.0", "", "Draws a piece of computer art and shows the version."),
    Spec::new("lastsave", 1)
        .node(NodeCommand::Lastsave)
        .flags("loading stale fast")
        .acl("admin dangerous")
        .docs("1.0.0", "O(1)", "Returns the Unix time of the last successful save.")
        .tips(&["nondeterministic_output"]),
    Spec::new("save", 1)
        .node(NodeCommand::Save)
        .flags("admin noscript no_async_loading no_multi")
        .docs("1.0.0", O_KEYS, "Saves an RDB snapshot and replies when it is on disk."),
    Spec::new("bgsave", -1)
        .node(NodeCommand::Bgsave)
        .flags("admin noscript no_async_loading")
        .arguments(&[one_of(
            "operation",
            &[
                token("schedule", "SCHEDULE").since("3.2.2"),
                token("cancel", "CANCEL").since("8.1.0"),
            ],
        )
        .optional()])
        .docs("1.0.0", "O(1)", "Starts saving an RDB snapshot in the background.")
        .history(&[("3.2.2", "`SCHEDULE`."), ("8.1.0", "`CANCEL`.")]),
    Spec::new("bgrewriteaof", 1)
        .node(NodeCommand::Bgrewriteaof)
        .flags("admin noscript no_async_loading")
        .docs("1.0.0", "O(1)", "Starts rewriting the append-only file in the background."),
    Spec::new("replicaof", 3)
        .node(NodeCommand::Replicaof)
        .flags("admin noscript stale no_async_loading")
        .arguments(&[REPLICAOF_ARGUMENTS])
        .docs("5.0.0", "O(1)", "Makes the server a replica of another, or a primary again."),
    Spec::new("slaveof", 3)
        .node(NodeCommand::Replicaof)
        .flags("admin noscript stale no_async_loading")
        .arguments(&[REPLICAOF_ARGUMENTS])
        .docs("1.0.0", "O(1)", "Makes the server a replica of another, or a primary again.")
        .deprecated("5.0.0", "`REPLICAOF`"),
    Spec::new("failover", -1)
        .node(NodeCommand::Failover)
        .flags("admin noscript stale")
        .arguments(&[
            block("target", &[string("host"), integer("port"), token("force", "FORCE").optional()])
                .token("TO")
                .optional(),
            token("abort", "ABORT").optional(),
            integer("milliseconds").token("TIMEOUT").optional(),
        ])
        .docs("6.2.0", "O(1)", "Hands the role of primary over to a replica."),
    container("quorum", "7.2.0", "Administers synchronous replication.")
        .subcommands_of(QUORUM_SUBCOMMANDS),
    Spec::new("replconf", -1)
        .session(SessionCommand::Replconf)
        .flags("admin noscript loading stale allow_busy")
        .docs(
            "3.0.0",
            "O(1)",
            "Exchanges replication settings and offsets between a replica and its primary.",
        )
        .system(),
    Spec::new("psync", -3)
        .session(SessionCommand::Psync)
        .flags("admin noscript no_async_loading no_multi")
        .arguments(&[string("replicationid"), integer("offset")])
        .docs("2.8.0", "", "Requests the replication stream, from an offset or after a full sync.")
        .system(),
    Spec::new("sync", 1)
        .session(SessionCommand::Sync)
        .flags("admin noscript no_async_loading no_multi")
        .docs("1.0.0", "", "Requests a snapshot, followed by the replication stream.")
        .system(),
    Spec::new("role", 1)
        .node(NodeCommand::Role)
        .flags("noscript loading stale fast sentinel")
        .acl("admin dangerous")
        .docs(
            "2.8.12",
            "O(1)",
            "Returns the server's replication role and its primary or replicas.",
        ),
];

const REPLICAOF_ARGUMENTS: Argument = one_of(
    "args",
    &[
        block("host-port", &[string("host"), integer("port")]),
        block("no-one", &[token("no", "NO"), token("one", "ONE")]),
    ],
);

/// Starts the row of a CONFIG subcommand.
const fn config(name: &'static str, arity: i16, which: NodeCommand) -> Spec {
    Spec::new(name, arity).node(which).flags("admin noscript loading stale")
}

const CONFIG_SUBCOMMANDS: &[Spec] = &[
    config("config|get", -3, NodeCommand::ConfigGet)
        .arguments(&[string("parameter").multiple()])
        .docs("2.0.0", O_PARAMETERS, "Returns the parameters that match a pattern.")
        .history(&[("7.0.0", "Accepts multiple patterns.")]),
    help("config|help", "5.0.0"),
    config("config|resetstat", 2, NodeCommand::ConfigResetstat)
        .docs("2.0.0", "O(1)", "Resets the statistics to zero.")
        .tips(TO_ALL_NODES),
    config("config|rewrite", 2, NodeCommand::ConfigRewrite)
        .docs("2.8.0", "O(1)", "Saves the current configuration to its file.")
        .tips(TO_ALL_NODES),
    config("config|set", -4, NodeCommand::ConfigSet)
        .arguments(&[block("data", &[string("parameter"), string("value")]).multiple()])
        .docs("2.0.0", O_PARAMETERS, "Changes parameters at runtime.")
        .history(&[("7.0.0", "Sets several parameters at once.")])
        .tips(TO_ALL_NODES),
];

/// Starts the row of a COMMAND subcommand.
const fn introspect(name: &'static str, arity: i16, which: SessionCommand) -> Spec {
    Spec::new(name, arity).session(which).flags("loading stale sentinel").acl("connection")
}

const COMMAND_SUBCOMMANDS: &[Spec] = &[
    introspect("command|count", 2, SessionCommand::CommandCount).docs(
        "2.8.13",
        "O(1)",
        "Counts the commands.",
    ),
    introspect("command|docs", -2, SessionCommand::CommandDocs)
        .arguments(&[string("command-name").optional().multiple()])
        .docs("7.0.0", O_NAMES, "Returns the documentation of commands.")
        .tips(&["nondeterministic_output_order"]),
    introspect("command|getkeys", -3, SessionCommand::CommandGetkeys)
        .arguments(&[string("command"), string("arg").optional().multiple()])
        .docs("2.8.13", O_ARGUMENTS, "Extracts the keys from a full command."),
    introspect("command|getkeysandflags", -3, SessionCommand::CommandGetkeysandflags)
        .arguments(&[string("command"), string("arg").optional().multiple()])
        .docs(
            "7.0.0",
            O_ARGUMENTS,
            "Extracts the keys and their access flags from a full command.",
        ),
    help("command|help", "5.0.0").flags("loading stale sentinel").acl("connection"),
    introspect("command|info", -2, SessionCommand::CommandInfo)
        .arguments(&[string("command-name").optional().multiple()])
        .docs("2.8.13", O_NAMES, "Describes commands.")
        .history(&[("7.0.0", "Without a name, describes all commands.")])
        .tips(&["nondeterministic_output_order"]),
    introspect("command|list", -2, SessionCommand::CommandList)
        .arguments(&[one_of(
            "filterby",
            &[
                string("module-name").token("MODULE"),
                string("category").token("ACLCAT"),
                pattern("pattern").token("PATTERN"),
            ],
        )
        .token("FILTERBY")
        .optional()])
        .docs("7.0.0", "O(N), where N is the number of commands", "Lists the names of commands.")
        .tips(&["nondeterministic_output_order"]),
];

const MEMORY_SUBCOMMANDS: &[Spec] = &[
    Spec::new("memory|doctor", 2)
        .node(NodeCommand::MemoryDoctor)
        .docs("4.0.0", "O(1)", "Reports possible memory problems.")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
    help("memory|help", "4.0.0"),
    Spec::new("memory|malloc-stats", 2)
        .node(NodeCommand::MemoryMallocStats)
        .docs("4.0.0", O_HEAP, "Reports the allocator's own statistics.")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
    Spec::new("memory|purge", 2)
        .node(NodeCommand::MemoryPurge)
        .docs("4.0.0", O_HEAP, "Asks the allocator to return unused memory to the system.")
        .tips(TO_ALL_SHARDS),
    Spec::new("memory|stats", 2)
        .node(NodeCommand::MemoryStats)
        .docs("4.0.0", "O(1)", "Reports a breakdown of memory use.")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
    Spec::new("memory|usage", -3)
        .run(object::memory_usage)
        .flags("readonly")
        .keys(&[KeySpec::at(2, "RO")])
        .arguments(&[KEY, integer("count").token("SAMPLES").optional()])
        .docs(
            "4.0.0",
            "O(N), where N is the number of samples",
            "Estimates the memory used by a key and its value.",
        ),
];

/// Starts the row of a SLOWLOG or COMMANDLOG subcommand.
const fn log(name: &'static str, arity: i16, which: NodeCommand) -> Spec {
    Spec::new(name, arity).node(which).flags("admin loading stale")
}

const SLOWLOG_SUBCOMMANDS: &[Spec] = &[
    log("slowlog|get", -2, NodeCommand::SlowlogGet)
        .arguments(&[integer("count").optional()])
        .docs("2.2.12", O_ENTRIES, "Lists the latest entries of the slow log.")
        .history(&[("4.0.0", "Entries include the client's address and name.")])
        .tips(&["request_policy:all_nodes", "nondeterministic_output"]),
    help("slowlog|help", "6.2.0"),
    log("slowlog|len", 2, NodeCommand::SlowlogLen)
        .docs("2.2.12", "O(1)", "Counts the entries of the slow log.")
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"]),
    log("slowlog|reset", 2, NodeCommand::SlowlogReset)
        .docs("2.2.12", O_ENTRIES, "Empties the slow log.")
        .tips(TO_ALL_NODES),
];

const COMMANDLOG_TYPE: Argument = one_of(
    "type",
    &[
        token("slow", "SLOW"),
        token("large-request", "LARGE-REQUEST"),
        token("large-reply", "LARGE-REPLY"),
        token("wait", "WAIT"),
    ],
);

const COMMANDLOG_SUBCOMMANDS: &[Spec] = &[
    log("commandlog|get", 4, NodeCommand::CommandlogGet)
        .arguments(&[integer("count"), COMMANDLOG_TYPE])
        .docs("8.1.0", O_ENTRIES, "Lists a log's latest entries.")
        .tips(&["request_policy:all_nodes", "nondeterministic_output"]),
    help("commandlog|help", "8.1.0"),
    log("commandlog|len", 3, NodeCommand::CommandlogLen)
        .arguments(&[COMMANDLOG_TYPE])
        .docs("8.1.0", "O(1)", "Counts the entries of a log.")
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"]),
    log("commandlog|reset", 3, NodeCommand::CommandlogReset)
        .arguments(&[COMMANDLOG_TYPE])
        .docs("8.1.0", O_ENTRIES, "Empties a log.")
        .tips(TO_ALL_NODES),
];

/// Starts the row of a HOTKEYS subcommand.
const fn hotkeys(name: &'static str, arity: i16, which: NodeCommand) -> Spec {
    Spec::new(name, arity).node(which).flags("admin noscript")
}

const HOTKEYS_SUBCOMMANDS: &[Spec] = &[
    hotkeys("hotkeys|get", 2, NodeCommand::HotkeysGet)
        .docs("8.6.0", "O(1)", "Lists the top keys of the current or last tracking session.")
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"]),
    help("hotkeys|help", "8.6.1"),
    hotkeys("hotkeys|reset", 2, NodeCommand::HotkeysReset)
        .docs("8.6.0", "O(1)", "Frees the results of a stopped tracking session.")
        .tips(&["request_policy:special"]),
    hotkeys("hotkeys|start", -2, NodeCommand::HotkeysStart)
        .arguments(&[
            block(
                "metrics",
                &[integer("count"), token("cpu", "CPU").optional(), token("net", "NET").optional()],
            )
            .token("METRICS"),
            integer("k").token("COUNT").optional(),
            integer("seconds").token("DURATION").optional(),
            integer("ratio").token("SAMPLE").optional(),
            block("slots", &[integer("count"), integer("slot").multiple()])
                .token("SLOTS")
                .optional(),
        ])
        .docs("8.6.0", "O(1)", "Starts tracking the CPU time and network traffic of keys.")
        .tips(&["request_policy:special"]),
    hotkeys("hotkeys|stop", 2, NodeCommand::HotkeysStop)
        .docs("8.6.0", "O(1)", "Stops tracking keys, and keeps the results.")
        .tips(&["request_policy:special"]),
];

const QUORUM_SUBCOMMANDS: &[Spec] = &[
    Spec::new("quorum|force", 2)
        .node(NodeCommand::QuorumForce)
        .flags("admin noscript stale no_multi")
        .docs("7.2.0", "O(1)", "Serves without a quorum, and accepts that writes may be lost."),
    Spec::new("quorum|forget", 3)
        .node(NodeCommand::QuorumForget)
        .flags("admin noscript stale no_multi")
        .arguments(&[string("member-id")])
        .docs("7.2.0", "O(1)", "Removes a disconnected member from the shard."),
    help("quorum|help", "7.2.0"),
    Spec::new("quorum|leave", 2)
        .node(NodeCommand::QuorumLeave)
        .flags("admin noscript stale no_multi")
        .docs("7.2.0", "O(1)", "Makes a replica forget its shard, so that it can follow any node."),
];

const MODULE_SUBCOMMANDS: &[Spec] = &[
    help("module|help", "5.0.0"),
    Spec::new("module|list", 2)
        .session(SessionCommand::ModuleList)
        .flags("admin noscript")
        .docs("4.0.0", "O(1)", "Lists the Redis modules that are built in.")
        .tips(&["nondeterministic_output_order"]),
];

/// Starts the row of a LATENCY subcommand.
const fn latency(name: &'static str, arity: i16, which: NodeCommand) -> Spec {
    Spec::new(name, arity).node(which).flags("admin noscript loading stale")
}

const LATENCY_SUBCOMMANDS: &[Spec] = &[
    latency("latency|doctor", 2, NodeCommand::LatencyDoctor)
        .docs("2.8.13", "O(1)", "Reports possible causes of latency.")
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"]),
    latency("latency|graph", 3, NodeCommand::LatencyGraph)
        .arguments(&[string("event")])
        .docs("2.8.13", "O(1)", "Draws an event's latency over time.")
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"]),
    help("latency|help", "2.8.13"),
    latency("latency|histogram", -2, NodeCommand::LatencyHistogram)
        .arguments(&[string("COMMAND").optional().multiple()])
        .docs(
            "7.0.0",
            "O(N), where N is the number of commands with samples",
            "Returns latency histograms per command.",
        )
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"]),
    latency("latency|history", 3, NodeCommand::LatencyHistory)
        .arguments(&[string("event")])
        .docs("2.8.13", "O(1)", "Lists an event's latency samples.")
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"]),
    latency("latency|latest", 2, NodeCommand::LatencyLatest)
        .docs("2.8.13", "O(1)", "Lists the latest sample of every event.")
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"]),
    latency("latency|reset", -2, NodeCommand::LatencyReset)
        .arguments(&[string("event").optional().multiple()])
        .docs("2.8.13", "O(1)", "Clears the latency samples of events.")
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum"]),
];

const FLUSH_TYPE: Argument = one_of(
    "flush-type",
    &[token("async", "ASYNC").since("4.0.0"), token("sync", "SYNC").since("6.2.0")],
)
.optional();
