//! How a proxy handles each command. The manual's table is generated from this.

use ringfort_commands::table::keys::may_have_keys;
use ringfort_commands::table::spec::Acl;
use ringfort_commands::table::{
    Flags, Handler, NodeCommand, SearchCommand, SessionCommand, Spec, Split,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Support {
    /// Forwarded if all its keys are on one backend.
    OneBackend,
    /// Each backend gets the part with its own keys. See [`gather`](crate::gather).
    Split,
    /// For keys on several backends, the proxy fetches the values and runs the command itself. See
    /// [`compute`](crate::compute).
    Computed,
    /// For keys on several backends, the proxy tries one key at a time. See [`per_key`](crate::per_key).
    PerKey,
    AllBackends,
    /// The proxy answers, as a server would.
    Proxy,
    Refused,
}

pub fn of(spec: &Spec) -> Support {
    match spec.handler {
        Handler::Keys(_) => of_keys(spec),
        Handler::Script(_) => Support::OneBackend,
        Handler::Session(SessionCommand::Exec | SessionCommand::Watch) => Support::OneBackend,
        Handler::Session(
            SessionCommand::Replconf | SessionCommand::Psync | SessionCommand::Sync,
        ) => Support::Refused,
        Handler::Session(_) | Handler::Container => Support::Proxy,
        Handler::Node(which) => of_node(spec, which),
    }
}

fn of_keys(spec: &Spec) -> Support {
    const PER_KEY: [&str; 9] =
        ["blpop", "brpop", "lmpop", "blmpop", "bzpopmin", "bzpopmax", "zmpop", "bzmpop", "xread"];
    let has_several_keys = spec.only_key().is_none() && may_have_keys(spec);
    let other_keys = Flags::PATTERN_KEYS | Flags::LINKED_KEYS;
    let only_reads_them = spec.flags & (Flags::READONLY | other_keys) == Flags::READONLY;
    match spec.split {
        Split::Never if PER_KEY.contains(&spec.name) => Support::PerKey,
        Split::Never if has_several_keys && only_reads_them => Support::Computed,
        Split::Never => Support::OneBackend,
        _ => Support::Split,
    }
}

fn of_node(spec: &Spec, which: NodeCommand) -> Support {
    use NodeCommand::*;
    match which {
        Publish | Spublish => Support::OneBackend,
        Search(SearchCommand::Config | SearchCommand::Cursor) => Support::Proxy,
        Search(_) if !spec.acl.contains(Acl::SEARCH) => Support::Refused,
        Search(_) | LabelQuery => Support::AllBackends,
        LabelShard => Support::Refused,
        Dbsize | Keys | Scan | Randomkey | Flushdb | Flushall | Swapdb | Script | Function
        | Wait | PubsubChannels | PubsubNumsub | PubsubNumpat | PubsubShardchannels
        | PubsubShardnumsub => Support::AllBackends,
        Debug | MemoryStats | MemoryDoctor | MemoryMallocStats | MemoryPurge | HotkeysStart
        | HotkeysStop | HotkeysGet | HotkeysReset | Lastsave | Save | Bgsave | Bgrewriteaof
        | Replicaof | Failover | QuorumForce | QuorumForget | QuorumLeave | Waitaof | Migrate => {
            Support::Refused
        }
        _ => Support::Proxy,
    }
}
