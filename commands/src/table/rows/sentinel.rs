//! The SENTINEL command, which is available only in a sentinel.

use super::common::*;
use crate::table::build::*;
use crate::table::spec::{Argument, NodeCommand, Spec};

const O_PRIMARIES: &str = "O(N), where N is the number of primaries";

pub const COMMANDS: &[Spec] =
    &[container("sentinel", "2.8.4", "Inspects and controls a sentinel.")
        .flags("admin only_sentinel")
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
        "Checks whether enough sentinels are reachable for a failover.",
    ),
    sentinel("sentinel|config", -4)
        .arguments(&[one_of(
            "action",
            &[
                block("set", &[string("parameter"), string("value")]).token("SET").multiple(),
                string("parameter").token("GET").multiple(),
            ],
        )])
        .docs("6.2.0", O_PARAMETERS, "Reads or changes the settings of the sentinel.")
        .history(&[("7.2.0", "Accepts multiple parameters.")]),
    sentinel("sentinel|debug", -2)
        .arguments(&[block("data", &[string("parameter"), string("value")]).optional().multiple()])
        .docs(
            "7.0.0",
            O_PARAMETERS,
            "Shows or changes the sentinel's internal intervals and timeouts.",
        ),
    sentinel("sentinel|failover", -3)
        .node(NodeCommand::SentinelFailover)
        .arguments(&[PRIMARY, token("coordinated", "COORDINATED").since("9.0.0").optional()])
        .docs("2.8.4", "", "Forces a failover, even if the primary is healthy.")
        .history(&[("9.0.0", "`COORDINATED`.")]),
    sentinel("sentinel|flushconfig", 2).docs("2.8.4", "O(1)", "Writes the configuration file."),
    sentinel("sentinel|get-master-addr-by-name", 3)
        .arguments(&[PRIMARY])
        .docs("2.8.4", "O(1)", "Returns the address of a primary.")
        .deprecated("8.0.0", "`SENTINEL GET-PRIMARY-ADDR-BY-NAME`"),
    sentinel("sentinel|get-primary-addr-by-name", 3).arguments(&[PRIMARY]).docs(
        "8.0.0",
        "O(1)",
        "Returns the address of a primary.",
    ),
    help("sentinel|help", "6.2.0").flags("loading stale only_sentinel"),
    sentinel("sentinel|info-cache", -3).arguments(&[string("nodename").multiple()]).docs(
        "3.2.0",
        "O(N), where N is the number of instances",
        "Returns the cached INFO replies of the data nodes.",
    ),
    sentinel("sentinel|is-master-down-by-addr", 6)
        .arguments(DOWN)
        .docs(
            "2.8.4",
            "O(1)",
            "Reports whether a primary is down, and votes for a failover leader.",
        )
        .deprecated("8.0.0", "`SENTINEL IS-PRIMARY-DOWN-BY-ADDR`"),
    sentinel("sentinel|is-primary-down-by-addr", 6).arguments(DOWN).docs(
        "8.0.0",
        "O(1)",
        "Reports whether a primary is down, and votes for a failover leader.",
    ),
    sentinel("sentinel|master", 3)
        .arguments(&[PRIMARY])
        .docs("2.8.4", "O(1)", "Reports the state of a primary.")
        .deprecated("8.0.0", "`SENTINEL PRIMARY`"),
    sentinel("sentinel|masters", 2)
        .docs("2.8.4", O_PRIMARIES, "Lists the primaries with their states.")
        .deprecated("8.0.0", "`SENTINEL PRIMARIES`"),
    sentinel("sentinel|monitor", 6)
        .arguments(&[string("name"), string("ip"), integer("port"), integer("quorum")])
        .docs("2.8.4", "O(1)", "Starts monitoring a primary."),
    sentinel("sentinel|myid", 2).docs("6.2.0", "O(1)", "Returns the sentinel's ID."),
    sentinel("sentinel|pending-scripts", 2).docs(
        "2.8.4",
        "",
        "Lists the running and queued scripts.",
    ),
    sentinel("sentinel|primaries", 2).docs(
        "8.0.0",
        O_PRIMARIES,
        "Lists the primaries with their states.",
    ),
    sentinel("sentinel|primary", 3).arguments(&[PRIMARY]).docs(
        "8.0.0",
        "O(1)",
        "Reports the state of a primary.",
    ),
    sentinel("sentinel|remove", 3).arguments(&[PRIMARY]).docs(
        "2.8.4",
        "O(1)",
        "Stops monitoring a primary.",
    ),
    sentinel("sentinel|replicas", 3).arguments(&[PRIMARY]).docs(
        "5.0.0",
        O_REPLICAS,
        "Lists the replicas of a primary with their states.",
    ),
    sentinel("sentinel|reset", 3).arguments(&[pattern("pattern")]).docs(
        "2.8.4",
        O_PRIMARIES,
        "Clears the discovered state of the primaries that match a pattern.",
    ),
    sentinel("sentinel|sentinels", 3).arguments(&[PRIMARY]).docs(
        "2.8.4",
        "O(N), where N is the number of sentinels",
        "Lists the other sentinels that monitor a primary.",
    ),
    sentinel("sentinel|set", -5)
        .arguments(&[PRIMARY, block("data", &[string("option"), string("value")]).multiple()])
        .docs("2.8.4", "O(1)", "Changes the monitoring settings of a primary."),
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
        .docs("3.2.0", "", "Makes the sentinel crash during its next failover, for testing."),
    sentinel("sentinel|slaves", 3)
        .arguments(&[PRIMARY])
        .docs("2.8.0", O_REPLICAS, "Lists the replicas of a primary with their states.")
        .deprecated("5.0.0", "`SENTINEL REPLICAS`"),
];
