//! The stream commands.

use super::common::*;
use crate::handlers::streams::{
    add, claim, consumers, delete, group, idempotence, info, pending, range, read, release, set_id,
    trim,
};
use crate::table::build::*;
use crate::table::spec::{Argument, BeginSearch, FindKeys, KeySpec, KeysHandler, Spec, WaitsFor};

const O_RETURNED: &str = "O(N), where N is the number of entries returned";
const O_GROUPS: &str = "O(G) for each ID, for G groups";

/// A key spec for the keys after STREAMS, which are followed by the same number of IDs.
const fn streams_keys(start_from: i16) -> KeySpec {
    KeySpec::new(
        "RO access",
        BeginSearch::Keyword { word: "STREAMS", start_from },
        FindKeys::Range { last: -1, step: 1, limit: 2 },
    )
}

const TRIM: &[Argument] = &[
    one_of("strategy", &[token("maxlen", "MAXLEN"), token("minid", "MINID").since("6.2.0")]),
    one_of("operator", &[token("equal", "="), token("approximately", "~")]).optional(),
    string("threshold"),
    integer("count").token("LIMIT").since("6.2.0").optional(),
];

const REFERENCES: Argument = one_of(
    "condition",
    &[token("keepref", "KEEPREF"), token("delref", "DELREF"), token("acked", "ACKED")],
)
.optional();

const IDS: Argument = block("ids", &[integer("numids"), string("id").multiple()]).token("IDS");

const STREAMS: Argument =
    block("streams", &[KEY.multiple(), string("id").multiple()]).token("STREAMS");

const BLOCK: Argument = integer("milliseconds").token("BLOCK").optional();

/// Starts the row of a command that changes a stream's groups or settings.
const fn update(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    Spec::new(name, arity)
        .run(handler)
        .flags("write fast")
        .keys(const { &[KeySpec::at(1, "RW update")] })
}

pub const COMMANDS: &[Spec] = &[
    Spec::new("xadd", -5)
        .run(add::xadd)
        .flags("write denyoom fast")
        .keys(&[KeySpec::at(1, "RW update")
            .notes("UPDATE instead of INSERT because of the optional trimming feature")])
        .arguments(&[
            KEY,
            token("nomkstream", "NOMKSTREAM").since("6.2.0").optional(),
            REFERENCES.since("8.2.0"),
            one_of(
                "idmp",
                &[
                    string("pid").token("IDMPAUTO"),
                    block("idmp", &[string("pid"), string("iid")]).token("IDMP"),
                ],
            )
            .since("8.6.0")
            .optional(),
            block("trim", TRIM).optional(),
            one_of("id-selector", &[token("auto-id", "*"), string("id")]),
            block("data", &[string("field"), string("value")]).multiple(),
        ])
        .docs(
            "5.0.0",
            "O(1), and O(N) for trimming, where N is the number of entries removed",
            "Appends an entry to a stream, creating it if needed.",
        )
        .history(&[
            ("6.2.0", "`NOMKSTREAM`, trimming by `MINID`, and `LIMIT`."),
            ("7.0.0", "IDs of the form `<ms>-*`."),
            ("8.2.0", "`KEEPREF`, `DELREF` and `ACKED`."),
            ("8.6.0", "`IDMP` and `IDMPAUTO`."),
        ])
        .tips(&["nondeterministic_output"]),
    Spec::new("xlen", 2)
        .run(range::xlen)
        .flags("readonly fast")
        .keys(&[KeySpec::at(1, "RO")])
        .arguments(&[KEY])
        .docs("5.0.0", "O(1)", "Counts the entries of a stream."),
    read_key("xrange", -4, range::xrange)
        .arguments(&[KEY, string("start"), string("end"), COUNT])
        .docs("5.0.0", O_RETURNED, "Returns the stream entries in a range of IDs, oldest first.")
        .history(&[("6.2.0", "Accepts exclusive bounds.")]),
    read_key("xrevrange", -4, range::xrevrange)
        .arguments(&[KEY, string("end"), string("start"), COUNT])
        .docs("5.0.0", O_RETURNED, "Returns the stream entries in a range of IDs, newest first.")
        .history(&[("6.2.0", "Accepts exclusive bounds.")]),
    remove_fast("xdel", -3, delete::xdel)
        .arguments(&[KEY, string("id").multiple()])
        .docs(
            "5.0.0",
            "O(1) for each ID",
            "Deletes stream entries and returns how many were deleted.",
        ),
    remove_fast("xdelex", -5, delete::xdelex)
        .arguments(&[KEY, REFERENCES, IDS])
        .docs("8.2.0", O_GROUPS, "Deletes stream entries, taking consumer groups into account."),
    Spec::new("xackdel", -6)
        .run(delete::xackdel)
        .flags("write fast")
        .keys(&[KeySpec::at(1, "RW update delete")])
        .arguments(&[KEY, string("group"), REFERENCES, IDS])
        .docs("8.2.0", O_GROUPS, "Acknowledges stream entries and deletes them."),
    update("xnack", -7, release::xnack)
        .arguments(&[
            KEY,
            string("group"),
            one_of(
                "mode",
                &[token("silent", "SILENT"), token("fail", "FAIL"), token("fatal", "FATAL")],
            ),
            IDS,
            integer("count").token("RETRYCOUNT").optional(),
            token("force", "FORCE").optional(),
        ])
        .docs(
            "8.8.0",
            "O(1) for each ID",
            "Releases pending entries, so that any consumer can claim them.",
        ),
    update("xcfgset", -2, idempotence::xcfgset)
        .arguments(&[
            KEY,
            integer("idmp-duration").token("IDMP-DURATION").optional(),
            integer("idmp-maxsize").token("IDMP-MAXSIZE").optional(),
        ])
        .docs(
            "8.6.0",
            "O(N) for N discarded records",
            "Sets how long a stream remembers idempotent messages, and how many.",
        ),
    update_fast("xidmprecord", 5, idempotence::xidmprecord)
        .arguments(&[KEY, string("pid"), string("iid"), string("stream-id")])
        .docs(
            "8.6.2",
            "O(1)",
            "Records the idempotent ID of a stream entry. Used for replication.",
        ),
    remove("xtrim", -4, trim::xtrim)
        .arguments(&[KEY, block("trim", TRIM), REFERENCES.since("8.2.0")])
        .docs(
            "5.0.0",
            "O(N) for N entries removed, with a small constant because whole nodes are freed",
            "Removes the oldest entries of a stream, by maximum length or minimum ID.",
        )
        .history(&[
            ("6.2.0", "Trimming by `MINID`, and `LIMIT`."),
            ("8.2.0", "`KEEPREF`, `DELREF` and `ACKED`."),
        ])
        .tips(&["nondeterministic_output"]),
    update_fast("xsetid", -3, set_id::xsetid)
        .arguments(&[
            KEY,
            string("last-id"),
            integer("entries-added").token("ENTRIESADDED").since("7.0.0").optional(),
            string("max-deleted-id").token("MAXDELETEDID").since("7.0.0").optional(),
        ])
        .docs("5.0.0", "O(1)", "Sets a stream's last ID and counters. Used for replication.")
        .history(&[("7.0.0", "`ENTRIESADDED` and `MAXDELETEDID`.")]),
    Spec::new("xread", -4)
        .run(read::xread)
        .flags("readonly blocking movablekeys")
        .waits_for(WaitsFor::Entries)
        .keys(&[streams_keys(1)])
        .arguments(&[COUNT, BLOCK, STREAMS])
        .docs(
            "5.0.0",
            "O(N) per stream for N entries returned; M blocked clients add O(M) to XADD",
            "Returns the stream entries after the given IDs, optionally blocking for new ones.",
        ),
    Spec::new("xreadgroup", -7)
        .run(read::xreadgroup)
        .flags("write blocking movablekeys")
        .waits_for(WaitsFor::EntriesForGroup)
        .keys(&[streams_keys(4)])
        .arguments(&[
            block("group-block", &[string("group"), string("consumer")]).token("GROUP"),
            COUNT,
            BLOCK,
            integer("min-idle-time").token("CLAIM").since("8.4.0").optional(),
            token("noack", "NOACK").optional(),
            STREAMS,
        ])
        .docs(
            "5.0.0",
            "O(N) per stream for N entries returned; M blocked clients add O(M) to XADD",
            "Delivers new entries to a consumer of a group, or returns its pending entries.",
        ),
    update("xack", -4, pending::xack)
        .arguments(&[KEY, string("group"), string("id").multiple()])
        .docs(
            "5.0.0",
            "O(1) for each ID",
            "Acknowledges entries and returns how many were pending.",
        ),
    read_key("xpending", -3, pending::xpending)
        .arguments(&[
            KEY,
            string("group"),
            block(
                "filters",
                &[
                    integer("min-idle-time").token("IDLE").since("6.2.0").optional(),
                    string("start"),
                    string("end"),
                    integer("count"),
                    string("consumer").optional(),
                ],
            )
            .optional(),
        ])
        .docs(
            "5.0.0",
            "O(N) for N entries returned, or examined with IDLE; the summary is O(C) for C consumers",
            "Lists the entries delivered to a group's consumers but not yet acknowledged.",
        )
        .history(&[("6.2.0", "Accepts `IDLE` and exclusive bounds.")])
        .tips(&["nondeterministic_output"]),
    update("xclaim", -6, claim::xclaim)
        .arguments(&[
            KEY,
            string("group"),
            string("consumer"),
            string("min-idle-time"),
            string("id").multiple(),
            integer("ms").token("IDLE").optional(),
            unix_time("unix-time-milliseconds").token("TIME").optional(),
            integer("count").token("RETRYCOUNT").optional(),
            token("force", "FORCE").optional(),
            token("justid", "JUSTID").optional(),
            string("lastid").token("LASTID").optional(),
        ])
        .docs(
            "5.0.0",
            "O(log N) for each ID, where N is the number of the group's pending entries",
            "Transfers pending entries to another consumer.",
        )
        .tips(&["nondeterministic_output"]),
    remove_fast("xautoclaim", -6, claim::xautoclaim)
        .arguments(&[
            KEY,
            string("group"),
            string("consumer"),
            string("min-idle-time"),
            string("start"),
            COUNT,
            token("justid", "JUSTID").optional(),
        ])
        .docs(
            "6.2.0",
            "O(1) for a small COUNT",
            "Transfers pending entries that exceed an idle time to another consumer.",
        )
        .history(&[("7.0.0", "The reply lists the pending entries that were found to be deleted.")])
        .tips(&["nondeterministic_output"]),
    container("xgroup", "5.0.0", "Creates, changes and removes consumer groups.")
        .subcommands_of(XGROUP_SUBCOMMANDS),
    container("xinfo", "5.0.0", "Inspects streams and their consumer groups.")
        .subcommands_of(XINFO_SUBCOMMANDS),
];

const GROUP_ID: Argument = one_of("id-selector", &[string("id"), token("new-id", "$")]);

const ENTRIES_READ: Argument =
    integer("entriesread").display("entries-read").token("ENTRIESREAD").optional();

const XGROUP_SUBCOMMANDS: &[Spec] = &[
    Spec::new("xgroup|create", -5)
        .run(group::create)
        .flags("write denyoom")
        .keys(&[KeySpec::at(2, "RW insert")])
        .arguments(&[
            KEY,
            string("group"),
            GROUP_ID,
            token("mkstream", "MKSTREAM").optional(),
            ENTRIES_READ,
        ])
        .docs("5.0.0", "O(1)", "Creates a consumer group.")
        .history(&[("7.0.0", "`ENTRIESREAD`.")]),
    Spec::new("xgroup|setid", -5)
        .run(group::set_id)
        .flags("write")
        .keys(&[KeySpec::at(2, "RW update")])
        .arguments(&[KEY, string("group"), GROUP_ID, ENTRIES_READ])
        .docs("5.0.0", "O(1)", "Sets a group's last delivered ID.")
        .history(&[("7.0.0", "`ENTRIESREAD`.")]),
    Spec::new("xgroup|destroy", 4)
        .run(group::destroy)
        .flags("write")
        .keys(&[KeySpec::at(2, "RW delete")])
        .arguments(&[KEY, string("group")])
        .docs(
            "5.0.0",
            "O(N), where N is the number of the group's pending entries",
            "Removes a group.",
        ),
    Spec::new("xgroup|createconsumer", 5)
        .run(consumers::create)
        .flags("write denyoom")
        .keys(&[KeySpec::at(2, "RW insert")])
        .arguments(&[KEY, string("group"), string("consumer")])
        .docs("6.2.0", "O(1)", "Creates a consumer in a group."),
    Spec::new("xgroup|delconsumer", 5)
        .run(consumers::remove)
        .flags("write")
        .keys(&[KeySpec::at(2, "RW delete")])
        .arguments(&[KEY, string("group"), string("consumer")])
        .docs("5.0.0", "O(1)", "Removes a consumer and its pending entries from a group."),
    help("xgroup|help", "5.0.0"),
];

/// Starts the row of an XINFO subcommand.
const fn describe(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    Spec::new(name, arity)
        .run(handler)
        .flags("readonly")
        .keys(const { &[KeySpec::at(2, "RO access")] })
}

const XINFO_SUBCOMMANDS: &[Spec] = &[
    describe("xinfo|stream", -3, info::stream)
        .arguments(&[KEY, block("full-block", &[token("full", "FULL"), COUNT]).optional()])
        .docs("5.0.0", "O(1)", "Describes a stream. FULL includes its entries and groups.")
        .history(&[
            ("6.0.0", "`FULL`."),
            (
                "7.0.0",
                "The fields `max-deleted-entry-id`, `entries-added`, `recorded-first-entry-id`, `entries-read` and \
                 `lag`.",
            ),
            ("7.2.0", "The field `active-time`; `seen-time` is the time of the last attempt."),
        ]),
    describe("xinfo|groups", 3, info::groups)
        .arguments(&[KEY])
        .docs("5.0.0", "O(1)", "Lists a stream's consumer groups.")
        .history(&[("7.0.0", "The fields `entries-read` and `lag`.")]),
    describe("xinfo|consumers", 4, info::consumers)
        .arguments(&[KEY, string("group")])
        .docs("5.0.0", "O(1)", "Lists a group's consumers.")
        .history(&[("7.2.0", "The field `inactive`; `idle` counts from the last attempt.")])
        .tips(&["nondeterministic_output"]),
    help("xinfo|help", "5.0.0"),
];
