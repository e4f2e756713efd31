//! ACL: every role has it.

use crate::command_table::build::*;
use crate::command_table::spec::{NodeCommand, SessionCommand, Spec};

pub const COMMANDS: &[Spec] = &[Spec::new("acl", -2)
    .flags("sentinel")
    .docs("6.0.0", "Depends on the subcommand", "Shows and changes users and their rights.")
    .subcommands_of(SUBCOMMANDS)];

const fn open(name: &'static str, arity: i16, which: NodeCommand) -> Spec {
    Spec::new(name, arity).node(which).flags("noscript loading stale sentinel")
}

const fn admin(name: &'static str, arity: i16, which: NodeCommand) -> Spec {
    Spec::new(name, arity).node(which).flags("admin noscript loading stale sentinel")
}

/// Each node has users of its own.
const TO_ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

const SUBCOMMANDS: &[Spec] = &[
    open("acl|cat", -2, NodeCommand::AclCat).arguments(&[string("category").optional()]).docs(
        "6.0.0",
        "O(1)",
        "Lists the categories, or the commands of one.",
    ),
    admin("acl|deluser", -3, NodeCommand::AclDeluser)
        .arguments(&[string("username").multiple()])
        .docs(
            "6.0.0",
            "O(N), N the number of clients",
            "Removes users and closes their connections.",
        )
        .tips(TO_ALL_NODES),
    admin("acl|dryrun", -4, NodeCommand::AclDryrun)
        .arguments(&[string("username"), string("command"), string("arg").optional().multiple()])
        .docs("7.0.0", "O(1)", "Tells whether a user may run a command, and does not run it."),
    open("acl|genpass", -2, NodeCommand::AclGenpass).arguments(&[integer("bits").optional()]).docs(
        "6.0.0",
        "O(1)",
        "Makes a random password.",
    ),
    admin("acl|getuser", 3, NodeCommand::AclGetuser)
        .arguments(&[string("username")])
        .docs("6.0.0", "O(N), N the number of its rules", "Shows the rules of a user.")
        .history(&[
            ("6.2.0", "Shows channels."),
            ("7.0.0", "Shows selectors, and patterns as rules."),
        ]),
    Spec::new("acl|help", 2).session(SessionCommand::Help).flags("loading stale sentinel").docs(
        "6.0.0",
        "O(1)",
        "Lists the subcommands.",
    ),
    admin("acl|list", 2, NodeCommand::AclList).docs(
        "6.0.0",
        "O(N), N the number of users",
        "Shows all users as the lines of an ACL file.",
    ),
    admin("acl|load", 2, NodeCommand::AclLoad).docs(
        "6.0.0",
        "O(N), N the number of users and clients",
        "Puts the users of the ACL file in the place of all.",
    ),
    admin("acl|log", -2, NodeCommand::AclLog)
        .arguments(&[one_of("operation", &[integer("count"), token("reset", "RESET")]).optional()])
        .docs(
            "6.0.0",
            "O(N), N the number of entries shown",
            "Shows the latest refusals, or forgets all.",
        )
        .history(&[("7.2.0", "Entries have a number and their times.")]),
    admin("acl|save", 2, NodeCommand::AclSave)
        .docs("6.0.0", "O(N), N the number of users", "Writes all users to the ACL file.")
        .tips(TO_ALL_NODES),
    admin("acl|setuser", -3, NodeCommand::AclSetuser)
        .arguments(&[string("username"), string("rule").optional().multiple()])
        .docs("6.0.0", "O(N), N the number of rules and clients", "Makes or changes a user.")
        .history(&[
            ("6.2.0", "Rules for channels."),
            ("7.0.0", "Selectors, and keys that may only be read or written."),
        ])
        .tips(TO_ALL_NODES),
    admin("acl|users", 2, NodeCommand::AclUsers).docs(
        "6.0.0",
        "O(N), N the number of users",
        "Lists the names of all users.",
    ),
    open("acl|whoami", 2, NodeCommand::AclWhoami).docs(
        "6.0.0",
        "O(1)",
        "Tells the name of the connection's user.",
    ),
];
