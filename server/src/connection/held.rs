//! The resources that a connection's next command owns while it waits, such as its cold reads or its permit.

use std::any::Any;
use std::collections::HashMap;

use super::id::ConnectionId;
use super::state::Wait;

/// A resource of a waiting command. It is dropped when the connection closes, or after an attempt
/// to run the command.
pub trait Held: Any {
    /// Returns whether to keep it after an attempt that has ended in `wait`. By then the connection
    /// has started `commands` commands.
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

    /// Drops the connection's resources that it does not need during `wait`.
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
