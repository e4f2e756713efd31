//! The resources that a connection's next command owns while it waits, such as values read from the
//! disk tier or a permit to compute.

use std::any::Any;
use std::collections::HashMap;

use super::id::ConnectionId;
use super::state::Wait;

/// A resource of a waiting command. It is dropped when the connection closes, or after an attempt
/// to run the command.
pub trait Held: Any {
    /// Returns whether the resource is still needed after an attempt to run the command has ended
    /// in `wait`. `commands` is the number of commands that the connection has started so far.
    fn outlasts(&mut self, _wait: Wait, _commands: u64) -> bool {
        false
    }
}

impl Held for () {}

/// The resources of one worker's waiting commands.
#[derive(Default)]
pub struct HeldResources(HashMap<u32, Vec<Box<dyn Held>>>);

impl HeldResources {
    pub(crate) fn add(&mut self, index: ConnectionId, resource: Box<dyn Held>) {
        self.0.entry(index.0).or_default().push(resource);
    }

    /// Takes the connection's resource of type `T`.
    pub fn take<T: Held>(&mut self, index: ConnectionId) -> Option<Box<T>> {
        let resources = self.0.get_mut(&index.0)?;
        let position = resources.iter().position(|held| (&**held as &dyn Any).is::<T>())?;
        let resource: Box<dyn Any> = resources.swap_remove(position);
        resource.downcast().ok()
    }

    /// Drops the resources that the connection does not need during `wait`, which is all of them if
    /// it no longer waits.
    #[inline]
    pub(crate) fn release(&mut self, index: ConnectionId, wait: Wait, commands: u64) {
        if self.0.is_empty() {
            return;
        }
        let Some(resources) = self.0.get_mut(&index.0) else { return };
        resources.retain_mut(|held| wait != Wait::None && held.outlasts(wait, commands));
        if resources.is_empty() {
            self.0.remove(&index.0);
        }
    }
}
