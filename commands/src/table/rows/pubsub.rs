//! The Pub/Sub commands.

use super::common::*;
use crate::table::build::*;
use crate::table::spec::{KeySpec, NodeCommand, Spec};

const O_CHANNELS: &str = "O(N), where N is the number of channels";
const O_CHANNELS_GIVEN: &str = "O(N), where N is the number of channels given";
const O_PATTERNS: &str = "O(N), where N is the number of patterns";

/// Starts the row of a command that changes subscriptions to channels or patterns.
const fn subscription(name: &'static str, arity: i16, which: NodeCommand) -> Spec {
    Spec::new(name, arity).node(which).flags("pubsub noscript loading stale sentinel")
}

pub const COMMANDS: &[Spec] = &[
    subscription("subscribe", -2, NodeCommand::Subscribe)
        .arguments(&[string("channel").multiple()])
        .docs("2.0.0", O_CHANNELS, "Subscribes to channels."),
    subscription("unsubscribe", -1, NodeCommand::Unsubscribe)
        .arguments(&[string("channel").optional().multiple()])
        .docs("2.0.0", O_CHANNELS, "Unsubscribes from channels."),
    subscription("psubscribe", -2, NodeCommand::Psubscribe)
        .arguments(&[pattern("pattern").multiple()])
        .docs("2.0.0", O_PATTERNS, "Subscribes to all channels that match a pattern."),
    subscription("punsubscribe", -1, NodeCommand::Punsubscribe)
        .arguments(&[pattern("pattern").optional().multiple()])
        .docs("2.0.0", O_PATTERNS, "Unsubscribes from patterns."),
    Spec::new("ssubscribe", -2)
        .node(NodeCommand::Ssubscribe)
        .flags("pubsub noscript loading stale")
        .keys(&[KeySpec::all_from(1, "not_key")])
        .arguments(&[string("shardchannel").multiple()])
        .docs("7.0.0", O_CHANNELS, "Subscribes to shard channels."),
    Spec::new("sunsubscribe", -1)
        .node(NodeCommand::Sunsubscribe)
        .flags("pubsub noscript loading stale")
        .keys(&[KeySpec::all_from(1, "not_key")])
        .arguments(&[string("shardchannel").optional().multiple()])
        .docs("7.0.0", O_CHANNELS, "Unsubscribes from shard channels."),
    Spec::new("publish", 3)
        .node(NodeCommand::Publish)
        .flags("pubsub loading stale fast may_replicate sentinel")
        .arguments(&[string("channel"), string("message")])
        .docs(
            "2.0.0",
            "O(N+M) for N subscribers of the channel and M subscribed patterns",
            "Sends a message to a channel.",
        ),
    Spec::new("spublish", 3)
        .node(NodeCommand::Spublish)
        .flags("pubsub loading stale fast may_replicate")
        .keys(&[KeySpec::at(1, "not_key")])
        .arguments(&[string("shardchannel"), string("message")])
        .docs(
            "7.0.0",
            "O(N) for N subscribers of the channel",
            "Sends a message to a shard channel.",
        ),
    container("pubsub", "2.8.0", "Inspects channels and their subscribers.")
        .subcommands_of(PUBSUB_SUBCOMMANDS),
];

const PUBSUB_SUBCOMMANDS: &[Spec] = &[
    Spec::new("pubsub|channels", -2)
        .node(NodeCommand::PubsubChannels)
        .flags("pubsub loading stale")
        .arguments(&[pattern("pattern").optional()])
        .docs("2.8.0", O_CHANNELS, "Lists the channels that have subscribers."),
    help("pubsub|help", "6.2.0"),
    Spec::new("pubsub|numpat", 2)
        .node(NodeCommand::PubsubNumpat)
        .flags("pubsub loading stale")
        .docs("2.8.0", "O(1)", "Counts the distinct patterns that are subscribed to."),
    Spec::new("pubsub|numsub", -2)
        .node(NodeCommand::PubsubNumsub)
        .flags("pubsub loading stale")
        .arguments(&[string("channel").optional().multiple()])
        .docs("2.8.0", O_CHANNELS_GIVEN, "Counts the subscribers of channels."),
    Spec::new("pubsub|shardchannels", -2)
        .node(NodeCommand::PubsubShardchannels)
        .flags("pubsub loading stale")
        .arguments(&[pattern("pattern").optional()])
        .docs("7.0.0", O_CHANNELS, "Lists the shard channels that have subscribers."),
    Spec::new("pubsub|shardnumsub", -2)
        .node(NodeCommand::PubsubShardnumsub)
        .flags("pubsub loading stale")
        .arguments(&[string("shardchannel").optional().multiple()])
        .docs("7.0.0", O_CHANNELS_GIVEN, "Counts the subscribers of shard channels."),
];
