//! The context in which a command runs: its keys, the place for its reply, and its wish to block.

use crate::keyspace::keys::Keys;
use crate::maintenance::eviction::CountedUses;
use crate::resp::Reply;

/// The context of one command. Keys and reply are separate fields, so that a value can be read from the one into the other
/// without a copy in between.
pub struct Cx<'a> {
    pub keys: Keys<'a>,
    pub reply: Reply<'a>,
    /// Set by a command that blocks its client: see [`Cx::wait`].
    pub wait: Option<Wait>,
}

/// How long a client blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    /// Milliseconds since the Unix epoch; `None`: for ever.
    pub deadline: Option<i64>,
    pub timeout_reply: TimeoutReply,
}

/// The reply of a blocking command that finds nothing where it cannot block, as in a transaction. (After a timeout the reply is a
/// null array, whatever the command.)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutReply {
    Null,
    NullArray,
}

impl<'a> Cx<'a> {
    pub fn new(keys: Keys<'a>, reply: Reply<'a>) -> Cx<'a> {
        /// The memory of a script has no room for more.
        const SCRIPT_REPLY_BYTES_MAX: usize = 1 << 30;
        let bytes_max = match keys.caller.is_script {
            true => SCRIPT_REPLY_BYTES_MAX,
            false => keys.shard.settings.reply_bytes_max,
        };
        keys.shard.counted_uses = CountedUses::default();
        Cx { keys, reply: reply.limited(bytes_max), wait: None }
    }

    /// Blocks the client, as no key has anything for it. The command must not have written or changed anything, and ends with
    /// this call. The node runs it again when one of its keys has something.
    pub fn wait(&mut self, deadline: Option<i64>, timeout_reply: TimeoutReply) {
        self.wait = Some(Wait { deadline, timeout_reply });
    }
}

impl TimeoutReply {
    pub fn write(self, reply: &mut Reply) {
        match self {
            TimeoutReply::Null => reply.null(),
            TimeoutReply::NullArray => reply.null_array(),
        }
    }
}
