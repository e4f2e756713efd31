//! A connection's activity, counters and measured memory.

use std::mem::replace;

use ringfort_commands::table::{Handler, NodeCommand, Spec};
use ringfort_net::Sockets;

use super::{Connection, Wait};
use crate::connection::invalidations::Invalidations;
use crate::connection::peer_handler::Peers;
use crate::support::activity::Activity;

/// The request that a connection has started last.
#[derive(Clone, Copy)]
pub(crate) enum LastCommand {
    None,
    Http,
    Known(&'static Spec),
}

impl LastCommand {
    pub(super) fn is(self, which: NodeCommand) -> bool {
        let LastCommand::Known(spec) = self else { return false };
        matches!(spec.handler, Handler::Node(own) if own == which)
    }
}

/// The memory of connections that counts against `maxmemory`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Charge {
    pub own_bytes: usize,
    /// Long strings that are sent by reference, from a key or a message.
    pub referenced_bytes: usize,
}

impl std::ops::AddAssign for Charge {
    fn add_assign(&mut self, other: Charge) {
        self.own_bytes += other.own_bytes;
        self.referenced_bytes += other.referenced_bytes;
    }
}

impl<R: Peers> Connection<R> {
    #[inline]
    pub fn created_ms(&self) -> u64 {
        self.created_ms
    }

    #[inline]
    pub fn active_ms(&self) -> u64 {
        self.active_ms
    }

    #[inline]
    pub fn input_bytes(&self) -> u64 {
        self.input_bytes
    }

    pub(crate) fn output_bytes(&self) -> u64 {
        self.output_bytes
    }

    /// Returns the number of commands that have started. One that had to wait counts once.
    pub fn started_commands(&self) -> u64 {
        self.commands.saturating_sub(self.retries)
    }

    /// Records that the last command has to wait, and will be dispatched again.
    pub(crate) fn note_retry(&mut self) {
        self.retries += 1;
    }

    #[inline]
    pub fn last_command(&self) -> &'static str {
        match self.last_command {
            LastCommand::None => "NULL",
            LastCommand::Http => "http",
            LastCommand::Known(spec) => spec.name,
        }
    }

    #[inline]
    pub(crate) fn has_run_command(&self) -> bool {
        self.commands > 0
    }

    #[inline]
    pub(crate) fn note_command(&mut self, command: LastCommand) {
        self.commands += 1;
        self.last_command = command;
    }

    #[inline]
    pub(crate) fn note_active(&mut self, now_ms: u64) {
        self.active_ms = now_ms;
    }

    #[inline]
    pub(crate) fn note_received(
        &mut self,
        bytes: usize,
        now_ms: u64,
        activity: &mut Activity,
        sockets: &mut Sockets,
    ) {
        self.input_bytes += bytes as u64;
        self.active_ms = now_ms;
        // Reading in steps slows a connection down, and a replica must keep up with its primary
        // whatever its clients do. So only clients are read in steps.
        if activity.note_received(&mut self.activity, bytes) && self.kind.is_client() {
            sockets.read_in_steps(self.slot);
            ringfort_heap::avoid_next_huge_fault();
        }
    }

    /// Counts the connection as active if its peer has received more of the send in flight.
    pub(crate) fn note_send_progress(&mut self, progress: u64, now_ms: u64) {
        if replace(&mut self.send_progress, progress) != progress {
            self.active_ms = now_ms;
        }
    }

    #[inline]
    pub(crate) fn measured_bytes(&self) -> usize {
        self.measured_bytes
    }

    pub(crate) fn set_measured_bytes(&mut self, bytes: usize) {
        self.measured_bytes = bytes;
    }

    /// Returns the connection's memory that counts against `maxmemory`. Only clients are charged.
    pub fn charge(&self) -> Charge {
        if !self.kind.is_client() {
            return Charge::default();
        }
        let mut bytes = size_of_val(self) + self.session.memory_bytes();
        // Input that the server has postponed is not charged, or it would cause evictions. A server
        // that runs one command at a time would have left that input in the kernel.
        if !self.wait.defers_input() {
            bytes += self.input.capacity();
        }
        // Invalidations can be larger than the evicted keys, so charging them would make each
        // eviction cause others. Output that contains any is not charged.
        if !self.invalidations().is_some_and(Invalidations::are_unsent) {
            let held_bytes = self.held_pushes.as_deref().map_or(0, Vec::capacity);
            bytes += self.output.capacity() + self.sending_capacity as usize + held_bytes;
        }
        let referenced_bytes = self.inserted_bytes()
            + self.sending_bytes.saturating_sub(self.sending_capacity as usize);
        Charge {
            own_bytes: bytes.min(u32::MAX as usize),
            referenced_bytes: referenced_bytes.min(u32::MAX as usize),
        }
    }

    /// Replaces the connection's part of `total` with `charge`.
    pub(crate) fn replace_charge(&mut self, charge: Charge, total: &mut Charge) {
        *total += charge;
        total.own_bytes -= replace(&mut self.charged_own_bytes, charge.own_bytes as u32) as usize;
        total.referenced_bytes -=
            replace(&mut self.charged_referenced_bytes, charge.referenced_bytes as u32) as usize;
    }

    /// Returns the memory held for a client that has been inactive for a second: a subscriber's
    /// unsent messages, or another client's incomplete command.
    pub(crate) fn stalled_bytes(&self, now_ms: u64) -> usize {
        const STALL_MS: u64 = 1000;
        if !self.kind.is_client() || now_ms < self.active_ms + STALL_MS {
            return 0;
        }
        if self.is_subscriber() {
            return self.unsent_output_bytes() + self.sending_bytes;
        }
        if self.wait == Wait::None { self.input.len() } else { 0 }
    }
}
