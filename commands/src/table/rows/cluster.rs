//! The CLUSTER command, and the connection commands for cluster clients.

use super::common::*;
use crate::table::build::*;
use crate::table::spec::{Argument, KeySpec, Needs, NodeCommand, SessionCommand, Spec};

const O_NODES: &str = "O(N), where N is the number of nodes";
const O_MIGRATIONS: &str = "O(N), where N is the number of migrations";

pub const COMMANDS: &[Spec] = &[
    Spec::new("cluster", -2).subcommands_of(CLUSTER).docs(
        "3.0.0",
        "",
        "Inspects and manages the cluster.",
    ),
    Spec::new("clusterscan", -2)
        .node(NodeCommand::Clusterscan)
        .flags("readonly")
        .acl("keyspace")
        .keys(&[KeySpec::at(1, "not_key")])
        .arguments(&[
            string("cursor"),
            pattern("match-pattern").token("MATCH").optional(),
            COUNT,
            string("type").token("TYPE").optional(),
            integer("slot").token("SLOT").optional(),
        ])
        .docs(
            "9.1.0",
            "O(1) per call, O(N) for a full iteration over N keys",
            "Iterates incrementally over the keys of the whole cluster.",
        )
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"]),
    Spec::new("readonly", 1)
        .session(SessionCommand::Readonly)
        .flags("loading stale fast")
        .acl("connection")
        .docs(
            "3.0.0",
            "O(1)",
            "Allows this connection to read from a replica without redirections.",
        ),
    Spec::new("readwrite", 1)
        .session(SessionCommand::Readwrite)
        .flags("loading stale fast")
        .acl("connection")
        .docs("3.0.0", "O(1)", "Turns off READONLY mode for this connection."),
    Spec::new("asking", 1).session(SessionCommand::Asking).flags("fast").acl("connection").docs(
        "3.0.0",
        "O(1)",
        "Lets the next command follow an ASK redirection.",
    ),
];

const SLOT_RANGE: Argument = block("range", &[integer("start-slot"), integer("end-slot")]);

/// Starts the row of a subcommand that administers the cluster.
const fn admin(name: &'static str, arity: i16) -> Spec {
    Spec::new(name, arity).node(NodeCommand::Cluster).flags("no_async_loading admin stale")
}

/// Starts the row of a subcommand that describes the cluster, even while the node is loading.
const fn report(name: &'static str, arity: i16) -> Spec {
    Spec::new(name, arity).node(NodeCommand::Cluster).flags("stale loading")
}

/// Starts the row of any other subcommand.
const fn subcommand(name: &'static str, arity: i16) -> Spec {
    Spec::new(name, arity).node(NodeCommand::Cluster)
}

const CLUSTER: &[Spec] = &[
    admin("cluster|addslots", -3).arguments(&[integer("slot").multiple()]).docs(
        "3.0.0",
        O_SLOTS,
        "Assigns unowned slots to this node.",
    ),
    admin("cluster|addslotsrange", -4).arguments(&[SLOT_RANGE.multiple()]).docs(
        "7.0.0",
        O_SLOTS,
        "Assigns ranges of unowned slots to this node.",
    ),
    admin("cluster|bumpepoch", 2)
        .docs("3.0.0", "O(1)", "Raises this node's config epoch above that of all other nodes.")
        .tips(&["nondeterministic_output"]),
    subcommand("cluster|cancelslotmigrations", 2)
        .flags("no_async_loading admin stale all_databases")
        .docs("9.0.0", O_MIGRATIONS, "Cancels all slot migrations from this node."),
    subcommand("cluster|count-failure-reports", 3)
        .flags("admin stale")
        .arguments(&[string("node-id")])
        .docs(
            "3.0.0",
            "O(N), where N is the number of reports",
            "Counts the active failure reports for a node.",
        )
        .tips(&["nondeterministic_output"]),
    subcommand("cluster|countkeysinslot", 3).flags("stale").arguments(&[integer("slot")]).docs(
        "3.0.0",
        "O(1)",
        "Counts this node's keys in a slot.",
    ),
    admin("cluster|delslots", -3).arguments(&[integer("slot").multiple()]).docs(
        "3.0.0",
        O_SLOTS,
        "Marks slots as unassigned on this node.",
    ),
    admin("cluster|delslotsrange", -4).arguments(&[SLOT_RANGE.multiple()]).docs(
        "7.0.0",
        O_SLOTS,
        "Marks ranges of slots as unassigned on this node.",
    ),
    subcommand("cluster|failover", -2)
        .flags("no_async_loading admin stale streamed")
        .arguments(&[
            one_of("options", &[token("force", "FORCE"), token("takeover", "TAKEOVER")]).optional()
        ])
        .docs("3.0.0", "O(1)", "Promotes this replica in a manual failover."),
    subcommand("cluster|flushslot", -3)
        .flags("write no_async_loading admin all_databases")
        .acl("keyspace")
        .arguments(&[integer("slot"), FLUSH_MODE])
        .docs("9.0.0", O_KEYS, "Removes the keys of a slot."),
    admin("cluster|flushslots", 2).docs(
        "3.0.0",
        "O(1)",
        "Unassigns all slots of this node, which must be empty.",
    ),
    admin("cluster|forget", 3).arguments(&[string("node-id")]).docs(
        "3.0.0",
        "O(1)",
        "Removes a node from this node's view of the cluster.",
    ),
    subcommand("cluster|getkeysinslot", 4)
        .flags("stale")
        .arguments(&[integer("slot"), integer("count")])
        .docs(
            "3.0.0",
            "O(N), where N is the number of keys requested",
            "Lists this node's keys in a slot.",
        )
        .tips(&["nondeterministic_output"]),
    admin("cluster|getslotmigrations", 2)
        .docs(
            "9.0.0",
            O_MIGRATIONS,
            "Lists active and finished slot migrations to and from this node.",
        )
        .tips(&["nondeterministic_output"]),
    report("cluster|info", 2)
        .docs("3.0.0", "O(1)", "Reports the cluster's state as seen by this node.")
        .tips(&["nondeterministic_output"]),
    subcommand("cluster|keyslot", 3)
        .needs(Needs::Nothing)
        .flags("stale")
        .arguments(&[string("key")])
        .docs("3.0.0", "O(N), where N is the length of the key", "Computes the slot of a key."),
    subcommand("cluster|links", 2)
        .flags("stale")
        .docs("7.0.0", O_NODES, "Lists the connections of this node on the cluster bus.")
        .tips(&["nondeterministic_output"]),
    admin("cluster|meet", -4)
        .arguments(&[
            string("ip"),
            integer("port"),
            integer("cluster-bus-port").since("4.0.0").optional(),
        ])
        .docs("3.0.0", "O(1)", "Joins this node and another node into one cluster.")
        .history(&[("4.0.0", "Accepts the cluster bus port.")]),
    subcommand("cluster|migrateslots", -4)
        .flags("no_async_loading admin stale all_databases")
        .arguments(&[block(
            "migration-group",
            &[SLOT_RANGE.token("SLOTSRANGE").multiple(), string("node-id").token("NODE")],
        )
        .multiple()])
        .docs("9.0.0", O_SLOTS, "Migrates slots with all their keys to other nodes atomically."),
    report("cluster|myid", 2).docs("3.0.0", "O(1)", "Returns this node's ID."),
    report("cluster|myshardid", 2)
        .docs("7.2.0", "O(1)", "Returns the ID of this node's shard.")
        .tips(&["nondeterministic_output"]),
    report("cluster|nodes", 2)
        .docs("3.0.0", O_NODES, "Lists the nodes and their slots in the format of nodes.conf.")
        .tips(&["nondeterministic_output"]),
    subcommand("cluster|replicas", 3)
        .flags("admin stale")
        .arguments(&[string("node-id")])
        .docs("5.0.0", O_REPLICAS, "Lists the replicas of a primary.")
        .tips(&["nondeterministic_output"]),
    admin("cluster|replicate", -3)
        .arguments(&[one_of(
            "args",
            &[
                string("node-id"),
                block("no-one", &[token("no", "NO"), token("one", "ONE")]).since("9.0.0"),
            ],
        )])
        .docs("3.0.0", "O(1)", "Makes this node a replica of another.")
        .history(&[("9.0.0", "Accepts `NO ONE`.")]),
    subcommand("cluster|reset", -2)
        .flags("admin stale noscript")
        .arguments(&[
            one_of("reset-type", &[token("hard", "HARD"), token("soft", "SOFT")]).optional()
        ])
        .docs(
            "3.0.0",
            "O(N), where N is the number of nodes; a replica's keys are removed",
            "Removes this node from its cluster and resets its cluster state.",
        ),
    admin("cluster|saveconfig", 2).docs("3.0.0", "O(1)", "Writes nodes.conf."),
    admin("cluster|set-config-epoch", 3).arguments(&[integer("config-epoch")]).docs(
        "3.0.0",
        "O(1)",
        "Sets the configuration epoch of a new node.",
    ),
    subcommand("cluster|setslot", -4)
        .flags("no_async_loading admin stale streamed")
        .arguments(&[
            integer("slot"),
            one_of(
                "subcommand",
                &[
                    string("importing").display("node-id").token("IMPORTING"),
                    string("migrating").display("node-id").token("MIGRATING"),
                    string("node").display("node-id").token("NODE"),
                    token("stable", "STABLE"),
                ],
            ),
        ])
        .docs("3.0.0", "O(1)", "Assigns a slot to a node, or sets its migration state."),
    report("cluster|shards", 2)
        .docs("7.0.0", O_NODES, "Lists the shards with their slots and nodes.")
        .tips(&["nondeterministic_output"]),
    subcommand("cluster|slaves", 3)
        .flags("admin stale")
        .arguments(&[string("node-id")])
        .docs("3.0.0", O_REPLICAS, "Lists the replicas of a primary.")
        .tips(&["nondeterministic_output"])
        .deprecated("5.0.0", "`CLUSTER REPLICAS`"),
    report("cluster|slot-stats", -4)
        .arguments(&[one_of(
            "filter",
            &[
                block("slotsrange", &[integer("start-slot"), integer("end-slot")])
                    .token("SLOTSRANGE"),
                block("orderby", &[string("metric"), LIMIT, ORDER]).token("ORDERBY"),
            ],
        )])
        .docs(
            "8.0.0",
            "O(N), where N is the number of slots; O(N log N) when ordered",
            "Returns usage statistics per slot.",
        )
        .tips(&["nondeterministic_output", "request_policy:all_shards"]),
    report("cluster|slots", 2)
        .docs("3.0.0", O_NODES, "Lists which nodes serve which slots.")
        .history(&[
            ("4.0.0", "Includes node IDs."),
            ("7.0.0", "Includes hostnames and other network metadata."),
        ])
        .tips(&["nondeterministic_output"]),
    subcommand("cluster|syncslots", -3)
        .flags("no_async_loading admin stale may_replicate streamed all_databases")
        .docs("9.0.0", "", "Coordinates slot migration between nodes. For internal use."),
    help("cluster|help", "5.0.0"),
];
