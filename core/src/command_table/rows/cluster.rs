//! CLUSTER, and what cluster clients say of their own connection.

use crate::command_table::build::*;
use crate::command_table::spec::{NodeCommand, SessionCommand, Spec};

pub const COMMANDS: &[Spec] = &[
    Spec::new("cluster", -2).subcommands_of(CLUSTER).docs(
        "3.0.0",
        "",
        "Container of the commands on the cluster.",
    ),
    Spec::new("readonly", 1)
        .session(SessionCommand::Readonly)
        .flags("loading stale fast")
        .acl("connection")
        .docs("3.0.0", "O(1)", "Allows reads on this connection to a cluster replica."),
    Spec::new("readwrite", 1)
        .session(SessionCommand::Readwrite)
        .flags("loading stale fast")
        .acl("connection")
        .docs("3.0.0", "O(1)", "Ends what READONLY allowed."),
    Spec::new("asking", 1).session(SessionCommand::Asking).flags("fast").acl("connection").docs(
        "3.0.0",
        "O(1)",
        "Lets the next command follow an ASK redirection.",
    ),
];

const CLUSTER: &[Spec] = &[
    Spec::new("cluster|addslots", -3)
        .node(NodeCommand::Cluster)
        .flags("no_async_loading admin stale")
        .arguments(&[integer("slot").multiple()])
        .docs(
            "3.0.0",
            "O(N), N the number of slots",
            "Makes this node the owner of slots that nobody owns.",
        ),
    Spec::new("cluster|addslotsrange", -4)
        .node(NodeCommand::Cluster)
        .flags("no_async_loading admin stale")
        .arguments(&[block("range", &[integer("start-slot"), integer("end-slot")]).multiple()])
        .docs(
            "7.0.0",
            "O(N), N the number of slots",
            "Makes this node the owner of ranges of slots that nobody owns.",
        ),
    Spec::new("cluster|bumpepoch", 2)
        .node(NodeCommand::Cluster)
        .flags("no_async_loading admin stale")
        .docs("3.0.0", "O(1)", "Gives this node a greater configuration epoch than any other has.")
        .tips(&["nondeterministic_output"]),
    Spec::new("cluster|cancelslotmigrations", 2)
        .node(NodeCommand::Cluster)
        .flags("no_async_loading admin stale all_databases")
        .docs("9.0.0", "O(N), N the number of moves", "Ends all moves of slots from this node."),
    Spec::new("cluster|count-failure-reports", 3)
        .node(NodeCommand::Cluster)
        .flags("admin stale")
        .arguments(&[string("node-id")])
        .docs(
            "3.0.0",
            "O(N), N the number of reports",
            "Tells how many nodes say that a node has failed.",
        )
        .tips(&["nondeterministic_output"]),
    Spec::new("cluster|countkeysinslot", 3)
        .node(NodeCommand::Cluster)
        .flags("stale")
        .arguments(&[integer("slot")])
        .docs("3.0.0", "O(1)", "Tells how many keys this node has in a slot."),
    Spec::new("cluster|delslots", -3)
        .node(NodeCommand::Cluster)
        .flags("no_async_loading admin stale")
        .arguments(&[integer("slot").multiple()])
        .docs("3.0.0", "O(N), N the number of slots", "Forgets who owns slots."),
    Spec::new("cluster|delslotsrange", -4)
        .node(NodeCommand::Cluster)
        .flags("no_async_loading admin stale")
        .arguments(&[block("range", &[integer("start-slot"), integer("end-slot")]).multiple()])
        .docs("7.0.0", "O(N), N the number of slots", "Forgets who owns ranges of slots."),
    Spec::new("cluster|failover", -2)
        .node(NodeCommand::Cluster)
        .flags("no_async_loading admin stale streamed")
        .arguments(&[
            one_of("options", &[token("force", "FORCE"), token("takeover", "TAKEOVER")]).optional()
        ])
        .docs("3.0.0", "O(1)", "Has this replica take its primary's place."),
    Spec::new("cluster|flushslot", -3)
        .node(NodeCommand::Cluster)
        .flags("write no_async_loading admin all_databases")
        .acl("keyspace")
        .arguments(&[
            integer("slot"),
            one_of("flush-type", &[token("async", "ASYNC"), token("sync", "SYNC")]).optional(),
        ])
        .docs("9.0.0", "O(N), N the number of keys", "Removes the keys of a slot."),
    Spec::new("cluster|flushslots", 2)
        .node(NodeCommand::Cluster)
        .flags("no_async_loading admin stale")
        .docs("3.0.0", "O(1)", "Forgets all slots of this node, which must be empty."),
    Spec::new("cluster|forget", 3)
        .node(NodeCommand::Cluster)
        .flags("no_async_loading admin stale")
        .arguments(&[string("node-id")])
        .docs("3.0.0", "O(1)", "Removes a node from those that this one knows."),
    Spec::new("cluster|getkeysinslot", 4)
        .node(NodeCommand::Cluster)
        .flags("stale")
        .arguments(&[integer("slot"), integer("count")])
        .docs(
            "3.0.0",
            "O(N), N the number of keys asked for",
            "Lists keys that this node has in a slot.",
        )
        .tips(&["nondeterministic_output"]),
    Spec::new("cluster|getslotmigrations", 2)
        .node(NodeCommand::Cluster)
        .flags("no_async_loading admin stale")
        .docs(
            "9.0.0",
            "O(N), N the number of moves",
            "Lists moves of slots to and from this node, also those that have ended.",
        )
        .tips(&["nondeterministic_output"]),
    Spec::new("cluster|info", 2)
        .node(NodeCommand::Cluster)
        .flags("stale loading")
        .docs("3.0.0", "O(1)", "Tells how the cluster is, as this node sees it.")
        .tips(&["nondeterministic_output"]),
    Spec::new("cluster|keyslot", 3)
        .node(NodeCommand::Cluster)
        .flags("stale")
        .arguments(&[string("key")])
        .docs("3.0.0", "O(N), N the length of the key", "Tells the slot of a key."),
    Spec::new("cluster|links", 2)
        .node(NodeCommand::Cluster)
        .flags("stale")
        .docs(
            "7.0.0",
            "O(N), N the number of nodes",
            "Lists the connections of this node on the cluster bus.",
        )
        .tips(&["nondeterministic_output"]),
    Spec::new("cluster|meet", -4)
        .node(NodeCommand::Cluster)
        .flags("no_async_loading admin stale")
        .arguments(&[
            string("ip"),
            integer("port"),
            integer("cluster-bus-port").since("4.0.0").optional(),
        ])
        .docs("3.0.0", "O(1)", "Brings this node and another into one cluster.")
        .history(&[("4.0.0", "Takes the port of the cluster bus.")]),
    Spec::new("cluster|migrateslots", -4)
        .node(NodeCommand::Cluster)
        .flags("no_async_loading admin stale all_databases")
        .arguments(&[block(
            "migration-group",
            &[
                block("range", &[integer("start-slot"), integer("end-slot")])
                    .token("SLOTSRANGE")
                    .multiple(),
                string("node-id").token("NODE"),
            ],
        )
        .multiple()])
        .docs(
            "9.0.0",
            "O(N), N the number of slots",
            "Moves slots of this node to others, all keys at once.",
        ),
    Spec::new("cluster|myid", 2).node(NodeCommand::Cluster).flags("stale loading").docs(
        "3.0.0",
        "O(1)",
        "Tells the name of this node.",
    ),
    Spec::new("cluster|myshardid", 2)
        .node(NodeCommand::Cluster)
        .flags("stale loading")
        .docs("7.2.0", "O(1)", "Tells the name of this node's replica group.")
        .tips(&["nondeterministic_output"]),
    Spec::new("cluster|nodes", 2)
        .node(NodeCommand::Cluster)
        .flags("stale loading")
        .docs(
            "3.0.0",
            "O(N), N the number of nodes",
            "Lists the nodes with their slots, as nodes.conf has them.",
        )
        .tips(&["nondeterministic_output"]),
    Spec::new("cluster|replicas", 3)
        .node(NodeCommand::Cluster)
        .flags("admin stale")
        .arguments(&[string("node-id")])
        .docs("5.0.0", "O(N), N the number of replicas", "Lists the replicas of a primary.")
        .tips(&["nondeterministic_output"]),
    Spec::new("cluster|replicate", -3)
        .node(NodeCommand::Cluster)
        .flags("no_async_loading admin stale")
        .arguments(&[one_of(
            "args",
            &[
                string("node-id"),
                block("no-one", &[token("no", "NO"), token("one", "ONE")]).since("9.0.0"),
            ],
        )])
        .docs("3.0.0", "O(1)", "Makes this node a replica of another.")
        .history(&[("9.0.0", "Takes `NO ONE`.")]),
    Spec::new("cluster|reset", -2)
        .node(NodeCommand::Cluster)
        .flags("admin stale noscript")
        .arguments(&[
            one_of("reset-type", &[token("hard", "HARD"), token("soft", "SOFT")]).optional()
        ])
        .docs(
            "3.0.0",
            "O(N), N the number of nodes; a replica's keys are removed",
            "Has this node leave its cluster and begin anew.",
        ),
    Spec::new("cluster|saveconfig", 2)
        .node(NodeCommand::Cluster)
        .flags("no_async_loading admin stale")
        .docs("3.0.0", "O(1)", "Writes nodes.conf."),
    Spec::new("cluster|set-config-epoch", 3)
        .node(NodeCommand::Cluster)
        .flags("no_async_loading admin stale")
        .arguments(&[integer("config-epoch")])
        .docs("3.0.0", "O(1)", "Sets the configuration epoch of a new node."),
    Spec::new("cluster|setslot", -4)
        .node(NodeCommand::Cluster)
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
        .docs("3.0.0", "O(1)", "Changes the owner of a slot, or says where its keys are going."),
    Spec::new("cluster|shards", 2)
        .node(NodeCommand::Cluster)
        .flags("stale loading")
        .docs(
            "7.0.0",
            "O(N), N the number of nodes",
            "Lists the replica groups with their slots and nodes.",
        )
        .tips(&["nondeterministic_output"]),
    Spec::new("cluster|slaves", 3)
        .node(NodeCommand::Cluster)
        .flags("admin stale")
        .arguments(&[string("node-id")])
        .docs("3.0.0", "O(N), N the number of replicas", "Lists the replicas of a primary.")
        .tips(&["nondeterministic_output"])
        .deprecated("5.0.0", "`CLUSTER REPLICAS`"),
    Spec::new("cluster|slot-stats", -4)
        .node(NodeCommand::Cluster)
        .flags("stale loading")
        .arguments(&[one_of(
            "filter",
            &[
                block("slotsrange", &[integer("start-slot"), integer("end-slot")])
                    .token("SLOTSRANGE"),
                block(
                    "orderby",
                    &[
                        string("metric"),
                        integer("limit").token("LIMIT").optional(),
                        one_of("order", &[token("asc", "ASC"), token("desc", "DESC")]).optional(),
                    ],
                )
                .token("ORDERBY"),
            ],
        )])
        .docs(
            "8.0.0",
            "O(N), N the number of slots; O(N log N) when ordered",
            "Tells how slots are used.",
        )
        .tips(&["nondeterministic_output", "request_policy:all_shards"]),
    Spec::new("cluster|slots", 2)
        .node(NodeCommand::Cluster)
        .flags("stale loading")
        .docs("3.0.0", "O(N), N the number of nodes", "Lists which nodes serve which slots.")
        .history(&[("4.0.0", "Names of nodes."), ("7.0.0", "Host names and the like.")])
        .tips(&["nondeterministic_output"]),
    Spec::new("cluster|syncslots", -3)
        .node(NodeCommand::Cluster)
        .flags("no_async_loading admin stale may_replicate streamed all_databases")
        .docs("9.0.0", "", "What nodes tell each other while slots move."),
    Spec::new("cluster|help", 2).session(SessionCommand::Help).flags("loading stale").docs(
        "5.0.0",
        "O(1)",
        "Lists the subcommands.",
    ),
];
