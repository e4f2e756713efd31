//! Handles a command from the primary or from an AOF that fails on this node.
//!
//! | error | primary's stream | AOF |
//! | --- | --- | --- |
//! | a write with unknown syntax or payload | breaks the link | stops the load |
//! | any other, on a replica that evicts | evicts the command's keys | evicts the command's keys |
//! | any other, by default | is logged and skipped | is logged and skipped |
//! | any other, with `propagation-error-behavior panic` | ends a read-only replica | stops the load |
//!
//! The offset never includes a command that broke the link, so the write is never acknowledged.
//! Commands of a transaction that have options are validated when they are queued. If a
//! transaction, or a batch on several workers, still fails halfway, the data matches no offset, and
//! the replica discards its replication ID so that the next link makes a full sync. It also
//! refuses reads and promotion until then.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::handlers::dry_run::{DryRun, has_options_or_payload, is_unsupported_write};
use ringfort_commands::table::{Command, Flags, Handler, Spec};
use ringfort_config::PropagationError;
use ringfort_engine::Context;
use ringfort_process::temporary_files;
use ringfort_resp::error::Error;

use crate::persistence::Loading;
use crate::replication::eviction::{drop_keys_of_failed, may_lack_keys};
use crate::replication::link::break_link;
use crate::worker::{Connection, Worker};

/// One worker's state for errors of replicated commands.
#[derive(Default)]
pub struct StreamErrors {
    /// The error of a replicated command that must break the replication link. A command handler
    /// cannot reach the connection, so the link picks this up before it runs or logs anything else.
    pending: Option<FatalError>,
    /// A validator that checks replicated commands without applying them. Created on first use.
    dry_run: Option<Box<DryRun>>,
}

/// An error of a command from the primary or the AOF that must end the replication link or the
/// replay.
pub(super) struct FatalError {
    reason: String,
    /// Whether the command came from the AOF. During DEBUG LOADAOF a worker can have both a link
    /// for the AOF and one to the primary.
    is_file: bool,
    /// Other workers have applied later commands, in the same [plan](super::parallel).
    is_in_plan: bool,
}

/// Hands the link an error that another worker had while it applied its share of a plan of this
/// many `commands`. The link's offset returns to the start of the plan.
pub(super) fn note_failed_plan(worker: &mut Worker, error: FatalError, commands: u64) {
    let reason = format!("{}. It is one of the next {commands} writes", error.reason);
    let error = FatalError { reason, is_in_plan: true, ..error };
    worker.node_mut().replication.errors.pending = Some(error);
}

impl StreamErrors {
    pub(super) fn take_pending(&mut self) -> Option<FatalError> {
        self.pending.take()
    }

    fn dry_run(&mut self, command: &Command) -> Result<(), Error> {
        self.dry_run.get_or_insert_default().check(command)
    }

    /// Checks by a dry run that a replicated command with options or a payload can be applied,
    /// before it is queued for EXEC. Other commands pass. The error says why it cannot be applied.
    pub(super) fn validate_queued(&mut self, command: &Command) -> Result<(), String> {
        if !has_options_or_payload(command) {
            return Ok(());
        }
        self.dry_run(command).map_err(|error| unsupported(command.spec, &error.0))
    }
}

/// Handles a key command from the primary or the AOF that has failed with `error`. An
/// unsupported write ends the link or the load. Otherwise a replica that evicts drops the
/// command's keys, and any other node follows `propagation-error-behavior`.
#[cold]
pub fn note_primary_key_error(
    worker: &mut Worker,
    command: &Command,
    context: &Context,
    error: &Error,
) {
    let is_malformed = worker.node_mut().replication.errors.dry_run(command).is_err();
    let is_unsupported = is_malformed || is_unsupported_write(command.spec, error.kind());
    if !is_unsupported && may_lack_keys(worker) {
        return drop_keys_of_failed(worker, command, context);
    }
    // The text may quote an argument. Log it as a reply would show it.
    let text = error.0.replace(['\r', '\n'], " ");
    handle_primary_error(worker, command.spec, &text, is_unsupported);
}

/// Handles a command from the primary or the AOF, other than a key command, that has failed
/// with `error`. An unsupported write ends the link or the load; other errors follow
/// `propagation-error-behavior`. A script's failure is ignored on a replica that evicts.
#[cold]
pub fn note_primary_error(worker: &mut Worker, spec: &Spec, error: &Error) {
    // Redis up to version 6 replicates whole scripts, which may fail on an evicted key too.
    if matches!(spec.handler, Handler::Script(_)) && may_lack_keys(worker) {
        return;
    }
    handle_primary_error(worker, spec, &error.0, is_unsupported_write(spec, error.kind()));
}

fn handle_primary_error(worker: &mut Worker, spec: &Spec, text: &str, is_unsupported: bool) {
    let name = spec.name;
    let shared = &worker.node().shared;
    let is_loading = shared.persistence.loading.mode.load(Relaxed) != Loading::NO;
    let is_file = is_loading && !shared.replication.is_syncing.load(Relaxed);
    if !is_file {
        shared.replication.counters.unexpected_errors.fetch_add(1, Relaxed);
    }
    // A synchronous member must not acknowledge a write that it has skipped.
    let is_required =
        !is_file && shared.synchronous.is_member() && spec.flags.contains(Flags::WRITE);
    if is_unsupported || is_required {
        // The transaction's or plan's stripes are still locked, so no client has seen its writes.
        if !is_file && worker.is_inside() {
            shared.history.update(|it| it.mark_inconsistent());
        }
        let reason = unsupported(spec, text);
        worker.node_mut().replication.errors.pending.get_or_insert(FatalError {
            reason,
            is_file,
            is_in_plan: false,
        });
        return;
    }
    let settings = &worker.node().config.replication;
    let is_fatal = match settings.propagation_error_behavior {
        PropagationError::Ignore => false,
        // A writable replica's own clients may have caused the error.
        PropagationError::Panic => is_file || settings.replica_read_only,
        PropagationError::PanicOnReplicas => !is_file && settings.replica_read_only,
    };
    if is_file && is_fatal {
        let reason = format!("'{name}' failed, and propagation-error-behavior is panic: {text}");
        worker.node_mut().replication.errors.pending.get_or_insert(FatalError {
            reason,
            is_file,
            is_in_plan: false,
        });
    } else if is_file {
        ringfort_server::warning!("Skipping the command '{name}' in the AOF, which failed: {text}");
    } else {
        ringfort_server::warning!(
            "== CRITICAL == This replica is sending an error to its master: '{text}' after \
             processing the command '{name}'"
        );
        if is_fatal {
            ringfort_server::warning!("Exiting, as propagation-error-behavior requires.");
            temporary_files::exit(1);
        }
    }
}

/// Closes the replication link if its last command failed in a way that requires it, and
/// excludes that command from the replication offset. Returns whether it did. After a
/// half-applied transaction it also discards the replication ID, which forces a full sync.
#[inline]
pub(super) fn break_link_after_error(worker: &mut Worker, connection: &mut Connection) -> bool {
    let link = connection.kind_mut().link_mut().filter(|link| link.is_streaming());
    let Some(link) = link else { return false };
    let error =
        worker.node_mut().replication.errors.pending.take_if(|it| it.is_file == link.is_file());
    let Some(FatalError { reason, is_file, is_in_plan }) = error else { return false };
    link.cursor.handle_failure();
    let is_half_applied = !is_file && (is_in_plan || connection.last_command() == "exec");
    break_link(worker, connection.index(), connection, &reason);
    if is_half_applied {
        ringfort_server::warning!(
            "A transaction or batch was applied only in part. A full sync is required."
        );
        worker.node().shared.history.update(|it| it.lose_data(ringfort_process::random::replid()));
        worker.node().shared.synchronous.machine().handle_data_lost();
    }
    true
}

fn unsupported(spec: &Spec, text: &str) -> String {
    format!(
        "the command '{}' cannot be applied, probably because a newer server wrote it: {text}",
        spec.name
    )
}
