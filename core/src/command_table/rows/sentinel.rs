//! SENTINEL: only sentinels have it.

use crate::command_table::build::*;
use crate::command_table::spec::{Argument, NodeCommand, SessionCommand, Spec};

pub const COMMANDS: &[Spec] = &[Spec::new("sentinel", -2)
    .flags("admin only_sentinel")
    .docs("2.8.4", "Depends on the subcommand", "Inspects and controls a sentinel.")
    .subcommands_of(SUBCOMMANDS)];

const PRIMARY: Argument = string("primary-name");

const DOWN: &[Argument] =
    &[string("ip"), integer("port"), integer("current-epoch"), string("runid")];

const fn sentinel(name: &'static str, arity: i16) -> Spec {
    Spec::new(name, arity).node(NodeCommand::Sentinel).flags("admin only_sentinel")
}

const SUBCOMMANDS: &[Spec] = &[
    sentinel("sentinel|ckquorum", 3).arguments(&[PRIMARY]).docs(
        "2.8.4",
        "",
        "Tells whether enough sentinels can be reached for a failover.",
    ),
    sentinel("sentinel|config", -4)
        .arguments(&[one_of(
            "action",
            &[
                block("set", &[string("parameter"), string("value")]).token("SET").multiple(),
                string("parameter").token("GET").multiple(),
            ],
        )])
        .docs(
            "6.2.0",
            "O(N), N the number of parameters",
            "Reads or changes the settings of the sentinel.",
        )
        .history(&[("7.2.0", "Several parameters in one call.")]),
    sentinel("sentinel|debug", -2)
        .arguments(&[block("data", &[string("parameter"), string("value")]).optional().multiple()])
        .docs(
            "7.0.0",
            "O(N), N the number of parameters",
            "Shows or changes how often the sentinel does what.",
        ),
    sentinel("sentinel|failover", -3)
        .node(NodeCommand::SentinelFailover)
        .arguments(&[PRIMARY, token("coordinated", "COORDINATED").since("9.0.0").optional()])
        .docs("2.8.4", "", "Replaces a primary though it may be well.")
        .history(&[("9.0.0", "`COORDINATED`.")]),
    sentinel("sentinel|flushconfig", 2).docs("2.8.4", "O(1)", "Writes the configuration file."),
    sentinel("sentinel|get-master-addr-by-name", 3)
        .arguments(&[PRIMARY])
        .docs("2.8.4", "O(1)", "Tells where a primary is.")
        .deprecated("8.0.0", "`SENTINEL GET-PRIMARY-ADDR-BY-NAME`"),
    sentinel("sentinel|get-primary-addr-by-name", 3).arguments(&[PRIMARY]).docs(
        "8.0.0",
        "O(1)",
        "Tells where a primary is.",
    ),
    Spec::new("sentinel|help", 2)
        .session(SessionCommand::Help)
        .flags("loading stale only_sentinel")
        .docs("6.2.0", "O(1)", "Lists the subcommands."),
    sentinel("sentinel|info-cache", -3).arguments(&[string("nodename").multiple()]).docs(
        "3.2.0",
        "O(N), N the number of instances",
        "Tells what the data nodes last answered to INFO.",
    ),
    sentinel("sentinel|is-master-down-by-addr", 6)
        .arguments(DOWN)
        .docs("2.8.4", "O(1)", "Tells whether a primary is down, and votes.")
        .deprecated("8.0.0", "`SENTINEL IS-PRIMARY-DOWN-BY-ADDR`"),
    sentinel("sentinel|is-primary-down-by-addr", 6).arguments(DOWN).docs(
        "8.0.0",
        "O(1)",
        "Tells whether a primary is down, and votes.",
    ),
    sentinel("sentinel|master", 3)
        .arguments(&[PRIMARY])
        .docs("2.8.4", "O(1)", "Tells the state of a primary.")
        .deprecated("8.0.0", "`SENTINEL PRIMARY`"),
    sentinel("sentinel|masters", 2)
        .docs("2.8.4", "O(N), N the number of primaries", "Lists the primaries with their states.")
        .deprecated("8.0.0", "`SENTINEL PRIMARIES`"),
    sentinel("sentinel|monitor", 6)
        .arguments(&[string("name"), string("ip"), integer("port"), integer("quorum")])
        .docs("2.8.4", "O(1)", "Watches another primary."),
    sentinel("sentinel|myid", 2).docs("6.2.0", "O(1)", "Tells the id of the sentinel."),
    sentinel("sentinel|pending-scripts", 2).docs(
        "2.8.4",
        "",
        "Lists the scripts that run or wait.",
    ),
    sentinel("sentinel|primaries", 2).docs(
        "8.0.0",
        "O(N), N the number of primaries",
        "Lists the primaries with their states.",
    ),
    sentinel("sentinel|primary", 3).arguments(&[PRIMARY]).docs(
        "8.0.0",
        "O(1)",
        "Tells the state of a primary.",
    ),
    sentinel("sentinel|remove", 3).arguments(&[PRIMARY]).docs(
        "2.8.4",
        "O(1)",
        "Watches a primary no longer.",
    ),
    sentinel("sentinel|replicas", 3).arguments(&[PRIMARY]).docs(
        "5.0.0",
        "O(N), N the number of replicas",
        "Lists the replicas of a primary with their states.",
    ),
    sentinel("sentinel|reset", 3).arguments(&[pattern("pattern")]).docs(
        "2.8.4",
        "O(N), N the number of primaries",
        "Forgets what was found out about the primaries whose names match.",
    ),
    sentinel("sentinel|sentinels", 3).arguments(&[PRIMARY]).docs(
        "2.8.4",
        "O(N), N the number of sentinels",
        "Lists the other sentinels that watch a primary.",
    ),
    sentinel("sentinel|set", -5)
        .arguments(&[PRIMARY, block("data", &[string("option"), string("value")]).multiple()])
        .docs("2.8.4", "O(1)", "Changes how a primary is watched."),
    sentinel("sentinel|simulate-failure", -3)
        .arguments(&[one_of(
            "mode",
            &[
                token("crash-after-election", "CRASH-AFTER-ELECTION"),
                token("crash-after-promotion", "CRASH-AFTER-PROMOTION"),
                token("help", "HELP"),
            ],
        )
        .optional()
        .multiple()])
        .docs("3.2.0", "", "Makes the sentinel end in the middle of its next failover."),
    sentinel("sentinel|slaves", 3)
        .arguments(&[PRIMARY])
        .docs(
            "2.8.0",
            "O(N), N the number of replicas",
            "Lists the replicas of a primary with their states.",
        )
        .deprecated("5.0.0", "`SENTINEL REPLICAS`"),
];
