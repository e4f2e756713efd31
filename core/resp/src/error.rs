//! The error type of commands, and the common error replies that clients rely on.

use std::borrow::Cow;

/// An error reply without its leading `-`: an upper-case error code, a space and a message.
/// The text is for clients and logs, and may quote user input. Code decides by [`Error::kind`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(pub Cow<'static, str>, ErrorKind);

/// The cause of an [`Error`], as far as any caller distinguishes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// This node does not understand the arguments. A newer server might.
    Syntax,
    /// The arguments are valid only in a command from a primary or an AOF.
    PrimaryOnlySyntax,
    /// The arguments may be valid with other data or settings: a key, group, database or library is
    /// missing or already exists, or a configured limit is too low.
    State,
    CollectionFull,
    /// EXEC has discarded its transaction.
    ExecAbort,
    Loading,
    /// A replica without a link to its primary is configured not to serve stale data.
    PrimaryDown,
    /// The whole cluster is down, as opposed to one slot.
    ClusterDown,
    /// The client should look for another primary, so its connection is closed.
    Unavailable,
    /// A value is in the tier, and cannot be read from there.
    UnreadableValue,
    /// Not a failure: the command would take long, and is to run on another thread.
    Long,
    Other,
}

/// The result of a command handler. On `Ok`, the handler has written its reply. On `Err`, the
/// caller sends the error as the reply.
pub type CommandResult = Result<(), Error>;

impl Error {
    pub const fn new(text: &'static str) -> Self {
        Error(Cow::Borrowed(text), ErrorKind::Other)
    }

    pub fn text(text: impl Into<String>) -> Self {
        Error(Cow::Owned(text.into()), ErrorKind::Other)
    }

    pub const fn syntax(text: &'static str) -> Self {
        Error(Cow::Borrowed(text), ErrorKind::Syntax)
    }

    pub const fn state(text: &'static str) -> Self {
        Error(Cow::Borrowed(text), ErrorKind::State)
    }

    pub const fn with_kind(mut self, kind: ErrorKind) -> Self {
        self.1 = kind;
        self
    }

    pub fn kind(&self) -> ErrorKind {
        self.1
    }

    pub const SYNTAX: Error = Error::syntax("ERR syntax error");
    pub const UNBLOCKED: Error = Error::new("UNBLOCKED client unblocked via CLIENT UNBLOCK");
    /// The node became a replica while the client was blocked.
    pub const ROLE_CHANGED: Error = Error::new(
        "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)",
    );
    /// The members, fields and values of one collection would exceed the limit of 16 GiB.
    pub const COLLECTION_FULL: Error = Error::new("ERR collection exceeds maximum allowed size")
        .with_kind(ErrorKind::CollectionFull);
    pub const WRONG_TYPE: Error =
        Error::new("WRONGTYPE Operation against a key holding the wrong kind of value");
    pub const NOT_AN_INTEGER: Error = Error::new("ERR value is not an integer or out of range");
    pub const NOT_A_FLOAT: Error = Error::new("ERR value is not a valid float");
    pub const NO_SUCH_KEY: Error = Error::state("ERR no such key");
    pub const OVERFLOW: Error = Error::new("ERR increment or decrement would overflow");
    pub const OUT_OF_RANGE: Error = Error::new("ERR index out of range");
    pub const DB_OUT_OF_RANGE: Error = Error::state("ERR DB index is out of range");
    pub const NO_AUTH: Error = Error::new("NOAUTH Authentication required.");
    pub const CROSS_SLOT: Error =
        Error::new("CROSSSLOT Keys in request don't hash to the same slot");
    pub const BAD_PAYLOAD: Error = Error::new("ERR DUMP payload version or checksum are wrong");
    pub const TRY_AGAIN: Error =
        Error::new("TRYAGAIN Multiple keys request during rehashing of slot");
    pub const NO_CLUSTER: Error = Error::new("ERR This instance has cluster support disabled");
    pub const OUT_OF_MEMORY: Error =
        Error::new("OOM command not allowed when used memory > 'maxmemory'.");
    pub const NESTED_MULTI: Error = Error::new("ERR MULTI calls can not be nested");
    pub const EXEC_WITHOUT_MULTI: Error = Error::new("ERR EXEC without MULTI");
    pub const DISCARD_WITHOUT_MULTI: Error = Error::new("ERR DISCARD without MULTI");
    pub const WATCH_INSIDE_MULTI: Error = Error::new("ERR WATCH inside MULTI is not allowed");
    pub const EXEC_ABORT: Error =
        Error::new("EXECABORT Transaction discarded because of previous errors.")
            .with_kind(ErrorKind::ExecAbort);
    pub const LOADING: Error =
        Error::new("LOADING Redis is loading the dataset in memory").with_kind(ErrorKind::Loading);
    pub const READ_ONLY: Error =
        Error::new("READONLY You can't write against a read only replica.");
    pub const PRIMARY_DOWN: Error = Error::new(
        "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
    )
    .with_kind(ErrorKind::PrimaryDown);
    pub const NO_REPLICAS: Error = Error::new("NOREPLICAS Not enough good replicas to write.");
    pub const UNSAVED: Error = Error::new(
        "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. \
         Commands that may modify the data set are disabled, because this instance is configured to report errors \
         during writes if RDB snapshotting fails (stop-writes-on-bgsave-error option). Please check the Redis logs \
         for details about the RDB error.",
    );
    pub const RANK_ZERO: Error = Error::new(
        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to \
         start from the end of the list",
    );
    pub const BUSY_KEY: Error = Error::new("BUSYKEY Target key name already exists.");
    pub const STALE_TICKET: Error =
        Error::state("STALETICKET The key has been written since it was reserved");
    pub const SAME_OBJECT: Error = Error::state("ERR source and destination objects are the same");
    pub const INVALID_CURSOR: Error = Error::new("ERR invalid cursor");
    pub const FREQUENCY_NOT_TRACKED: Error = Error::new(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when \
         switching between policies at runtime LRU and LFU data will take some time to adjust.",
    );
    pub const IDLE_TIME_NOT_TRACKED: Error = Error::new(
        "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching \
         between policies at runtime LRU and LFU data will take some time to adjust.",
    );
    pub const STRING_TOO_LONG: Error =
        Error::state("ERR string exceeds maximum allowed size (proto-max-bulk-len)");

    /// Builds the error for a wrong number of arguments. `name` is spelled as in the command table,
    /// such as `config|get` for a subcommand.
    pub fn arity(name: &str) -> Self {
        Error::text(format!("ERR wrong number of arguments for '{name}' command"))
    }

    /// Builds the error for a subcommand of `container` that was called with invalid arguments.
    pub fn subcommand_arity(container: &str, subcommand: &[u8]) -> Self {
        let subcommand = String::from_utf8_lossy(subcommand);
        Error::text(format!(
            "ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {container} HELP."
        )).with_kind(ErrorKind::Syntax)
    }

    /// Builds the error for an EXEC that cannot run its transaction.
    pub fn exec_abort(reason: &str) -> Self {
        Error::text(format!("EXECABORT Transaction discarded because of: {reason}"))
            .with_kind(ErrorKind::ExecAbort)
    }

    pub fn invalid_expire(name: &str) -> Self {
        Error::text(format!("ERR invalid expire time in '{name}' command"))
    }
}
