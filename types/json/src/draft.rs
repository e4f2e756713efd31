//! The changes of one command to a document, which take effect together or not at all.
//!
//! One change, which is the usual case, is kept until the end and then made in place. More are made
//! on a copy that shares everything else with the document.

use ringfort_core::command::{cost, growth};
use ringfort_resp::error::{CommandResult, Error};

use crate::path::{Hop, TOO_COSTLY};
use crate::propagation::{Effects, Propagation};
use crate::value::{Change, DEPTH_MAX, Node, Value};

/// A change would grow a document or a string beyond its limit in bytes.
pub const TOO_LARGE: Error =
    Error::state("ERR JSON document exceeds maximum allowed size (proto-max-bulk-len)");
/// A change would nest containers more deeply than [`DEPTH_MAX`].
pub const TOO_DEEP: Error = Error::new("ERR recursion limit exceeded");

/// The time to rewrite a run.
pub const CHANGE_NS: usize = 1500;
const FREED_BYTES_PER_NS: usize = 32;

/// The time to copy the lists of runs and the indexes of a document, and not the runs themselves.
const SHARED_BYTES_PER_NS: usize = 32;

/// The bounds on the changes of one command.
#[derive(Clone, Copy)]
pub struct Limits {
    /// The memory to which a change may grow the document.
    pub bytes_max: usize,
    /// The estimated time of all changes. A path can select a large value many times.
    pub ns_max: usize,
}

impl Limits {
    /// Bounds neither size nor time. The limit of nesting and the thread's cost limit still apply.
    pub const NONE: Limits = Limits { bytes_max: usize::MAX, ns_max: usize::MAX };

    /// Checks the estimated time of all changes of a command. Fails with [`TOO_COSTLY`] above
    /// `ns_max`, and as [`cost::check`] does above the thread's limit.
    pub fn check_time(self, ns: usize) -> CommandResult {
        if ns > self.ns_max { Err(TOO_COSTLY) } else { cost::check(ns, 1) }
    }
}

/// Collects changes without touching the document. Dropping it discards them.
pub struct Draft<'a> {
    original: &'a Value,
    edits: Edits,
    limits: Limits,
    spent_ns: usize,
    /// What the changes after the first have added. Only that can exceed the size of the command.
    repeated_bytes: usize,
    /// The changes that were made on the copy, if the write is propagated.
    effects: Option<Effects>,
}

/// The outcome of a draft.
#[derive(Default)]
pub struct Edits {
    copy: Option<Value>,
    /// The last change, with the positions that lead to its value.
    pending: Option<(Vec<usize>, Change)>,
}

impl Edits {
    /// Whether the draft has recorded no change.
    pub fn is_empty(&self) -> bool {
        self.copy.is_none() && self.pending.is_none()
    }

    /// Makes the changes in `root`, which must be the draft's original.
    pub fn commit(self, root: &mut Value) {
        if let Some(copy) = self.copy {
            *root = copy;
        }
        if let Some((path, change)) = self.pending {
            root.apply(&path, change);
        }
    }
}

/// Whether `change` keeps within the limit of nesting, at a depth of `hops`.
fn fits(hops: usize, change: &Change) -> bool {
    let above = hops + usize::from(!matches!(change, Change::Replace(_)));
    // The parser has checked a value that becomes the root.
    above == 0 || change.values().iter().all(|value| above + value.node().depth() <= DEPTH_MAX)
}

impl<'a> Draft<'a> {
    /// Starts a draft that records nothing for propagation. It copies nothing yet.
    pub fn new(original: &'a Value, limits: Limits) -> Draft<'a> {
        Draft {
            original,
            edits: Edits::default(),
            limits,
            spent_ns: 0,
            repeated_bytes: 0,
            effects: None,
        }
    }

    /// Prepares for [`Draft::finish_write`], if the write `is_propagated`.
    pub fn recording(self, is_propagated: bool) -> Draft<'a> {
        let effects = if is_propagated { Some(Effects::default()) } else { None };
        Draft { effects, ..self }
    }

    /// Returns the document as it was before any change.
    pub fn original(&self) -> Node<'a> {
        self.original.node()
    }

    /// Returns the changes, for a caller that propagates the write by other means.
    pub fn finish(self) -> Edits {
        self.edits
    }

    /// Like [`Draft::finish`], but also decides how to propagate the changes. `is_common` tells
    /// whether the client's command can stand for a single one.
    pub fn finish_write(
        mut self,
        is_common: impl FnOnce(&Change) -> bool,
    ) -> Result<(Edits, Propagation), Error> {
        if self.effects.is_some()
            && let Edits { copy: None, pending: Some((path, change)) } = &self.edits
            && is_common(change)
        {
            let replaces_root = path.is_empty() && matches!(change, Change::Replace(_));
            return Ok((self.edits, Propagation { effects: None, replaces_root }));
        }
        self.record_pending()?;
        let Some(effects) = self.effects.take() else {
            return Ok((self.edits, Propagation::default()));
        };
        if effects.needs_result() {
            self.flush()?;
        }
        let propagation = effects.finish(self.current())?;
        Ok((self.edits, propagation))
    }

    /// Returns the document with all changes but the pending one.
    fn current(&self) -> Node<'_> {
        self.edits.copy.as_ref().unwrap_or(self.original).node()
    }

    fn record_pending(&mut self) -> CommandResult {
        let Some(effects) = &mut self.effects else { return Ok(()) };
        let Some((path, change)) = &self.edits.pending else { return Ok(()) };
        effects.record(self.edits.copy.as_ref().unwrap_or(self.original).node(), path, change)
    }

    /// Makes the pending change on the copy.
    fn flush(&mut self) -> CommandResult {
        let Some((path, change)) = self.edits.pending.take() else { return Ok(()) };
        if self.edits.copy.is_none() {
            self.spent_ns += self.original.node().memory_bytes() / SHARED_BYTES_PER_NS;
            self.limits.check_time(self.spent_ns)?;
        }
        self.edits.copy.get_or_insert_with(|| self.original.clone()).apply(&path, change);
        Ok(())
    }

    /// Calls `decide` with the value that `hops` now lead to, and records the change that it
    /// returns. Returns `None` if there is no such value any more. Fails with the error of
    /// `decide`, [`TOO_DEEP`], [`TOO_LARGE`], or as [`Limits::check_time`] does.
    pub fn change<R>(
        &mut self,
        hops: &[Hop],
        decide: impl FnOnce(Node) -> Result<(Option<Change>, R), Error>,
    ) -> Result<Option<R>, Error> {
        if self.edits.pending.is_some() {
            self.record_pending()?;
            self.flush()?;
        }
        let Edits { copy, pending } = &mut self.edits;
        let root = copy.as_ref().unwrap_or(self.original).node();
        let mut node = root;
        let mut path = Vec::with_capacity(hops.len());
        for hop in hops {
            let Some((position, child)) = hop.follow(node) else { return Ok(None) };
            path.push(position);
            node = child;
        }
        let (change, result) = decide(node)?;
        self.spent_ns += CHANGE_NS;
        if let Some(change) = change {
            let added: usize =
                change.values().iter().map(|value| value.node().memory_bytes()).sum();
            self.spent_ns += added;
            self.limits.check_time(self.spent_ns)?;
            if !fits(hops.len(), &change) {
                return Err(TOO_DEEP);
            }
            let replaced = if let Change::Replace(_) = change { node.memory_bytes() } else { 0 };
            if added > replaced && root.memory_bytes() + added - replaced > self.limits.bytes_max {
                return Err(TOO_LARGE);
            }
            if copy.is_some() {
                self.repeated_bytes += added.saturating_sub(replaced);
                growth::reserve(self.repeated_bytes)?;
            }
            let dropped = match &change {
                Change::Remove(position) => {
                    node.item(*position).map_or(0, |item| item.value.memory_bytes())
                }
                Change::Keep(range) => {
                    node.memory_bytes() / node.len().max(1) * (node.len() - range.len())
                }
                _ => replaced,
            };
            self.spent_ns += dropped / FREED_BYTES_PER_NS;
            *pending = Some((path, change));
        }
        self.limits.check_time(self.spent_ns)?;
        Ok(Some(result))
    }
}
