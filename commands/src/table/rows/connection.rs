//! The connection commands, including CLIENT.

use super::common::*;
use crate::table::build::*;
use crate::table::spec::{Argument, NodeCommand, SessionCommand, Spec};

const O_CONNECTIONS: &str = "O(N), where N is the number of connections";

pub const COMMANDS: &[Spec] = &[
    Spec::new("ping", -1)
        .session(SessionCommand::Ping)
        .flags("fast sentinel")
        .arguments(&[string("message").optional()])
        .docs("1.0.0", "O(1)", "Replies with PONG, or with the given message.")
        .tips(TO_ALL_SHARDS),
    Spec::new("echo", 2)
        .session(SessionCommand::Echo)
        .flags("loading stale fast")
        .arguments(&[string("message")])
        .docs("1.0.0", "O(1)", "Replies with the given message."),
    Spec::new("quit", -1)
        .session(SessionCommand::Quit)
        .flags("noscript loading stale fast no_auth allow_busy sentinel")
        .docs("1.0.0", "O(1)", "Closes the connection after sending pending replies.")
        .deprecated("7.2.0", "just closing the connection"),
    Spec::new("reset", 1)
        .session(SessionCommand::Reset)
        .flags("noscript loading stale fast no_auth allow_busy sentinel")
        .docs("6.2.0", "O(1)", "Resets the connection to its initial state."),
    Spec::new("select", 2)
        .session(SessionCommand::Select)
        .flags("loading stale fast")
        .arguments(&[integer("index")])
        .docs("1.0.0", "O(1)", "Switches the connection to another database."),
    Spec::new("auth", -2)
        .session(SessionCommand::Auth)
        .flags("noscript loading stale fast no_auth allow_busy sentinel")
        .arguments(&[string("username").since("6.0.0").optional(), string("password")])
        .docs(
            "1.0.0",
            "O(N), where N is the number of the user's passwords",
            "Authenticates the connection.",
        )
        .history(&[("6.0.0", "Accepts a username.")]),
    Spec::new("hello", -1)
        .session(SessionCommand::Hello)
        .flags("noscript loading stale fast no_auth allow_busy sentinel")
        .arguments(&[block(
            "arguments",
            &[
                integer("protover"),
                block("auth", &[string("username"), string("password")]).token("AUTH").optional(),
                string("clientname").token("SETNAME").optional(),
            ],
        )
        .optional()])
        .docs(
            "6.0.0",
            "O(1)",
            "Selects the protocol version, and optionally authenticates and names the connection.",
        )
        .history(&[("6.2.0", "Without a version, returns the connection's current state.")]),
    container("client", "2.4.0", "Inspects and controls client connections.")
        .flags("sentinel")
        .subcommands_of(CLIENT_SUBCOMMANDS),
];

/// Starts the row of a CLIENT subcommand about the caller's own connection.
const fn own(name: &'static str, arity: i16, which: SessionCommand) -> Spec {
    Spec::new(name, arity).session(which).flags("noscript loading stale sentinel")
}

/// Starts the row of a CLIENT subcommand about other connections.
const fn admin(name: &'static str, arity: i16, which: NodeCommand) -> Spec {
    Spec::new(name, arity).node(which).flags("admin noscript loading stale sentinel")
}

const CLIENT_SUBCOMMANDS: &[Spec] = &[
    own("client|caching", 3, SessionCommand::ClientCaching)
        .arguments(&[one_of("mode", &[token("yes", "YES"), token("no", "NO")])])
        .docs("6.0.0", "O(1)", "Sets whether the keys of the next command are tracked."),
    Spec::new("client|capa", -3)
        .session(SessionCommand::ClientCapa)
        .flags("noscript loading stale allow_busy")
        .arguments(&[string("capability").multiple()])
        .docs("8.0.0", "O(1)", "Declares what the client supports, such as `redirect`."),
    own("client|getname", 2, SessionCommand::ClientGetname).docs(
        "2.6.9",
        "O(1)",
        "Returns the connection's name.",
    ),
    own("client|getredir", 2, SessionCommand::ClientGetredir).docs(
        "6.0.0",
        "O(1)",
        "Returns the ID of the client that receives this connection's invalidations.",
    ),
    help("client|help", "5.0.0").flags("loading stale sentinel"),
    own("client|id", 2, SessionCommand::ClientId).docs(
        "5.0.0",
        "O(1)",
        "Returns the connection's ID.",
    ),
    Spec::new("client|import-source", 3)
        .session(SessionCommand::ClientImportSource)
        .flags("noscript loading stale")
        .arguments(&[ON_OFF])
        .docs("8.1.0", "O(1)", "Lets the connection see expired keys while import-mode is on."),
    own("client|info", 2, SessionCommand::ClientInfo)
        .docs("6.2.0", "O(1)", "Describes the connection.")
        .tips(&["nondeterministic_output"]),
    admin("client|kill", -3, NodeCommand::ClientKill)
        .arguments(&[one_of(
            "filter",
            &[
                string("old-format").display("ip:port").deprecated("2.8.12"),
                one_of(
                    "new-format",
                    &[
                        integer("client-id").token("ID").since("2.8.12").optional(),
                        one_of(
                            "client-type",
                            &[
                                token("normal", "normal"),
                                token("master", "master").since("3.2.0"),
                                token("slave", "slave"),
                                token("replica", "replica").since("5.0.0"),
                                token("pubsub", "pubsub"),
                            ],
                        )
                        .token("TYPE")
                        .since("2.8.12")
                        .optional(),
                        string("username").token("USER").optional(),
                        string("addr").token("ADDR").display("ip:port").optional(),
                        string("laddr").token("LADDR").display("ip:port").since("6.2.0").optional(),
                        one_of("skipme", &[token("yes", "YES"), token("no", "NO")])
                            .token("SKIPME")
                            .optional(),
                        integer("maxage").token("MAXAGE").since("7.4.0").optional(),
                    ],
                )
                .multiple(),
            ],
        )])
        .docs("2.4.0", O_CONNECTIONS, "Closes the connections that match.")
        .history(&[
            ("2.8.12", "Filters."),
            ("2.8.12", "`ID`."),
            ("3.2.0", "`TYPE` knows `master`."),
            ("5.0.0", "`TYPE` knows `replica`; `slave` stays."),
            ("6.2.0", "`LADDR`."),
            ("7.4.0", "`MAXAGE`."),
        ]),
    admin("client|list", -2, NodeCommand::ClientList)
        .arguments(&[
            one_of(
                "client-type",
                &[
                    token("normal", "normal"),
                    token("master", "master"),
                    token("replica", "replica"),
                    token("pubsub", "pubsub"),
                ],
            )
            .token("TYPE")
            .since("5.0.0")
            .optional(),
            integer("client-id").token("ID").since("6.2.0").optional().multiple(),
        ])
        .docs("2.4.0", O_CONNECTIONS, "Describes the open connections.")
        .history(&[
            ("2.8.12", "Field `id`."),
            ("5.0.0", "`TYPE`."),
            ("6.0.0", "Field `user`."),
            ("6.2.0", "Fields `argv-mem`, `tot-mem`, `laddr` and `redir`; `ID`."),
            ("7.0.0", "Fields `resp`, `multi-mem`, `rbs` and `rbp`."),
            ("7.0.3", "Field `ssub`."),
        ])
        .tips(&["nondeterministic_output"]),
    Spec::new("client|no-evict", 3)
        .session(SessionCommand::ClientNoEvict)
        .flags("admin noscript loading stale sentinel")
        .arguments(&[ON_OFF])
        .docs("7.0.0", "O(1)", "Sets whether the connection is exempt from client eviction."),
    Spec::new("client|no-touch", 3)
        .session(SessionCommand::ClientNoTouch)
        .flags("noscript loading stale")
        .arguments(&[ON_OFF])
        .docs(
            "7.2.0",
            "O(1)",
            "Sets whether the connection's commands leave LRU and LFU data unchanged.",
        ),
    admin("client|pause", -3, NodeCommand::ClientPause)
        .arguments(&[
            integer("timeout"),
            one_of("mode", &[token("write", "WRITE"), token("all", "ALL")])
                .since("6.2.0")
                .optional(),
        ])
        .docs("3.0.0", "O(1)", "Pauses client commands for a given time.")
        .history(&[("6.2.0", "Accepts a mode, `WRITE` or `ALL`.")]),
    own("client|reply", 3, SessionCommand::ClientReply)
        .arguments(&[one_of(
            "action",
            &[token("on", "ON"), token("off", "OFF"), token("skip", "SKIP")],
        )])
        .docs(
            "3.2.0",
            "O(1)",
            "Turns replies on or off for the connection, or skips the next reply.",
        ),
    own("client|setinfo", 4, SessionCommand::ClientSetinfo)
        .arguments(&[one_of(
            "attr",
            &[string("libname").token("lib-name"), string("libver").token("lib-ver")],
        )])
        .docs("7.2.0", "O(1)", "Records the name or version of the client library.")
        .tips(TO_ALL_NODES),
    own("client|setname", 3, SessionCommand::ClientSetname)
        .arguments(&[string("connection-name")])
        .docs("2.6.9", "O(1)", "Sets the connection's name.")
        .tips(TO_ALL_NODES),
    Spec::new("client|tracking", -3)
        .node(NodeCommand::ClientTracking)
        .flags("noscript loading stale sentinel")
        .arguments(&[
            one_of("status", &[token("on", "ON"), token("off", "OFF")]),
            integer("client-id").token("REDIRECT").optional(),
            string("prefix").token("PREFIX").optional().multiple().multiple_token(),
            token("bcast", "BCAST").optional(),
            token("optin", "OPTIN").optional(),
            token("optout", "OPTOUT").optional(),
            token("noloop", "NOLOOP").optional(),
        ])
        .docs(
            "6.0.0",
            "O(N log N) for N prefixes",
            "Turns key invalidation messages for client-side caching on or off.",
        ),
    own("client|trackinginfo", 2, SessionCommand::ClientTrackinginfo).docs(
        "6.2.0",
        "O(1)",
        "Returns the connection's tracking settings.",
    ),
    admin("client|unblock", -3, NodeCommand::ClientUnblock)
        .arguments(&[
            integer("client-id"),
            one_of("unblock-type", &[token("timeout", "TIMEOUT"), token("error", "ERROR")])
                .optional(),
        ])
        .docs(
            "5.0.0",
            "O(log N), where N is the number of connections",
            "Unblocks a client that is waiting in a blocking command.",
        ),
    admin("client|unpause", 2, NodeCommand::ClientUnpause).docs(
        "6.2.0",
        "O(N), where N is the number of paused connections",
        "Resumes clients paused by CLIENT PAUSE.",
    ),
];

const ON_OFF: Argument = one_of("enabled", &[token("on", "ON"), token("off", "OFF")]);
