//! Makes a connection wait for a future, and then repeat its command.

use futures_util::future::{AbortHandle, FutureExt, abortable};

use crate::connection::held::Held;
use crate::connection::id::ConnectionId;
use crate::connection::state::Wait;
use crate::role::server::Server;
use crate::role::service::{Flow, Service};

/// The future that a connection waits for. Dropping this cancels it.
struct Suspension {
    wait: Wait,
    task: AbortHandle,
}

impl Held for Suspension {
    fn outlasts(&mut self, wait: Wait, _commands: u64) -> bool {
        wait == self.wait
    }
}

impl Drop for Suspension {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl<R: Service> Server<R> {
    /// Makes connection `index` repeat its command once `ready` has completed. The command then
    /// [holds](Held) the result. If the connection closes first, `ready` is dropped.
    #[cold]
    pub fn suspend(
        &mut self,
        index: ConnectionId,
        wait: Wait,
        ready: impl Future<Output: Held> + 'static,
    ) -> Flow {
        let (ready, task) = abortable(ready.boxed_local());
        self.connections_mut().held_mut().add(index, Box::new(Suspension { wait, task }));
        let worker = self.handle();
        self.spawn(async move {
            let Ok(resource) = ready.await else { return };
            let mut role = worker.borrow_mut();
            let connections = role.server_mut().connections_mut();
            connections.held_mut().take::<Suspension>(index);
            connections.held_mut().add(index, Box::new(resource));
            connections.end_wait(index, wait);
        });
        Flow::Wait(wait)
    }
}
