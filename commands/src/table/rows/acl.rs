//! The ACL command, which is available in every role.

use super::common::*;
use crate::table::build::*;
use crate::table::spec::{NodeCommand, Spec};

const O_USERS: &str = "O(N), where N is the number of users";

pub const COMMANDS: &[Spec] = &[container("acl", "6.0.0", "Manages users and their permissions.")
    .flags("sentinel")
    .subcommands_of(SUBCOMMANDS)];

const fn open(name: &'static str, arity: i16, which: NodeCommand) -> Spec {
    Spec::new(name, arity).node(which).flags("noscript loading stale sentinel")
}

const fn admin(name: &'static str, arity: i16, which: NodeCommand) -> Spec {
    Spec::new(name, arity).node(which).flags("admin noscript loading stale sentinel")
}

const SUBCOMMANDS: &[Spec] = &[
    open("acl|cat", -2, NodeCommand::AclCat).arguments(&[string("category").optional()]).docs(
        "6.0.0",
        "O(1)",
        "Lists the ACL categories, or the commands in one category.",
    ),
    admin("acl|deluser", -3, NodeCommand::AclDeluser)
        .arguments(&[string("username").multiple()])
        .docs(
            "6.0.0",
            "O(N), where N is the number of clients",
            "Removes users and closes their connections.",
        )
        .tips(TO_ALL_NODES),
    admin("acl|dryrun", -4, NodeCommand::AclDryrun)
        .arguments(&[string("username"), string("command"), string("arg").optional().multiple()])
        .docs("7.0.0", "O(1)", "Checks whether a user may run a command, without running it."),
    open("acl|genpass", -2, NodeCommand::AclGenpass).arguments(&[integer("bits").optional()]).docs(
        "6.0.0",
        "O(1)",
        "Generates a random password.",
    ),
    admin("acl|getuser", 3, NodeCommand::AclGetuser)
        .arguments(&[string("username")])
        .docs(
            "6.0.0",
            "O(N), where N is the number of the user's rules",
            "Shows the rules of a user.",
        )
        .history(&[
            ("6.2.0", "Also returns channel patterns."),
            ("7.0.0", "Also returns selectors, and formats patterns as rules."),
        ]),
    help("acl|help", "6.0.0").flags("loading stale sentinel"),
    admin("acl|list", 2, NodeCommand::AclList).docs(
        "6.0.0",
        O_USERS,
        "Lists all users in the format of the ACL file.",
    ),
    admin("acl|load", 2, NodeCommand::AclLoad).docs(
        "6.0.0",
        "O(N), where N is the number of users and clients",
        "Replaces all users with those in the ACL file.",
    ),
    admin("acl|log", -2, NodeCommand::AclLog)
        .arguments(&[one_of("operation", &[integer("count"), token("reset", "RESET")]).optional()])
        .docs(
            "6.0.0",
            "O(N), where N is the number of entries shown",
            "Lists recent ACL denials and failed logins, or clears the log.",
        )
        .history(&[("7.2.0", "Entries include an ID and timestamps.")]),
    admin("acl|save", 2, NodeCommand::AclSave)
        .docs("6.0.0", O_USERS, "Writes all users to the ACL file.")
        .tips(TO_ALL_NODES),
    admin("acl|setuser", -3, NodeCommand::AclSetuser)
        .arguments(&[string("username"), string("rule").optional().multiple()])
        .docs(
            "6.0.0",
            "O(N), where N is the number of rules and clients",
            "Creates or modifies a user.",
        )
        .history(&[
            ("6.2.0", "Accepts channel rules."),
            ("7.0.0", "Accepts selectors, and read-only or write-only key patterns."),
        ])
        .tips(TO_ALL_NODES),
    admin("acl|users", 2, NodeCommand::AclUsers).docs(
        "6.0.0",
        O_USERS,
        "Lists the names of all users.",
    ),
    open("acl|whoami", 2, NodeCommand::AclWhoami).docs(
        "6.0.0",
        "O(1)",
        "Returns the name of the connection's user.",
    ),
];
