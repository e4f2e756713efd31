//! The actions that a sentinel's state machine asks its caller to carry out.

/// Identifies an outgoing connection that the sentinel state machine has requested. Each attempt
/// gets a new ID, so late reports about an earlier attempt are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// An action for the caller of the state machine. Actions are carried out in order. Events, scripts
/// and command replies wait for the preceding [`Action::Persist`] to finish: if a vote is sent
/// before it is on disk, a sentinel that crashes can vote twice in one epoch.
///
/// Connection actions do not wait, because otherwise every monitored process would look dead while
/// the disk hangs. The sentinel sends no epochs or votes to other sentinels until `saved` has been
/// called.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Durably write the sentinel's configuration file from the current `lines`. Then call `saved`,
    /// unless another `Persist` is pending by then.
    Persist,
    /// Open a connection from the sentinel to a data node or another sentinel, and report the
    /// result with `connected` or `disconnected`.
    Connect {
        connection: ConnectionId,
        ip: String,
        port: u16,
    },
    /// Close a connection immediately, possibly losing unsent data. The caller need not report
    /// `disconnected` for it.
    Disconnect(ConnectionId),
    /// Send a command from the sentinel to a data node or another sentinel, and pass its reply to
    /// `handle_reply`.
    Send {
        connection: ConnectionId,
        command: Vec<Vec<u8>>,
    },
    /// Resolve a host name, and pass the result to `looked_up`.
    LookUp {
        host: String,
    },
    /// Log a sentinel event, such as `+sdown`, and, unless its level is `Debug`, publish it on the
    /// channel `kind`.
    Event {
        level: Level,
        kind: &'static str,
        text: Vec<u8>,
    },
    Log {
        level: Level,
        text: String,
    },
    /// Change the log level to this value of the `loglevel` directive.
    SetLogLevel(String),
    /// Start a sentinel notification or client reconfiguration script, and report its progress with
    /// `script_started` and `script_ended`.
    RunScript {
        job: u64,
        command: Vec<Vec<u8>>,
    },
    KillScript {
        pid: u32,
    },
    /// Exit the process immediately, as requested by SENTINEL SIMULATE-FAILURE.
    Crash,
}

/// The severity of an event or log line, as in `loglevel`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Debug,
    Verbose,
    Notice,
    Warning,
}
