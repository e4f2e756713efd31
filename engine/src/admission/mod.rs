//! Admission decides whether a command may run now, before it has changed anything.
//!
//! Redis checks a command and runs it in one step. Here a command may wait in between, for a lock or
//! the disk, and the node's role or slots can change meanwhile. Two rules keep that safe:
//!
//! - A command that has waited before it starts is checked again from the beginning.
//! - A transaction or script that has started is never refused halfway. Its later commands use its
//!   [`Permit`], or are checked against the [`PinnedState`] from its start.
//!
//! The checks run in this order:
//!
//! | Module | Refuses | Locks |
//! | --- | --- | --- |
//! | `redirect` | Commands on a replica, if the client follows redirections to the primary | None |
//! | `refusal` | Commands that the node's state forbids, such as writes on a replica; DEBUG | None |
//! | `crate::maxmemory` | Commands that need memory, if nothing can be evicted | None, because eviction takes its own |
//! | `slots` | Keys that another cluster node serves | The keys' stripes, to see which keys are here |
//!
//! `restrictions` stores the node's state for `refusal`. The last check returns an [`Admitted`]
//! command (`permit`), and the engine runs no other kind.

mod permit;
mod redirect;
mod refusal;
mod restrictions;
mod slots;

pub use permit::{Admitted, Permit, PinnedState};
pub use restrictions::Restrictions;
