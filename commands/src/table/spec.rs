//! The types that describe one command in the command table.
//!
//! A [`Spec`] drives dispatch, arity errors, key extraction, COMMAND and COMMAND DOCS. Its fields
//! have the same meaning as in the COMMAND and COMMAND DOCS replies of Redis 7 (redis.io, "Command
//! tips" and "Key specifications").

use ringfort_core::keyspace::extensions::LinkedKeys;
use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::args::Args;
use ringfort_resp::error::CommandResult;
use ringfort_store::PointRead;

use crate::handlers::context::Cx;

/// Describes a command, or a subcommand if `name` has the form `container|sub`.
///
/// The specs used at runtime are the elements of [`super::rows::ALL`]. The fields needed to run a
/// command come first, so that they share a cache line.
#[derive(Clone, Copy, Debug)]
#[repr(C, align(64))]
pub struct Spec {
    /// The first and last bytes of the command's name, packed for fast comparison in
    /// [`mod@super::lookup`].
    pub(super) words: (u64, u64),
    /// The command's name in lower case. A subcommand's name has the form `config|get`.
    pub name: &'static str,
    pub handler: Handler,
    pub flags: Flags,
    pub(super) id: u16,
    /// The command's arity: its number of arguments, including the command name. A negative arity
    /// `-n` means at least `n`.
    pub arity: i16,
    pub split: Split,
    /// The argument position of the command's key if it always has exactly one at a fixed position,
    /// otherwise 0. See [`Spec::only_key`].
    pub(super) only_key: u8,
    /// Whether a lookup can match this command's name by its length and its packed first and last
    /// bytes (`words`) alone, without a full comparison.
    pub(super) words_prove_match: bool,
    pub waits_for: WaitsFor,
    /// Set if the command may run without locks. Its handler must only look up its keys, and take
    /// time in proportion to their size and its arguments.
    pub point_read: Option<PointRead>,
    pub(super) subcommand_count: u16,
    /// The command ID of this command's first subcommand. See [`Spec::subcommands`].
    pub(super) first_subcommand: u16,
    pub acl: Acl,
    pub needs: Needs,
    pub other_database: OtherDatabase,
    pub keys: &'static [KeySpec],
    /// Set together with [`Flags::LINKED_KEYS`].
    pub(crate) links: Option<Links>,
    /// The command's subcommands as declared in its command group's source file, before they get
    /// IDs. Used only to assemble the command table.
    pub(super) declared_subcommands: &'static [Spec],
    pub docs: Docs,
}

#[derive(Clone, Copy, Debug)]
pub struct Docs {
    pub summary: &'static str,
    pub since: &'static str,
    pub group: &'static str,
    /// The command's time complexity, as COMMAND DOCS shows it. Empty if Redis documents none.
    pub complexity: &'static str,
    pub deprecated_since: Option<&'static str>,
    pub replaced_by: Option<&'static str>,
    /// Whether the command is for internal use only (the `syscmd` doc flag).
    pub system: bool,
    pub history: &'static [(&'static str, &'static str)],
    pub tips: &'static [&'static str],
    pub arguments: &'static [Argument],
}

#[derive(Clone, Copy, Debug)]
pub struct Argument {
    pub name: &'static str,
    pub kind: ArgumentKind,
    /// The placeholder that stands for a command argument in a syntax line, or `None` to show the
    /// argument's name.
    pub display: Option<&'static str>,
    pub token: Option<&'static str>,
    pub key_spec_index: Option<u8>,
    pub since: Option<&'static str>,
    pub deprecated_since: Option<&'static str>,
    pub optional: bool,
    pub multiple: bool,
    pub multiple_token: bool,
    /// The nested arguments of a `OneOf` or `Block` argument.
    pub children: &'static [Argument],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArgumentKind {
    String,
    Integer,
    Double,
    Key,
    Pattern,
    UnixTime,
    PureToken,
    OneOf,
    Block,
}

/// A handler for a data command. It runs while the stripes of the command's keys are locked.
pub type KeysHandler = fn(&mut Cx, &Args) -> CommandResult;

/// Adds the keys that a command may use besides those that it names, which are locked. In a
/// transaction it is called before the first command, so it must not depend on the values' contents.
pub type LinkFinder = fn(&Keys, &Args, &mut LinkedKeys);

/// How a command reaches keys through the links of its values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Links {
    /// Whether a call with these arguments follows links at all.
    pub applies: fn(&Args) -> bool,
    pub find: LinkFinder,
}

/// Selects how a command is executed.
#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// A data command, run by this function while the stripes of its keys are locked.
    Keys(KeysHandler),
    /// A command that the connection's worker runs using only the session.
    Session(SessionCommand),
    /// A command that involves other workers or the node's configuration.
    Node(NodeCommand),
    /// A command that runs a script with its declared keys locked.
    Script(ScriptCommand),
    /// A container command, which has no handler. Only its subcommands run.
    Container,
}

/// What a transaction or script must lock for a command. It takes the union for all of its commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// The command uses only its connection, or reads state that is not data.
    Nothing,
    Keys,
    /// The command publishes on a channel, which is an effect of its unit.
    Channel,
    /// All stripes: the command can use any key, or changes the node for all clients.
    WholeNode,
}

/// Commands that need only the state of their own connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionCommand {
    Ping,
    Echo,
    Quit,
    Reset,
    Select,
    Auth,
    Hello,
    Time,
    Lolwut,
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    Command,
    CommandCount,
    CommandInfo,
    CommandDocs,
    CommandList,
    CommandGetkeys,
    CommandGetkeysandflags,
    /// The HELP subcommand of any container command, such as CONFIG HELP. The spec's name
    /// identifies the container.
    Help,
    ModuleList,
    ClientCapa,
    ClientId,
    ClientInfo,
    ClientGetname,
    ClientSetname,
    ClientSetinfo,
    ClientReply,
    ClientNoEvict,
    ClientNoTouch,
    ClientImportSource,
    ClientCaching,
    ClientGetredir,
    ClientTrackinginfo,
    Readonly,
    Readwrite,
    Asking,
    Replconf,
    Psync,
    Sync,
}

/// Commands that run a script, distinguished by how their first argument identifies it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptCommand {
    /// EVAL or EVAL_RO: the first argument is the script's source.
    Eval,
    /// EVALSHA or EVALSHA_RO: the first argument is the script's SHA-1 digest.
    Evalsha,
    /// FCALL or FCALL_RO: the first argument is a function name.
    Fcall,
}

/// Commands that involve several workers or the node's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeCommand {
    Info,
    Dbsize,
    Keys,
    Scan,
    Randomkey,
    Flushdb,
    Flushall,
    Swapdb,
    AclCat,
    AclDeluser,
    AclDryrun,
    AclGenpass,
    AclGetuser,
    AclList,
    AclLoad,
    AclLog,
    AclSave,
    AclSetuser,
    AclUsers,
    AclWhoami,
    ConfigGet,
    ConfigSet,
    ConfigResetstat,
    ConfigRewrite,
    ClientList,
    ClientKill,
    ClientPause,
    ClientUnpause,
    ClientUnblock,
    ClientTracking,
    Debug,
    /// Stands for every subcommand of SCRIPT: they share one handler. `Function` does the same for
    /// FUNCTION.
    Script,
    Function,
    MemoryStats,
    MemoryDoctor,
    MemoryMallocStats,
    MemoryPurge,
    SlowlogGet,
    SlowlogLen,
    SlowlogReset,
    CommandlogGet,
    CommandlogLen,
    Eventlog,
    CommandlogReset,
    HotkeysStart,
    HotkeysStop,
    HotkeysGet,
    HotkeysReset,
    LatencyLatest,
    LatencyHistory,
    LatencyReset,
    LatencyGraph,
    LatencyDoctor,
    LatencyHistogram,
    Monitor,
    Shutdown,
    Subscribe,
    Unsubscribe,
    Psubscribe,
    Punsubscribe,
    Ssubscribe,
    Sunsubscribe,
    Publish,
    Spublish,
    PubsubChannels,
    PubsubNumsub,
    PubsubNumpat,
    PubsubShardchannels,
    PubsubShardnumsub,
    Lastsave,
    Save,
    Bgsave,
    Bgrewriteaof,
    Replicaof,
    Failover,
    QuorumForce,
    QuorumForget,
    QuorumLeave,
    Role,
    Wait,
    Waitaof,
    /// Every subcommand of CLUSTER.
    Cluster,
    Clusterscan,
    Migrate,
    /// Every subcommand of SENTINEL that has no variant of its own.
    Sentinel,
    SentinelFailover,
    ProxyKeep,
    ProxyMove,
    ProxyRebalance,
    ProxySlots,
    Search(SearchCommand),
    /// A query that finds values by their labels, and the part of it that a coordinator sends to a
    /// shard.
    LabelQuery,
    LabelShard,
}

impl NodeCommand {
    /// Returns the needs of a row with this handler, unless the row declares others.
    pub(super) const fn needs(self) -> Needs {
        use NodeCommand::*;
        match self {
            Publish | Spublish => Needs::Channel,
            PubsubChannels | PubsubNumsub | PubsubNumpat | PubsubShardchannels
            | PubsubShardnumsub | AclCat | AclDryrun | AclGenpass | AclGetuser | AclList
            | AclUsers | AclWhoami | SlowlogGet | SlowlogLen | CommandlogGet | CommandlogLen
            | LatencyLatest | LatencyHistory | LatencyGraph | LatencyDoctor | LatencyHistogram
            | Eventlog | Info | ConfigGet | ClientList | Lastsave | Role | Wait | Waitaof => {
                Needs::Nothing
            }
            _ => Needs::WholeNode,
        }
    }
}

/// The kinds of `FT.*` command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchCommand {
    /// It changes the catalog: the indexes, aliases, synonyms and dictionaries.
    Define,
    /// It reads only the catalog.
    Describe,
    Query,
    Info,
    Cursor,
    Config,
    // What a coordinator sends to a shard.
    Shard,
    Catalog,
    Install,
    Purge,
}

impl Spec {
    /// Returns the command's index in the table, used for per-command statistics. It is below
    /// [`super::rows::COUNT`].
    #[inline]
    pub fn id(&self) -> usize {
        self.id as usize
    }

    /// Returns whether the arity allows `count` arguments, including the command name.
    #[inline]
    pub const fn takes(&self, count: usize) -> bool {
        if self.arity >= 0 {
            count == self.arity as usize
        } else {
            count >= self.arity.unsigned_abs() as usize
        }
    }

    /// Returns the key's argument position if the command always has exactly one key at a fixed
    /// position.
    #[inline]
    pub const fn only_key(&self) -> Option<usize> {
        if self.only_key == 0 { None } else { Some(self.only_key as usize) }
    }

    /// Returns whether the command can modify data or append to the replication log.
    #[inline]
    pub const fn may_write(&self) -> bool {
        self.flags.intersects(Flags::WRITE.union(Flags::MAY_REPLICATE))
    }

    /// Returns whether the command reads or changes the dataset, which includes the functions.
    #[inline]
    pub fn uses_data(&self) -> bool {
        match self.handler {
            Handler::Keys(_) | Handler::Script(_) | Handler::Node(NodeCommand::Clusterscan) => true,
            // KILL and STATS concern only the running function.
            Handler::Node(NodeCommand::Function) => !self.flags.contains(Flags::ALLOW_BUSY),
            Handler::Node(NodeCommand::Cluster) => {
                self.name.ends_with("keysinslot") || self.name.ends_with("flushslot")
            }
            Handler::Node(_) => self.flags.intersects(Flags::WRITE.union(Flags::READONLY)),
            Handler::Session(_) | Handler::Container => false,
        }
    }

    #[inline]
    pub fn is_exec(&self) -> bool {
        matches!(self.handler, Handler::Session(SessionCommand::Exec))
    }

    #[inline]
    pub fn is_container(&self) -> bool {
        self.subcommand_count != 0
    }

    /// Returns whether the command is available in the given process role.
    #[inline]
    pub const fn is_for(&self, whom: ProcessRole) -> bool {
        match whom {
            ProcessRole::OfData => {
                !self.flags.intersects(Flags::ONLY_SENTINEL.union(Flags::ONLY_PROXY))
            }
            ProcessRole::OfProxy => !self.flags.contains(Flags::ONLY_SENTINEL),
            ProcessRole::OfSentinel => {
                self.flags.intersects(Flags::SENTINEL.union(Flags::ONLY_SENTINEL))
            }
        }
    }

    pub fn subcommands(&self) -> &'static [Spec] {
        let (first, count) = (self.first_subcommand, self.subcommand_count);
        &super::rows::ALL[first as usize..][..count as usize]
    }

    /// Returns the name without its container: `get` for `config|get`.
    pub fn last_name(&self) -> &'static str {
        self.name.rsplit('|').next().unwrap_or(self.name)
    }
}

/// The role that the process runs in: data node, Sentinel or proxy. It determines the commands
/// available to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessRole {
    OfData,
    OfSentinel,
    OfProxy,
}

/// The kind of data that a blocking command waits for when its keys are empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitsFor {
    Nothing,
    /// The blocked command waits for a list to pop from.
    List,
    /// The blocked command waits for a list to pop from, and then pushes the element to its second
    /// key (BLMOVE).
    ListToMove,
    SortedSet,
    /// The command waits for new stream entries if it has the BLOCK option (XREAD).
    Entries,
    /// The blocked command waits for new stream entries for a consumer group (XREADGROUP). Deleting
    /// the stream deletes the group and ends the wait.
    EntriesForGroup,
    /// The command waits for a number of samples if it has the BLOCK option (TS.READ). After its
    /// timeout or its key's deletion, it replies with those that there are.
    Samples,
}

impl WaitsFor {
    /// Whether the command runs once more at its timeout, to reply with the data that there is.
    pub fn is_served_at_timeout(self) -> bool {
        self == WaitsFor::Samples
    }

    /// Whether deleting its key ends the command's wait.
    pub fn ends_with_deletion(self) -> bool {
        matches!(self, WaitsFor::EntriesForGroup | WaitsFor::Samples)
    }
}

/// Which key of a command, if any, can be in another database that is named in its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherDatabase {
    Never,
    /// The key is moved to the other database (MOVE).
    OfKey,
    /// The second key is in the other database (COPY … DB).
    OfSecondKey,
}

/// How a proxy fans a command out to several nodes and combines their replies. This applies to
/// multi-key commands and to commands that concern all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Split {
    /// The proxy never splits the command across several nodes.
    Never,
    /// The proxy sends each node the command with that node's keys, and sums the integer replies
    /// (DEL, EXISTS).
    Sum,
    /// The proxy sends each node the command with that node's keys, and merges the reply elements
    /// in key order (MGET).
    Elements,
    /// The proxy sends each node the command with that node's key-value pairs, and replies OK
    /// (MSET).
    Ok,
    /// All nodes would give the same reply, so the proxy asks only one (FUNCTION LIST).
    Same,
    /// The proxy sends the command to all nodes, although it applies to at most one, and ignores
    /// the errors from the idle nodes (SCRIPT KILL).
    Any,
    /// Each node returns a boolean per argument, and the proxy combines the replies with AND
    /// (SCRIPT EXISTS).
    All,
}

/// Describes where a group of keys appears among a command's arguments.
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    pub flags: KeyFlags,
    /// Computes the key flags from the arguments, if they depend on options
    /// ([`KeyFlags::VARIABLE_FLAGS`]).
    pub flags_in_use: Option<fn(&Args) -> KeyFlags>,
    pub begin: BeginSearch,
    pub find: FindKeys,
    pub notes: Option<&'static str>,
}

#[derive(Clone, Copy, Debug)]
pub enum BeginSearch {
    Index(u8),
    Keyword { word: &'static str, start_from: i16 },
    Unknown,
}

/// The `find_keys` part of a key spec. Positions are relative to the one found by [`BeginSearch`].
#[derive(Clone, Copy, Debug)]
pub enum FindKeys {
    /// A key spec's range of key arguments: every `step`th one up to `last`, which is relative to
    /// the first key. A negative `last` counts from the end, with -1 as the last argument. As in
    /// Redis, a `limit` of 2 selects half of the remaining arguments.
    Range {
        last: i16,
        step: u8,
        limit: u8,
    },
    /// A key spec whose number of keys is given by a `numkeys` argument. That argument is at offset
    /// `count`, the first key is at offset `first`, and the keys are `step` arguments apart.
    Count {
        count: u8,
        first: u8,
        step: u8,
    },
    /// The key after the last STORE option of SORT. COMMAND reports this as [`FindKeys::Unknown`].
    SortDestination,
    Unknown,
}

/// Returns whether two byte slices are equal. Unlike `==`, it works in a `const` context.
const fn same(a: &[u8], b: &[u8]) -> bool {
    let mut index = 0;
    while index < a.len() && index < b.len() && a[index] == b[index] {
        index += 1;
    }
    index == a.len() && index == b.len()
}

/// Defines a `bitflags` type in which each flag also has a text name, as replies such as COMMAND
/// INFO show it.
macro_rules! flags {
    ($(#[$meta:meta])* $name:ident: $repr:ty { $($flag:ident = $bit:expr, $text:expr;)* }) => {
        bitflags::bitflags! {
            $(#[$meta])*
            #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
            pub struct $name: $repr {
                $(const $flag = 1 << $bit;)*
            }
        }
        impl $name {
            /// Each flag of this type with its text name, as replies such as COMMAND INFO show it.
            pub const WORDS: &'static [($name, &'static str)] = &[$(($name::$flag, $text)),*];
            /// Parses flag names separated by single spaces. Panics on an unknown name, which fails
            /// the build when evaluated in a constant.
            pub const fn of(words: &str) -> $name {
                let mut flags = $name::empty();
                let mut rest = words.as_bytes();
                while let [_, ..] = rest {
                    let mut end = 0;
                    while end < rest.len() && rest[end] != b' ' {
                        end += 1;
                    }
                    let (word, behind) = rest.split_at(end);
                    let mut index = 0;
                    while !same(word, $name::WORDS[index].1.as_bytes()) {
                        index += 1;
                    }
                    flags = flags.union($name::WORDS[index].0);
                    rest = if let [_, next @ ..] = behind { next } else { behind };
                }
                flags
            }
            /// Returns the names of the flags that are set.
            pub fn words(self) -> impl Iterator<Item = &'static str> {
                Self::WORDS.iter().filter(move |(flag, _)| self.contains(*flag)).map(|(_, word)| *word)
            }
        }
    };
}

flags! {
    /// Command flags: those reported by COMMAND INFO, and internal ones ([`Flags::INTERNAL`]).
    Flags: u32 {
        WRITE = 0, "write";
        READONLY = 1, "readonly";
        DENYOOM = 2, "denyoom";
        ADMIN = 3, "admin";
        PUBSUB = 4, "pubsub";
        NOSCRIPT = 5, "noscript";
        BLOCKING = 6, "blocking";
        LOADING = 7, "loading";
        STALE = 8, "stale";
        SKIP_MONITOR = 9, "skip_monitor";
        SKIP_SLOWLOG = 10, "skip_slowlog";
        ASKING = 11, "asking";
        FAST = 12, "fast";
        NO_AUTH = 13, "no_auth";
        MAY_REPLICATE = 14, "may_replicate";
        NO_MULTI = 15, "no_multi";
        MOVABLEKEYS = 16, "movablekeys";
        ALLOW_BUSY = 17, "allow_busy";
        NO_ASYNC_LOADING = 18, "no_async_loading";
        NO_MANDATORY_KEYS = 19, "no_mandatory_keys";
        PROTECTED = 20, "protected";
        SENTINEL = 21, "sentinel";
        ONLY_SENTINEL = 22, "only_sentinel";
        ONLY_PROXY = 23, "only_proxy";
        // The command can read keys that are named by patterns in its arguments.
        PATTERN_KEYS = 24, "pattern_keys";
        // Replicas accept this subcommand in the replication stream, unlike the others of its
        // container.
        STREAMED = 25, "streamed";
        // The command affects all databases, not only the selected one.
        ALL_DATABASES = 26, "all_databases";
        // The command uses only its keys' existence, types, expiry times and access clocks.
        IGNORES_VALUES = 27, "ignores_values";
        // The command can also use the keys that its keys' values link to.
        LINKED_KEYS = 28, "linked_keys";
        // The command links its keys to each other, so they must stay on one node afterwards.
        CREATES_LINK = 29, "creates_link";
    }
}

impl Flags {
    /// The command flags that are used only internally and omitted from COMMAND INFO.
    pub const INTERNAL: Flags = Flags::MAY_REPLICATE
        .union(Flags::PROTECTED)
        .union(Flags::SENTINEL)
        .union(Flags::ONLY_SENTINEL)
        .union(Flags::ONLY_PROXY)
        .union(Flags::PATTERN_KEYS)
        .union(Flags::STREAMED)
        .union(Flags::ALL_DATABASES)
        .union(Flags::IGNORES_VALUES)
        .union(Flags::LINKED_KEYS)
        .union(Flags::CREATES_LINK);
}

flags! {
    /// ACL categories, without their `@`.
    Acl: u32 {
        KEYSPACE = 0, "keyspace";
        READ = 1, "read";
        WRITE = 2, "write";
        SET = 3, "set";
        SORTEDSET = 4, "sortedset";
        LIST = 5, "list";
        HASH = 6, "hash";
        STRING = 7, "string";
        BITMAP = 8, "bitmap";
        HYPERLOGLOG = 9, "hyperloglog";
        GEO = 10, "geo";
        STREAM = 11, "stream";
        PUBSUB = 12, "pubsub";
        ADMIN = 13, "admin";
        FAST = 14, "fast";
        SLOW = 15, "slow";
        BLOCKING = 16, "blocking";
        DANGEROUS = 17, "dangerous";
        CONNECTION = 18, "connection";
        TRANSACTION = 19, "transaction";
        SCRIPTING = 20, "scripting";
        JSON = 21, "json";
        BLOOM = 22, "bloom";
        CUCKOO = 23, "cuckoo";
        CMS = 24, "cms";
        TOPK = 25, "topk";
        TDIGEST = 26, "tdigest";
        SEARCH = 27, "search";
        TIMESERIES = 28, "timeseries";
    }
}

impl Acl {
    /// Looks up an ACL category by its name without the `@`, ignoring case.
    pub fn named(name: &[u8]) -> Option<Acl> {
        let known = Acl::WORDS.iter().find(|(_, word)| word.as_bytes().eq_ignore_ascii_case(name));
        known.map(|(category, _)| *category)
    }
}

flags! {
    /// How a command accesses the keys of a key spec.
    KeyFlags: u16 {
        RO = 0, "RO";
        RW = 1, "RW";
        OW = 2, "OW";
        RM = 3, "RM";
        ACCESS = 4, "access";
        UPDATE = 5, "update";
        INSERT = 6, "insert";
        DELETE = 7, "delete";
        NOT_KEY = 8, "not_key";
        INCOMPLETE = 9, "incomplete";
        VARIABLE_FLAGS = 10, "variable_flags";
    }
}

// The fields needed to run a command must fit in one cache line.
const _: () = assert!(std::mem::offset_of!(Spec, first_subcommand) <= 64);
