//! The commands of time series. Their versions are RedisTimeSeries's.

use ringfort_series::commands::{add, define, follow, links, read};

use super::common::*;
use crate::table::build::*;
use crate::table::spec::{Argument, KeySpec, KeysHandler, NodeCommand, Spec, Split, WaitsFor};

const POLICIES: &[Argument] = &[
    token("block", "BLOCK"),
    token("first", "FIRST"),
    token("last", "LAST"),
    token("min", "MIN"),
    token("max", "MAX"),
    token("sum", "SUM"),
];
const RETENTION: Argument = integer("retention").token("RETENTION").optional();
const ENCODING: Argument =
    one_of("encoding", &[token("compressed", "COMPRESSED"), token("uncompressed", "UNCOMPRESSED")])
        .token("ENCODING")
        .optional();
const CHUNK_SIZE: Argument = integer("size").token("CHUNK_SIZE").optional();
const POLICY: Argument = one_of("policy", POLICIES).token("DUPLICATE_POLICY").optional();
const IGNORE: Argument = block("ignore", &[integer("max-time-diff"), double("max-value-diff")])
    .token("IGNORE")
    .optional();
const LABELS: Argument =
    block("labels", &[string("label"), string("value")]).token("LABELS").optional().multiple();
const STEP_ARGUMENTS: &[Argument] = &[
    KEY,
    double("amount"),
    string("timestamp").token("TIMESTAMP").optional(),
    RETENTION,
    ENCODING,
    CHUNK_SIZE,
    POLICY,
    IGNORE,
    LABELS,
];

const FROM: Argument = string("from");
const TO: Argument = string("to");
const LATEST: Argument = token("latest", "LATEST").optional();
const BY_TIME: Argument = integer("timestamp").token("FILTER_BY_TS").optional().multiple();
const BY_VALUE: Argument =
    block("values", &[double("min"), double("max")]).token("FILTER_BY_VALUE").optional();
const AGGREGATION: Argument = block(
    "aggregation",
    &[
        string("align").token("ALIGN").optional(),
        string("aggregators").token("AGGREGATION"),
        integer("duration"),
        string("buckettimestamp").token("BUCKETTIMESTAMP").optional(),
        token("empty", "EMPTY").optional(),
    ],
)
.optional();
const SHOWN_LABELS: Argument = one_of(
    "labels",
    &[token("withlabels", "WITHLABELS"), string("label").token("SELECTED_LABELS").multiple()],
)
.optional();
const FILTER: Argument = string("filter").token("FILTER").multiple();

const O_SAMPLES: &str = "O(N) for N samples in the range";
const O_SERIES: &str = "O(N) for N matching series";
const O_RULES: &str = "O(N) for N rules";

/// Starts the row of a command that adds to one series, and creates it if needed.
const fn add_sample(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    modify(name, arity, handler).links(links::of_created_key)
}

const fn change_rule(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    const KEYS: &[KeySpec] = &[KeySpec::range(1, 1, "RW access update")];
    Spec::new(name, arity).run(handler).flags("write").keys(KEYS).links(links::of_two_keys)
}

const fn range(name: &'static str, handler: KeysHandler) -> Spec {
    let spec = read_key(name, -4, handler).links_if(links::has_latest, links::of_key);
    spec.arguments(&[KEY, FROM, TO, LATEST, BY_TIME, BY_VALUE, COUNT, AGGREGATION])
}

const fn joined_range(name: &'static str, handler: KeysHandler) -> Spec {
    const KEYS: &[KeySpec] = &[KeySpec::counted(1, "RO access")];
    const ARGUMENTS: &[Argument] =
        &[NUMKEYS, KEY.multiple(), FROM, TO, LATEST, BY_TIME, BY_VALUE, COUNT, AGGREGATION];
    let spec = Spec::new(name, -5).run(handler).flags("readonly").keys(KEYS);
    spec.links_if(links::has_latest, links::of_counted_keys).arguments(ARGUMENTS)
}

const fn query(name: &'static str, arity: i16) -> Spec {
    Spec::new(name, arity).node(NodeCommand::LabelQuery).flags("readonly")
}

const fn ranges(name: &'static str) -> Spec {
    const ARGUMENTS: &[Argument] = &[
        FROM,
        TO,
        LATEST,
        BY_TIME,
        BY_VALUE,
        SHOWN_LABELS,
        COUNT,
        AGGREGATION,
        token("excludeempty", "EXCLUDEEMPTY").optional(),
        FILTER,
        block("groupby", &[string("label").token("GROUPBY"), string("reducer").token("REDUCE")])
            .optional(),
    ];
    query(name, -4).arguments(ARGUMENTS)
}

pub const COMMANDS: &[Spec] = &[
    insert_fast("ts.create", -2, define::create)
        .arguments(&[KEY, RETENTION, ENCODING, CHUNK_SIZE, POLICY, IGNORE, LABELS])
        .docs("1.0.0", "O(1)", "Creates an empty time series."),
    modify("ts.alter", -2, define::alter)
        .arguments(&[KEY, RETENTION, CHUNK_SIZE, POLICY, IGNORE, LABELS])
        .docs("1.0.0", "O(1)", "Changes the options or labels of a time series."),
    add_sample("ts.add", -4, add::add)
        .arguments(&[
            KEY,
            string("timestamp"),
            double("value"),
            RETENTION,
            ENCODING,
            CHUNK_SIZE,
            POLICY,
            one_of("on-duplicate", POLICIES).token("ON_DUPLICATE").optional(),
            IGNORE,
            LABELS,
        ])
        .docs("1.0.0", O_RULES, "Adds a sample to a time series, creating it if needed."),
    modify("ts.madd", -4, add::madd)
        .keys(&[KeySpec::all_from(1, "RW access update").step(3)])
        .links(links::of_samples)
        .split(Split::Elements)
        .arguments(&[block("samples", &[KEY, string("timestamp"), double("value")]).multiple()])
        .docs("1.0.0", "O(N) for N samples", "Adds samples to existing time series."),
    add_sample("ts.incrby", -3, add::increment).arguments(STEP_ARGUMENTS).docs(
        "1.0.0",
        O_RULES,
        "Adds a sample with the last value plus an amount.",
    ),
    add_sample("ts.decrby", -3, add::decrement).arguments(STEP_ARGUMENTS).docs(
        "1.0.0",
        O_RULES,
        "Adds a sample with the last value minus an amount.",
    ),
    remove("ts.del", 4, add::delete).links(links::of_key).arguments(&[KEY, FROM, TO]).docs(
        "1.6.0",
        O_SAMPLES,
        "Deletes the samples in a range of times.",
    ),
    change_rule("ts.createrule", -6, define::create_rule)
        .flags("fast creates_link")
        .arguments(&[
            key("source"),
            key("destination"),
            string("aggregator").token("AGGREGATION"),
            integer("duration"),
            integer("alignment").optional(),
        ])
        .docs("1.0.0", O_RULES, "Has the aggregates of one time series written to another."),
    change_rule("ts.deleterule", 3, define::delete_rule)
        .flags("fast")
        .arguments(&[key("source"), key("destination")])
        .docs("1.0.0", O_RULES, "Deletes a compaction rule."),
    read_key_fast("ts.get", -2, read::get)
        .links_if(links::has_latest, links::of_key)
        .arguments(&[KEY, LATEST])
        .docs("1.0.0", "O(1)", "Returns the last sample of a time series."),
    read_key_fast("ts.info", -2, read::info)
        .links(links::of_key)
        .arguments(&[KEY, token("debug", "DEBUG").optional()])
        .docs("1.0.0", O_RULES, "Returns the options, labels and rules of a time series."),
    range("ts.range", read::range).docs(
        "1.0.0",
        O_SAMPLES,
        "Returns or aggregates samples, oldest first.",
    ),
    range("ts.revrange", read::reverse_range).docs(
        "1.4.0",
        O_SAMPLES,
        "Returns or aggregates samples, newest first.",
    ),
    joined_range("ts.nrange", read::joined_range).docs(
        "8.10.0",
        O_SAMPLES,
        "Returns the values of several time series for each time, oldest first.",
    ),
    joined_range("ts.nrevrange", read::joined_reverse_range).docs(
        "8.10.0",
        O_SAMPLES,
        "Returns the values of several time series for each time, newest first.",
    ),
    read_key("ts.read", -3, follow::read)
        .flags("blocking")
        .waits_for(WaitsFor::Samples)
        .arguments(&[
            KEY,
            string("timestamp"),
            block("block", &[integer("milliseconds"), integer("min-count")])
                .token("BLOCK")
                .optional(),
            integer("max-count").token("MAX_COUNT").optional(),
        ])
        .docs("8.10.0", O_SAMPLES, "Returns the samples from a time on, and can wait for them."),
    query("ts.mget", -3).arguments(&[LATEST, SHOWN_LABELS, FILTER]).docs(
        "1.0.0",
        O_SERIES,
        "Returns the last sample of each time series with matching labels.",
    ),
    ranges("ts.mrange").docs(
        "1.0.0",
        O_SAMPLES,
        "Returns or aggregates the samples of each time series with matching labels, oldest first.",
    ),
    ranges("ts.mrevrange").docs(
        "1.4.0",
        O_SAMPLES,
        "Returns or aggregates the samples of each time series with matching labels, newest first.",
    ),
    query("ts.queryindex", -2).arguments(&[string("filter").multiple()]).docs(
        "1.0.0",
        O_SERIES,
        "Returns the keys of the time series with matching labels.",
    ),
    query("ts.querylabels", -2)
        .arguments(&[
            one_of("subject", &[token("labels", "LABELS"), string("label").token("VALUES")]),
            FILTER.optional(),
        ])
        .docs("8.10.0", O_SERIES, "Returns the names of labels, or the values of one."),
];

pub const INTERNAL: &[Spec] = &[
    Spec::new("_ts.shard", -5)
        .node(NodeCommand::LabelShard)
        .flags("admin noscript no_multi readonly")
        .arguments(&[string("argument").multiple()])
        .docs(
            "8.10.0",
            O_SERIES,
            "An internal command that returns one shard's part of a query by labels.",
        )
        .system(),
    Spec::new("_ts.links", -2)
        .run(links::list)
        .flags("readonly ignores_values")
        .keys(&[KeySpec::all_from(1, "RO")])
        .split(Split::Elements)
        .arguments(&[KEY.multiple()])
        .docs(
            "8.10.0",
            O_RULES,
            "An internal command that returns the keys that a write to each key may also use.",
        )
        .system(),
];
