//! An event that tasks on any thread can wait for.

use std::sync::Arc;

use tokio::sync::Notify;

/// Clones are the same signal.
#[derive(Clone, Debug, Default)]
pub struct Signal(Arc<Notify>);

impl Signal {
    /// Returns a future for the first [`Signal::raise`] after this call.
    pub fn next(&self) -> impl Future<Output = ()> + use<> {
        Arc::clone(&self.0).notified_owned()
    }

    pub fn raise(&self) {
        self.0.notify_waiters();
    }
}
