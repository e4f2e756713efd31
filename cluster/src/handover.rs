//! The steps that the source of a slot migration takes from sending its first key to the grant,
//! which allows the target to claim the slots. [`Machine`](crate::machine::Machine) starts the
//! migration, and continues it from the grant.
//!
//! The code that copies the keys (`node/migration`) owns this state machine. It performs each
//! [`Step`] to its end before it asks for the next one, and fails the migration if a step fails.

use crate::machine::MigrationStage;

/// How long writes may be paused before the grant. The target normally needs a few milliseconds.
const PAUSE_MS: u64 = 5_000;

/// Steps before which tests can halt a slot migration (DEBUG SLOTMIGRATION).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Halts {
    pub before_pause: bool,
    pub before_grant: bool,
}

/// Everything that a handover can wait for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Signals {
    pub halts: Halts,
    /// The number of [`EndCopy`](crate::machine::Action::EndCopy) actions performed so far. Only
    /// one migration at a time may pause writes. It keeps that permission until it ends, and its
    /// end always causes such an action. So a refused migration asks again when this number
    /// changes.
    pub ended_copies: u64,
}

/// The next thing that the source of a slot migration must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send every key once.
    SendSnapshot,
    /// Send changes until few are left, or none if writes are paused.
    CatchUp,
    /// Ask [`may_hold_writes`](crate::machine::Machine::may_hold_writes), and pass its answer to
    /// [`Handover::handle_pause_permission`].
    RequestPause,
    /// Wait in this stage until the [`Signals`] change, and then catch up. It may end early.
    Wait(MigrationStage),
    /// Pause writes on all workers, and let the running ones finish.
    PauseWrites { until_ms: u64 },
    /// Wait until the log is committed. Otherwise a primary that has been replaced without knowing
    /// it would hand over outdated keys.
    ConfirmCommit,
    /// Have the target confirm that it has everything.
    SendReady,
    /// Make the pause indefinite, because the target may own the slots from now on, and then call
    /// [`slots_copied`](crate::machine::Machine::slots_copied). Fail if any worker has reached
    /// `until_ms`, because it may have accepted writes. This is the last step.
    Grant { until_ms: u64 },
}

/// The source's progress through the [`Step`]s of one slot migration.
#[derive(Debug, Default)]
pub struct Handover {
    last: Option<Step>,
    /// [`Signals::ended_copies`] from before the last request to pause writes. The migration that
    /// caused a refusal may end before the refusal arrives. A count that was read later would
    /// include that end, and this migration would wait for another.
    requested_at: Option<u64>,
    may_pause: bool,
    paused_until_ms: Option<u64>,
}

impl Handover {
    /// Records the answer to [`Step::RequestPause`]: whether this migration may pause writes now.
    pub fn handle_pause_permission(&mut self, may_pause: bool) {
        self.may_pause = may_pause;
    }

    /// Returns the next step, after the last one has succeeded.
    pub fn next_step(&mut self, now_ms: u64, signals: Signals) -> Step {
        let Signals { halts, ended_copies } = signals;
        let step = match (self.last, self.paused_until_ms) {
            (None, _) => Step::SendSnapshot,
            (Some(Step::SendSnapshot | Step::PauseWrites { .. }), _) => Step::CatchUp,
            (_, None) if self.may_pause => {
                Step::PauseWrites { until_ms: *self.paused_until_ms.insert(now_ms + PAUSE_MS) }
            }
            (_, None) if halts.before_pause || self.requested_at == Some(ended_copies) => {
                Step::Wait(MigrationStage::Following)
            }
            (_, None) => {
                self.requested_at = Some(ended_copies);
                Step::RequestPause
            }
            (Some(Step::CatchUp), Some(_)) => Step::ConfirmCommit,
            (Some(Step::ConfirmCommit), Some(_)) => Step::SendReady,
            (_, Some(_)) if halts.before_grant => Step::Wait(MigrationStage::Holding),
            (_, Some(until_ms)) => Step::Grant { until_ms },
        };
        *self.last.insert(step)
    }
}

#[cfg(test)]
mod tests {
    use super::MigrationStage::{Following, Holding};
    use super::Step::*;
    use super::*;

    const NOW_MS: u64 = 1_000;
    const PAUSE: Step = PauseWrites { until_ms: NOW_MS + PAUSE_MS };
    const GRANT: Step = Grant { until_ms: NOW_MS + PAUSE_MS };

    #[track_caller]
    fn check(handover: &mut Handover, signals: Signals, expected: &[Step]) {
        let steps: Vec<_> = expected.iter().map(|_| handover.next_step(NOW_MS, signals)).collect();
        assert_eq!(steps, expected);
    }

    fn ended(ended_copies: u64) -> Signals {
        Signals { halts: Halts::default(), ended_copies }
    }

    fn halted(before_pause: bool, before_grant: bool) -> Signals {
        Signals { halts: Halts { before_pause, before_grant }, ended_copies: 0 }
    }

    fn after_request(may_pause: bool) -> Handover {
        let mut handover = Handover::default();
        check(&mut handover, ended(0), &[SendSnapshot, CatchUp, RequestPause]);
        handover.handle_pause_permission(may_pause);
        handover
    }

    #[test]
    fn the_last_writes_are_sent_and_committed_before_the_grant() {
        let steps = [PAUSE, CatchUp, ConfirmCommit, SendReady, GRANT];
        check(&mut after_request(true), ended(0), &steps);
    }

    #[test]
    fn a_refused_pause_is_requested_again_only_after_a_copy_has_ended() {
        let mut handover = after_request(false);
        check(&mut handover, ended(0), &[Wait(Following); 2]);
        check(&mut handover, ended(1), &[RequestPause]);
        handover.handle_pause_permission(true);
        check(&mut handover, ended(1), &[PAUSE]);
    }

    #[test]
    fn an_end_that_overtakes_the_refusal_is_not_missed() {
        check(&mut after_request(false), ended(1), &[RequestPause]);
    }

    #[test]
    fn a_halted_handover_does_not_ask_to_pause() {
        let mut handover = Handover::default();
        check(&mut handover, halted(true, false), &[SendSnapshot, CatchUp, Wait(Following)]);
        check(&mut handover, ended(0), &[RequestPause]);
    }

    #[test]
    fn a_halt_before_the_grant_does_not_extend_the_pause() {
        let mut handover = after_request(true);
        let steps = [PAUSE, CatchUp, ConfirmCommit, SendReady, Wait(Holding), Wait(Holding)];
        check(&mut handover, halted(true, true), &steps);
        assert_eq!(handover.next_step(NOW_MS + 2 * PAUSE_MS, ended(0)), GRANT);
    }
}
