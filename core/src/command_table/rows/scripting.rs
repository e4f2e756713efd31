//! Scripts and functions.

use crate::command_table::build::*;
use crate::command_table::spec::{
    Argument, KeySpec, NodeCommand, ScriptCommand, SessionCommand, Spec, Split,
};

pub const COMMANDS: &[Spec] =
    &[
        script("eval", ScriptCommand::Eval, &[string("script"), NUMKEYS, KEYS, ARGS], false).docs(
            "2.6.0",
            "Depends on the script",
            "Runs a script.",
        ),
        script("eval_ro", ScriptCommand::Eval, &[string("script"), NUMKEYS, KEYS, ARGS], true)
            .docs("7.0.0", "Depends on the script", "Runs a script that only reads."),
        script("evalsha", ScriptCommand::Evalsha, &[string("sha1"), NUMKEYS, KEYS, ARGS], false)
            .docs("2.6.0", "Depends on the script", "Runs a script that the server knows."),
        script("evalsha_ro", ScriptCommand::Evalsha, &[string("sha1"), NUMKEYS, KEYS, ARGS], true)
            .docs(
                "7.0.0",
                "Depends on the script",
                "Runs a script that the server knows, and that only reads.",
            ),
        script("fcall", ScriptCommand::Fcall, &[string("function"), NUMKEYS, KEYS, ARGS], false)
            .docs("7.0.0", "Depends on the function", "Runs a function."),
        script("fcall_ro", ScriptCommand::Fcall, &[string("function"), NUMKEYS, KEYS, ARGS], true)
            .docs("7.0.0", "Depends on the function", "Runs a function that only reads."),
        Spec::new("script", -2).subcommands_of(SCRIPT).docs(
            "2.6.0",
            "Depends on the subcommand",
            "Container of the commands on scripts.",
        ),
        Spec::new("function", -2).subcommands_of(FUNCTION).docs(
            "7.0.0",
            "Depends on the subcommand",
            "Container of the commands on functions.",
        ),
    ];

const FLUSH_MODE: Argument =
    one_of("flush-type", &[token("async", "ASYNC"), token("sync", "SYNC")]).optional();

const NUMKEYS: Argument = integer("numkeys");
const KEYS: Argument = KEY.optional().multiple();
const ARGS: Argument = string("arg").optional().multiple();

/// What all that run a script have in common.
const fn script(
    name: &'static str,
    which: ScriptCommand,
    arguments: &'static [Argument],
    reads: bool,
) -> Spec {
    let spec = Spec::new(name, -3).script(which).acl("scripting").arguments(arguments);
    if reads {
        spec.flags("noscript skip_monitor no_mandatory_keys stale readonly").keys(&[DECLARED_READ])
    } else {
        spec.flags("noscript skip_monitor may_replicate no_mandatory_keys stale").keys(&[DECLARED])
    }
}

const DECLARED: KeySpec = KeySpec::counted(2, "RW access update");

const DECLARED_READ: KeySpec = KeySpec::counted(2, "RO access");

const SCRIPT: &[Spec] = &[
    Spec::new("script|debug", -3)
        .node(NodeCommand::Script)
        .flags("noscript")
        .acl("scripting")
        .arguments(&[one_of(
            "mode",
            &[token("yes", "YES"), token("sync", "SYNC"), token("no", "NO")],
        )])
        .docs("3.2.0", "O(1)", "Has scripts debugged, which this node does not offer."),
    Spec::new("script|exists", -3)
        .node(NodeCommand::Script)
        .flags("noscript stale")
        .split(Split::All)
        .acl("scripting")
        .arguments(&[string("sha1").multiple()])
        .docs("2.6.0", "O(N), N the number of scripts", "Tells which scripts the server knows.")
        .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"]),
    Spec::new("script|flush", -2)
        .node(NodeCommand::Script)
        .flags("noscript stale streamed")
        .acl("scripting")
        .arguments(&[FLUSH_MODE])
        .docs("2.6.0", "O(N), N the number of scripts", "Forgets all scripts.")
        .history(&[("6.2.0", "`ASYNC` and `SYNC`.")])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
    Spec::new("script|help", 2)
        .session(SessionCommand::Help)
        .flags("loading stale")
        .acl("scripting")
        .docs("5.0.0", "O(1)", "Lists the subcommands."),
    Spec::new("script|kill", 2)
        .node(NodeCommand::Script)
        .flags("noscript allow_busy")
        .split(Split::Any)
        .acl("scripting")
        .docs("2.6.0", "O(1)", "Ends the script that runs, if it has written nothing.")
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"]),
    Spec::new("script|load", 3)
        .node(NodeCommand::Script)
        .flags("noscript stale streamed")
        .acl("scripting")
        .arguments(&[string("script")])
        .docs("2.6.0", "O(N), N the length of the script", "Has the server know a script.")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
    Spec::new("script|show", 3)
        .node(NodeCommand::Script)
        .flags("noscript stale")
        .acl("scripting")
        .arguments(&[string("sha1")])
        .docs("8.0.0", "O(1)", "Gives the text of a script."),
];

const FUNCTION: &[Spec] = &[
    Spec::new("function|delete", 3)
        .node(NodeCommand::Function)
        .flags("write noscript")
        .acl("scripting")
        .arguments(&[string("library-name")])
        .docs("7.0.0", "O(1)", "Removes a library with its functions.")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]),
    Spec::new("function|dump", 2)
        .node(NodeCommand::Function)
        .flags("noscript")
        .split(Split::Same)
        .acl("scripting")
        .docs("7.0.0", "O(N), N the number of functions", "Gives all libraries as one payload."),
    Spec::new("function|flush", -2)
        .node(NodeCommand::Function)
        .flags("write noscript")
        .acl("scripting")
        .arguments(&[FLUSH_MODE])
        .docs("7.0.0", "O(N), N the number of functions", "Removes all libraries.")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]),
    Spec::new("function|help", 2)
        .session(SessionCommand::Help)
        .flags("loading stale")
        .acl("scripting")
        .docs("7.0.0", "O(1)", "Lists the subcommands."),
    Spec::new("function|kill", 2)
        .node(NodeCommand::Function)
        .flags("noscript allow_busy")
        .split(Split::Any)
        .acl("scripting")
        .docs("7.0.0", "O(1)", "Ends the function that runs, if it has written nothing.")
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"]),
    Spec::new("function|list", -2)
        .node(NodeCommand::Function)
        .flags("noscript")
        .split(Split::Same)
        .acl("scripting")
        .arguments(&[
            string("library-name-pattern").token("LIBRARYNAME").optional(),
            token("withcode", "WITHCODE").optional(),
        ])
        .docs("7.0.0", "O(N), N the number of functions", "Lists the libraries.")
        .tips(&["nondeterministic_output_order"]),
    Spec::new("function|load", -3)
        .node(NodeCommand::Function)
        .flags("write denyoom noscript")
        .acl("scripting")
        .arguments(&[token("replace", "REPLACE").optional(), string("function-code")])
        .docs("7.0.0", "O(1) beside the compilation", "Adds a library of functions.")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]),
    Spec::new("function|restore", -3)
        .node(NodeCommand::Function)
        .flags("write denyoom noscript")
        .acl("scripting")
        .arguments(&[
            string("serialized-value"),
            one_of(
                "policy",
                &[token("flush", "FLUSH"), token("append", "APPEND"), token("replace", "REPLACE")],
            )
            .optional(),
        ])
        .docs("7.0.0", "O(N), N the number of functions", "Takes the libraries of a payload.")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]),
    Spec::new("function|stats", 2)
        .node(NodeCommand::Function)
        .flags("noscript allow_busy")
        .split(Split::Same)
        .acl("scripting")
        .docs("7.0.0", "O(1)", "Tells which function runs, and how many there are.")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
];
