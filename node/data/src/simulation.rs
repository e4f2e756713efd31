//! What `ringfort-simulator` needs to run a data node's threads one iteration at a time.

use std::cell::RefCell;
use std::rc::Rc;

use ringfort_server::Role;
use ringfort_server::reactor::EventLoop;

pub use crate::cluster::Control;
pub use crate::shared::DataShared;
pub use crate::start::{create_control, create_worker, set_initial_role};
pub use crate::worker::{Worker, WorkerHandle};

/// Runs one iteration of a thread's event loop, and returns whether the loop continues.
///
/// The loop is generic over the role. Hiding its type keeps the simulator from compiling the whole
/// server a second time.
pub type Iterate = Box<dyn FnMut() -> bool>;

#[inline(never)]
pub fn worker_loop(worker: WorkerHandle) -> Iterate {
    event_loop(worker)
}

#[inline(never)]
pub fn control_loop(control: Rc<RefCell<Control>>) -> Iterate {
    event_loop(control)
}

fn event_loop<R: Role>(role: Rc<RefCell<R>>) -> Iterate {
    let mut event_loop = EventLoop::new(role).expect("a simulated driver does not fail");
    Box::new(move || event_loop.iterate().expect("a simulated driver does not fail").is_continue())
}
