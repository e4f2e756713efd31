//! A command invocation: its entry in the command table, and its arguments.

use ringfort_resp::SENTINEL_HELLO_CHANNEL;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;

use super::lookup::resolve;
use super::spec::{Handler, Needs, NodeCommand, Spec};

/// A command call: its entry in the command table, with borrowed arguments.
#[derive(Clone, Copy, Debug)]
pub struct Command<'a> {
    pub spec: &'static Spec,
    pub args: Args<'a>,
}

impl<'a> Command<'a> {
    /// Looks up the command or subcommand that `args` names, and pairs it with them. Fails for an
    /// unknown name or a wrong argument count. See [`resolve`].
    #[inline]
    pub fn of(args: Args<'a>) -> Result<Command<'a>, Error> {
        Ok(Command { spec: resolve(&args)?, args })
    }

    /// Returns the needs of the command's row, or the whole node if its arguments ask for all keys.
    #[inline]
    pub fn needs(&self) -> Needs {
        let counts_keys = || {
            let is_counted = |section: &[u8]| {
                ["keyspace", "default", "all", "everything"]
                    .iter()
                    .any(|name| section.eq_ignore_ascii_case(name.as_bytes()))
            };
            self.args.len() == 1 || self.args.from(1).iter().any(is_counted)
        };
        match self.spec.handler {
            Handler::Node(NodeCommand::Info) if counts_keys() => Needs::WholeNode,
            _ if self.has_pattern_keys() => Needs::WholeNode,
            _ => self.spec.needs,
        }
    }

    /// Whether this is a PUBLISH or SPUBLISH on the channel of the sentinels' hello messages.
    #[inline]
    pub fn publishes_hello(&self) -> bool {
        matches!(self.spec.handler, Handler::Node(NodeCommand::Publish | NodeCommand::Spublish))
            && self.args.get(1) == Some(SENTINEL_HELLO_CHANNEL.as_bytes())
    }
}

/// A command that owns its arguments, so that a transaction, task or blocked client can run it
/// later.
#[derive(Clone, Debug)]
pub struct OwnedCommand {
    pub spec: &'static Spec,
    pub args: OwnedArgs,
}

impl OwnedCommand {
    #[inline]
    pub fn get(&self) -> Command<'_> {
        Command { spec: self.spec, args: self.args.args() }
    }
}

impl From<Command<'_>> for OwnedCommand {
    fn from(command: Command<'_>) -> Self {
        OwnedCommand { spec: command.spec, args: command.args.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::ProcessRole;
    use crate::table::rows::ALL;

    /// A new command belongs here only if it can use any key, or changes the node for all clients.
    #[test]
    fn only_these_commands_lock_the_whole_node_in_a_unit() {
        let rows = ALL.iter().filter(|spec| spec.is_for(ProcessRole::OfData));
        let mut names: Vec<&str> =
            rows.filter(|spec| spec.needs == Needs::WholeNode).map(|spec| spec.name).collect();
        let by_prefix = ["cluster|", "ft.", "_ft.", "function|", "hotkeys|", "quorum|"];
        names.retain(|name| !by_prefix.iter().any(|prefix| name.starts_with(prefix)));
        names.sort_unstable();
        let expected = "_ts.shard acl|deluser acl|load acl|log acl|save acl|setuser bgrewriteaof bgsave \
            client|kill client|pause client|tracking client|unblock client|unpause clusterscan \
            commandlog|reset config|resetstat config|rewrite config|set dbsize debug failover \
            flushall flushdb keys latency|reset memory|doctor memory|malloc-stats memory|purge \
            memory|stats migrate monitor psubscribe punsubscribe randomkey replicaof save scan \
            script|debug script|flush script|kill shutdown slaveof slowlog|reset ssubscribe \
            subscribe sunsubscribe swapdb ts.mget ts.mrange ts.mrevrange ts.queryindex \
            ts.querylabels unsubscribe";
        assert_eq!(names.join(" "), expected);
    }

    #[test]
    fn arguments_can_make_a_command_need_the_whole_node() {
        let needs = |line: &str| {
            let args = OwnedArgs::new(line.split(' ').map(str::as_bytes));
            Command::of(args.args()).unwrap().needs()
        };
        for line in ["INFO", "INFO server KEYSPACE", "INFO all", "SORT list BY weight_*"] {
            assert_eq!(needs(line), Needs::WholeNode, "{line}");
        }
        assert_eq!(needs("INFO server memory"), Needs::Nothing);
        assert_eq!(needs("SORT list"), Needs::Keys);
        assert_eq!(needs("SPUBLISH channel message"), Needs::Channel);
    }
}
