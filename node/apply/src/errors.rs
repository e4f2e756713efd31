//! Handles a command from the primary or from an AOF that fails on this node.
//!
//! | error | primary's stream | AOF |
//! | --- | --- | --- |
//! | a write with unknown syntax or payload | breaks the link | stops the load |
//! | a write whose cold value is unreadable | breaks the link, for a full sync | stops the load |
//! | any other, on a replica that evicts | evicts the command's keys | evicts the command's keys |
//! | any other of a write, from a later release | breaks the link | stops the load, for JSON |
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
use ringfort_core::propagation::doubts::Doubts;
use ringfort_engine::CommandContext;
use ringfort_process::temporary_files;
use ringfort_resp::error::{Error, ErrorKind};
use ringfort_resp::log_text;

use crate::Context;
use crate::eviction::{drop_keys_of_failed, may_lack_keys};

/// One worker's state for errors of replicated commands.
#[derive(Default)]
pub(crate) struct StreamErrors {
    /// The error of a replicated command that must break the replication link. A command handler
    /// cannot reach the connection, so the link picks this up before it runs or logs anything else.
    pending: Option<FatalError>,
    /// A validator that checks replicated commands without applying them. Created on first use.
    dry_run: Option<Box<DryRun>>,
}

/// The reason why a stream cannot be applied further.
#[derive(Debug)]
pub struct FatalError {
    /// The explanation for the operator.
    pub reason: String,
    /// Other commands of the failed one's transaction or [plan](crate::plans) have been applied.
    pub is_partial: bool,
    /// Whether the command came from an AOF. During DEBUG LOADAOF a worker has both an AOF and a
    /// link to the primary, and neither may take the other's error.
    is_file: bool,
}

impl From<String> for FatalError {
    fn from(reason: String) -> FatalError {
        FatalError { reason, is_partial: false, is_file: false }
    }
}

/// Hands the link an error that a worker had while it applied its partition of a plan of this many
/// `commands`. The link's offset returns to the start of the plan.
pub(crate) fn note_failed_plan(cx: &mut impl Context, error: FatalError, commands: u64) {
    let reason = format!("{}. It is one of the next {commands} writes", error.reason);
    let error = FatalError { reason, is_partial: true, ..error };
    cx.stream_mut().errors.pending = Some(error);
}

impl StreamErrors {
    pub(crate) fn take_pending(&mut self) -> Option<FatalError> {
        self.pending.take()
    }

    fn dry_run(&mut self, command: &Command) -> Result<(), Error> {
        self.dry_run.get_or_insert_default().check(command)
    }

    /// Checks by a dry run that a replicated command with options or a payload can be applied,
    /// before it is queued for EXEC. Other commands pass. The error says why it cannot be applied.
    pub(crate) fn validate_queued(&mut self, command: &Command) -> Result<(), String> {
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
    cx: &mut impl Context,
    command: &Command,
    context: &CommandContext,
    error: &Error,
) {
    if error.kind() == ErrorKind::UnreadableValue {
        return note_unreadable(cx, command.spec, error);
    }
    let is_malformed = cx.stream_mut().errors.dry_run(command).is_err();
    let is_unsupported = is_malformed || is_unsupported_write(command.spec, error.kind());
    if !is_unsupported && may_lack_keys(cx) {
        return drop_keys_of_failed(cx, command, context);
    }
    // The text may quote an argument. Log it as a reply would show it.
    let text = error.0.replace(['\r', '\n'], " ");
    handle_primary_error(cx, command.spec, &text, is_unsupported);
}

/// Handles a command from the primary or the AOF, other than a key command, that has failed
/// with `error`. An unsupported write ends the link or the load; other errors follow
/// `propagation-error-behavior`. A script's failure is ignored on a replica that evicts.
#[cold]
pub fn note_primary_error(cx: &mut impl Context, spec: &Spec, error: &Error) {
    // Redis up to version 6 replicates whole scripts, which may fail on an evicted key too.
    if matches!(spec.handler, Handler::Script(_)) && may_lack_keys(cx) {
        return;
    }
    handle_primary_error(cx, spec, &error.0, is_unsupported_write(spec, error.kind()));
}

/// Ends the link or the load, because a write needs a cold value that cannot be read. Repeating the
/// write would fail again, so a replica must replace its data with a full sync.
fn note_unreadable(cx: &mut impl Context, spec: &Spec, error: &Error) {
    let is_file = cx.stream().shared.is_file.load(Relaxed);
    if !is_file {
        cx.history().update(|history| history.mark_inconsistent());
    }
    let reason = format!("the command '{}' cannot be applied: {}", spec.name, error.0);
    cx.stream_mut().errors.pending.get_or_insert(FatalError { reason, is_partial: true, is_file });
}

fn handle_primary_error(cx: &mut impl Context, spec: &Spec, text: &str, is_unsupported: bool) {
    let name = spec.name;
    let is_file = cx.stream().shared.is_file.load(Relaxed);
    if !is_file {
        cx.stream().shared.unexpected_errors.fetch_add(1, Relaxed);
    }
    // The primary counts a synchronous member's acknowledgement as a copy of the write. So a member
    // must stop at a write that has failed, instead of skipping and acknowledging it.
    let is_required = !is_file && cx.is_member() && spec.flags.contains(Flags::WRITE);
    if is_unsupported || is_required || may_differ_in_later_release(cx, spec) {
        // The other writes of the transaction or plan cannot be undone. Its stripes are still
        // locked, so marking the data as inconsistent here keeps clients from seeing them.
        if !is_file && cx.is_inside() {
            cx.history().update(|history| history.mark_inconsistent());
        }
        let reason = unsupported(spec, text);
        cx.stream_mut().errors.pending.get_or_insert(FatalError { is_file, ..reason.into() });
        return;
    }
    let settings = &cx.config().replication;
    let is_fatal = match settings.propagation_error_behavior {
        PropagationError::Ignore => false,
        // A writable replica's own clients may have caused the error.
        PropagationError::Panic => is_file || settings.replica_read_only,
        PropagationError::PanicOnReplicas => !is_file && settings.replica_read_only,
    };
    if is_file && is_fatal {
        let reason = format!("'{name}' failed, and propagation-error-behavior is panic: {text}");
        cx.stream_mut().errors.pending.get_or_insert(FatalError { is_file, ..reason.into() });
    } else if is_file {
        ringfort_server::warning!("Skipping the command '{name}' in the AOF, which failed: {text}");
    } else {
        ringfort_server::warning!(
            "{} This replica is sending an error to its master: '{text}' after processing the \
             command '{name}'",
            log_text::CRITICAL
        );
        if is_fatal {
            ringfort_server::warning!("Exiting, as propagation-error-behavior requires.");
            temporary_files::exit(1);
        }
    }
}

/// Whether a write may have failed only because this node lacks the behaviour of a later release.
fn may_differ_in_later_release(cx: &impl Context, spec: &Spec) -> bool {
    // A writable replica's own clients may have caused the error.
    if !spec.flags.contains(Flags::WRITE) || !cx.config().replication.replica_read_only {
        return false;
    }
    let doubts = cx.keyspace().settings.doubts;
    match spec.name.split_once('.') {
        None => doubts.contains(Doubts::LATER_SERVER),
        Some(("json", _)) => doubts.contains(Doubts::LATER_JSON),
        // Other modules also replicate writes that have failed, such as BF.ADD to a full filter.
        Some(_) => false,
    }
}

/// Takes the error of the last command or plan, if it must end the stream. `is_file` selects the
/// AOF's errors or those of the primary's stream. `was_exec` returns whether the command was an
/// EXEC, which may have applied a part of its transaction.
#[inline]
pub fn take_fatal(
    cx: &mut impl Context,
    is_file: bool,
    was_exec: impl FnOnce() -> bool,
) -> Option<FatalError> {
    let error = cx.stream_mut().errors.pending.take_if(|error| error.is_file == is_file)?;
    Some(FatalError { is_partial: error.is_partial || was_exec(), ..error })
}

fn unsupported(spec: &Spec, text: &str) -> String {
    format!(
        "the command '{}' cannot be applied, probably because another release or kind of server \
         wrote it: {text}",
        spec.name
    )
}
