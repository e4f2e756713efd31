//! Runs the scripts of a transaction that has not become a task, under that transaction's guard.

use std::rc::Rc;

use ringfort_commands::table::{Command, Handler};
use ringfort_store::{Fingerprint, KeySet};

use super::run::{Ended, finish};
use super::time_slices::{Request, ScriptRun, SliceOutcome};
use crate::admission::PinnedState;
use crate::conflicts::Progress;
use crate::execute::CommandContext;
use crate::node::Node;
use crate::unit::Unit;
use crate::worker::{Connection, Worker};

/// The progress and undeclared keys of those scripts, for the transaction's unit if it becomes a task.
pub struct InlineScripts {
    pinned: Rc<PinnedState>,
    /// Whether the node has stayed over `maxmemory` after evicting for the transaction.
    is_out_of_memory: bool,
    progress: Progress,
    /// Their undeclared keys. `None` if one has used the whole node.
    other_keys: Option<Vec<Fingerprint>>,
    /// The last one, if it has yielded.
    suspended: Option<ScriptRun>,
}

impl InlineScripts {
    pub fn new(pinned: Rc<PinnedState>, is_out_of_memory: bool) -> InlineScripts {
        InlineScripts {
            pinned,
            is_out_of_memory,
            progress: Progress::Repeatable,
            other_keys: Some(Vec::new()),
            suspended: None,
        }
    }

    /// Runs the first time slice of a script. Returns whether it has replied. Otherwise the
    /// transaction must become a task, and call [`InlineScripts::finish`].
    pub fn run<N: Node>(
        &mut self,
        worker: &mut Worker<N>,
        connection: &mut Connection<N>,
        command: &Command,
        context: CommandContext,
    ) -> bool {
        let Handler::Script(which) = command.spec.handler else {
            unreachable!("the command is a script");
        };
        let request = Request {
            which,
            command: *command,
            context,
            user: connection.session().restricted_user(),
            pinned: Some(&self.pinned),
            is_exclusive: true,
            wants_exclusive: false,
            out_of_memory: self.is_out_of_memory,
        };
        let mut run = match worker.begin_script(&request) {
            Ok(run) => run.expect("the transaction is exclusive"),
            Err(error) => {
                worker.count_refused_script(command, context, &error);
                worker.server_mut().command_stats_mut().error(error.0.as_bytes());
                connection.reply().error(&error);
                return true;
            }
        };
        let outcome = worker.step(&mut run, command, None);
        if run.progress.was_denied {
            worker.server().complete_acl_log_entries(connection);
        }
        self.progress = self.progress.max(run.progress.done);
        match (&mut self.other_keys, &mut run.progress.other_keys) {
            (Some(all), Some(own)) => all.append(own),
            _ => self.other_keys = None,
        }
        let SliceOutcome::Ended(outcome) = outcome else {
            self.suspended = Some(run);
            return false;
        };
        worker.count_script(&run, command, &outcome);
        connection.note_writes(false, run.progress.has_written);
        worker.finish_script(run);
        connection.reply_buffer().extend_from_slice(&outcome.reply);
        true
    }

    /// Adds the scripts' undeclared keys to `keys`. Returns `None` if they need all stripes.
    pub fn add_keys(&self, mut keys: KeySet) -> Option<KeySet> {
        keys.extend(self.other_keys.as_ref()?.iter().copied());
        Some(keys)
    }

    /// Tells the transaction's new `unit` what the scripts have done.
    pub fn report<N: Node>(&self, unit: &Unit<N>) {
        unit.note_progress(self.progress);
        if self.progress == Progress::Written {
            unit.client.note_write();
        }
    }

    pub fn has_suspended(&self) -> bool {
        self.suspended.is_some()
    }

    /// Runs the rest of the suspended script, like [`run_inside`](super::run_inside).
    pub async fn finish<N: Node>(self, unit: &mut Unit<N>, command: &Command<'_>) -> Option<Ended> {
        let mut run = self.suspended.expect("a script has yielded");
        run.progress.done = run.progress.done.max(unit.progress());
        finish(unit, run, command, SliceOutcome::Yielded).await.ok()
    }
}
