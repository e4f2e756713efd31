//! The context of a command handler: keyspace access, the reply writer, and an optional request to
//! block.

use bytes::Bytes;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};

use crate::keyspace::keys::Keys;
use crate::maintenance::eviction::CountedUses;

/// The context passed to a command handler: its access to keys, its reply writer, and any request
/// to block. `keys` and `reply` are separate fields, so that a handler can write a borrowed value
/// to the reply without an intermediate copy.
pub struct Cx<'a> {
    pub keys: Keys<'a>,
    pub reply: Reply<'a>,
    /// The request of a command to block its client, or `None` if it does not block. See
    /// [`Cx::wait`].
    pub wait: Option<Wait>,
}

/// A command's request to block its client, with its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The deadline in Unix milliseconds, or `None` to block indefinitely.
    pub deadline: Option<i64>,
    pub timeout_reply: TimeoutReply,
}

/// The reply of a blocking command that finds no data in a context where it cannot block, such as a
/// transaction. An actual timeout always replies with a null array.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutReply {
    Null,
    NullArray,
    /// The command could have replied with a part of the data, so a null would be misleading.
    Refusal,
}

impl<'a> Cx<'a> {
    #[inline]
    pub fn new(keys: Keys<'a>, reply: Reply<'a>) -> Cx<'a> {
        /// The maximum size of a command's reply to a script, in bytes. A larger reply would exceed
        /// the Lua memory limit.
        const SCRIPT_REPLY_BYTES_MAX: usize = 1 << 30;
        let bytes_max = match keys.caller.is_script {
            true => SCRIPT_REPLY_BYTES_MAX,
            false => keys.keyspace.settings.reply_limit(keys.caller.is_subscriber),
        };
        keys.keyspace.counted_uses = CountedUses::default();
        Cx { keys, reply: reply.limited(bytes_max), wait: None }
    }

    /// Runs a command's handler, and makes the commands that it propagates one atomic group.
    #[inline(always)]
    pub fn run(
        &mut self,
        handler: impl FnOnce(&mut Cx, &Args) -> CommandResult,
        args: &Args,
    ) -> CommandResult {
        let first = self.keys.keyspace.propagated.len();
        let result = handler(self, args);
        self.keys.keyspace.propagated.join_from(first);
        result
    }

    /// Writes a long string as a bulk string, by reference if the reply's destination allows that.
    #[inline(never)]
    pub fn reply_shared(&mut self, string: Bytes) {
        if !self.keys.keyspace.allows_insertions {
            self.reply.bulk(&string);
        } else if let Some(offset) = self.reply.bulk_gap(string.len()) {
            self.keys.keyspace.insertions.push(offset, string);
        }
    }

    /// Records a request to block the client until `deadline` (Unix milliseconds, `None` for no
    /// timeout), because none of its keys has data. `timeout_reply` is sent instead where blocking
    /// is impossible, as in a transaction.
    ///
    /// The command must not have replied or changed anything, and must return right after this
    /// call. The node runs the command again when one of its keys becomes ready.
    pub fn wait(&mut self, deadline: Option<i64>, timeout_reply: TimeoutReply) {
        self.wait = Some(Wait { deadline, timeout_reply });
    }
}

impl TimeoutReply {
    pub fn write(self, reply: &mut Reply) {
        match self {
            TimeoutReply::Null => reply.null(),
            TimeoutReply::NullArray => reply.null_array(),
            TimeoutReply::Refusal => {
                reply.error(&Error::new("ERR this command cannot block in a transaction or script"))
            }
        }
    }
}
