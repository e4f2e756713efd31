//! What persistence and replication both build on: the [`history`] of a node's data, and applying
//! a stream of commands from a primary or an AOF.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`filter`] | whether a command of the stream runs, is skipped, or ends the stream |
//! | [`errors`], [`eviction`] | what happens when one fails |
//! | [`plans`] | applies a part of the stream on several workers |
//! | [`applier`] | applies a stream that has no connection |
//! | [`hold`] | stops the primary's stream, so that the data matches the log |

#![forbid(unsafe_code)]

pub mod applier;
pub mod errors;
pub mod eviction;
pub mod filter;
pub mod history;
pub mod hold;
pub mod plans;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64};

use ringfort_cluster::slots::SlotSet;
use ringfort_commands::table::{Command, OwnedCommand};
use ringfort_config::Config;
use ringfort_engine::cold::ReadSet;
use ringfort_engine::{CommandContext, KeyAccess, Prepared};
use ringfort_resp::Batch;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_server::Handle;
use ringfort_server::facts::Version;

use crate::errors::StreamErrors;
use crate::history::History;

/// All that this crate can reach of a worker.
pub trait Context: KeyAccess + Host<<Self as KeyAccess>::Node> {}

impl<C: KeyAccess + Host<C::Node>> Context for C {}

/// What the node `N` provides on its workers.
pub trait Host<N>: Sized {
    /// Returns this worker's version of the configuration.
    fn config(&self) -> &Arc<Version<Config>>;

    /// Returns the node's history, which all workers share.
    fn history(&self) -> &Arc<History>;

    /// Returns this worker's state of the stream.
    fn stream(&self) -> &Stream;

    /// Like [`Self::stream`], but mutable.
    fn stream_mut(&mut self) -> &mut Stream;

    /// Returns whether this node belongs to a synchronous shard.
    fn is_member(&self) -> bool;

    /// Returns whether a transaction, script or plan is running.
    fn is_inside(&self) -> bool;

    /// Returns whether any client runs MONITOR.
    fn has_monitors(&self) -> bool;

    /// Parses the argument of SELECT.
    fn database_named(&self, name: &[u8]) -> Result<usize, Error>;

    /// Returns `args` under the command's original name, if `rename-command` has changed it.
    fn original_name(&self, args: &Args) -> Option<OwnedArgs>;

    /// Looks up the commands of `batch`, and prefetches their keys.
    fn look_up(
        &mut self,
        database: usize,
        batch: &Batch,
        bytes: &[u8],
        prepared: &mut Vec<Prepared>,
    );

    /// See [`ringfort_engine::Worker::apply_command`].
    fn apply_command(
        &mut self,
        context: CommandContext,
        command: Command,
        prepared: &Prepared,
        reply: &mut Vec<u8>,
    );

    /// Loads the values that a key command needs, unless that has to wait or fails.
    fn try_load(&mut self, context: CommandContext, command: &Command) -> bool;

    /// See [`ringfort_engine::Worker::read_ahead`].
    fn read_ahead(&mut self, input: &[u8], context: CommandContext) -> ReadSet;

    /// See [`ringfort_engine::apply_unit`].
    fn apply_unit(
        cx: &Handle<Self>,
        context: CommandContext,
        commands: Vec<OwnedCommand>,
    ) -> impl Future<Output = ()>;

    /// Deletes the keys of `slots`, and propagates that.
    fn drop_keys(cx: &Handle<Self>, slots: &SlotSet) -> impl Future<Output = ()>;
}

/// One worker's state of the stream.
pub struct Stream {
    /// The part of the state that all workers share.
    pub shared: Arc<SharedStream>,
    /// The database selected at the end of a replica's log. Used only on worker 0.
    pub database: usize,
    /// Whether commands of the stream have started, and are not yet in the log. Used only on
    /// worker 0.
    pub is_applying: bool,
    errors: StreamErrors,
}

/// The state of the stream that all workers share.
#[derive(Default)]
pub struct SharedStream {
    /// Whether the commands come from an AOF. The primary's stream is held meanwhile.
    is_file: AtomicBool,
    /// The bits of the doubts about the primary, and about the writer of the last loaded AOF.
    primary_doubts: AtomicU16,
    file_doubts: AtomicU16,
    /// The number of commands that were applied in plans.
    pub parallel_commands: AtomicU64,
    /// The number of commands from the primary that failed on this node.
    pub unexpected_errors: AtomicU64,
}

impl Stream {
    /// Creates a worker's state, with database 0 selected.
    pub fn new(shared: Arc<SharedStream>) -> Stream {
        Stream { shared, database: 0, is_applying: false, errors: StreamErrors::default() }
    }
}
