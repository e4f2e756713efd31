//! The event loop of one worker, for any role.
//!
//! In each iteration, the driver starts the I/O that the previous iteration queued and collects the
//! events. Received commands run, messages from other workers are handled, and tasks are polled.
//! Then all output is sent together. An idle worker spins for a bounded time, and then sleeps in
//! its driver until an event, a message or its next timer.

use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_net::{EndReason, Event, Spin, Ticks};

use crate::connection::id::ConnectionId;
use crate::connection::peer_handler::PeerHandler;
use crate::connection::state::Wait;
use crate::event_loop::maintenance::Maintenance;
use crate::event_loop::{accept, input, output};
use crate::features::tracking;
use crate::role::conditions;
use crate::role::operations::Role;
use crate::role::service::ServiceEvent;
use crate::role::tasks::Handle;
use crate::state::time_budget::BUDGET_NS;
use crate::support::executor::Tasks;
use crate::support::message::Message;

/// The maximum number of messages from other workers that are handled per event loop iteration, so
/// that sockets are not starved.
const MESSAGES_PER_ITERATION: usize = 256;

/// Runs the worker's event loop until the process shuts down. Fails if its driver breaks.
// Not inlined, so that it is the root of each worker's flame graph.
#[inline(never)]
pub fn run<R: Role>(handle: &Handle<R>) -> std::io::Result<()> {
    let mut event_loop = EventLoop::new(Rc::clone(handle))?;
    let shared = Arc::clone(handle.borrow().server().shared());
    let running = shared.running_loops.read();
    // The role's setup may have taken long, which must not count against its tasks' timeouts.
    handle.borrow_mut().server_mut().tick();
    // Startup tasks begin before the first client is accepted, so a node with nothing to load does
    // not answer LOADING.
    run_tasks(handle, &mut event_loop.tasks);
    while event_loop.iterate()?.is_continue() {}
    drop(running);
    // Keep the tasks until every loop has ended. Another worker may still run a job that depends
    // on one of them, for example on its locks.
    drop(shared.running_loops.write());
    Ok(())
}

/// One worker's event loop, with its tasks.
pub struct EventLoop<R: Role> {
    handle: Handle<R>,
    tasks: Tasks,
    maintenance: Maintenance,
    spin: Spin,
    spin_us: u64,
}

impl<R: Role> EventLoop<R> {
    pub fn new(handle: Handle<R>) -> std::io::Result<EventLoop<R>> {
        let mut role = handle.borrow_mut();
        let server = role.server_mut();
        server.set_handle(&handle);
        let waker = server.mailbox().waker().clone();
        let spin_us = server.settings().spin_us;
        server.sockets_mut().set_waker(&waker)?;
        drop(role);
        let tasks = Tasks::new(waker);
        let maintenance = Maintenance::default();
        Ok(EventLoop { handle, tasks, maintenance, spin: Spin::new(spin_us), spin_us })
    }

    /// Runs one iteration, and then sleeps if there is no more work. Breaks at shutdown, and fails
    /// if the driver does.
    #[inline(always)]
    pub fn iterate(&mut self) -> std::io::Result<ControlFlow<()>> {
        {
            let role = &mut *self.handle.borrow_mut();
            let server = role.server_mut();
            server.tick();
            server.stats_mut().iterations += 1;
            server.sockets_mut().iterate()?;
            self.maintenance.note_freeze(role);
            role.handle(ServiceEvent::InputCollected);
        }
        while serve_sockets(&mut *self.handle.borrow_mut()).is_continue() {
            start_urgent_tasks(&self.handle, &mut self.tasks);
        }
        {
            let role = &mut *self.handle.borrow_mut();
            output::close_truncated_clients(role);
            serve_mailbox(role);
            self.maintenance.run_if_due(role);
            role.server_mut().finish_due_calls();
            role.handle(ServiceEvent::Work);
        }
        run_tasks(&self.handle, &mut self.tasks);
        let role = &mut *self.handle.borrow_mut();
        output::flush(role);
        role.server_mut().renew_time_budgets();
        role.server_mut().continue_moves();
        conditions::check(role);
        let server = role.server();
        server.publish_memory();
        // Check the shared flag too: the stop message may be far back in the mailbox, and a failed
        // worker sends none.
        if server.is_stopped() || server.shared().shutting_down.load(Relaxed) {
            server.shared().release_kept();
            return Ok(ControlFlow::Break(()));
        }
        if self.spin_us != server.settings().spin_us {
            self.spin_us = server.settings().spin_us;
            self.spin = Spin::new(self.spin_us);
        }
        sleep_if_idle(role, &self.tasks, &mut self.spin, self.maintenance.due_us())
            .map(ControlFlow::Continue)
    }
}

/// If the worker has no work, sleeps until an event arrives or its next timer is due. With few
/// active connections, it first spins for a bounded time.
fn sleep_if_idle<R: Role>(
    role: &mut R,
    tasks: &Tasks,
    spin: &mut Spin,
    maintenance_us: u64,
) -> std::io::Result<()> {
    if role.server_mut().sockets_mut().has_work() || has_work(role) || tasks.are_woken() {
        return Ok(());
    }
    role.server_mut().note_idle();
    if role.server().should_spin() {
        let from = ringfort_net::clock::monotonic_us();
        let fruitful = spin.spin(|| role.server_mut().sockets_mut().find_work() || has_work(role));
        let stats = role.server_mut().stats_mut();
        stats.spins += 1;
        stats.spin_us += ringfort_net::clock::monotonic_us() - from;
        stats.spins_fruitful += u64::from(fruitful);
        if fruitful {
            return Ok(());
        }
    }
    let server = role.server_mut();
    let until_us = server.next_deadline_us(maintenance_us);
    server.stats_mut().sleeps += 1;
    role.sleep(until_us, tasks)?;
    spin.woke();
    Ok(())
}

/// Polls the tasks and runs the input of resumed connections, repeating while that spawns new
/// tasks.
#[inline(always)]
fn run_tasks<R: Role>(handle: &Handle<R>, tasks: &mut Tasks) {
    let mut repeating_since = None;
    loop {
        if handle.borrow().server().has_urgent_task() {
            start_urgent_tasks(handle, tasks);
        }
        let new = handle.borrow_mut().server_mut().take_new_tasks();
        new.into_iter().for_each(|task| tasks.push(task));
        if !tasks.is_empty() {
            tasks.poll();
        }
        // A pipeline of commands that run as tasks would run to its end in this loop and delay all
        // other clients. So connections are resumed only until the time budget is used up.
        if repeating_since.is_none_or(|since| Ticks::now().since_ns(since) < BUDGET_NS) {
            run_resumed(handle, tasks);
        }
        if !handle.borrow().server().has_new_tasks() {
            return;
        }
        repeating_since.get_or_insert_with(Ticks::now);
    }
}

#[cold]
fn start_urgent_tasks<R: Role>(handle: &Handle<R>, tasks: &mut Tasks) {
    let urgent = handle.borrow_mut().server_mut().take_urgent_tasks();
    urgent.into_iter().for_each(|task| tasks.start(task));
}

/// Returns whether another iteration would have work to do, apart from socket I/O.
fn has_work<R: Role>(role: &mut R) -> bool {
    let server = role.server_mut();
    server.connections().has_work()
        || server.has_new_tasks()
        || server.mailbox().has_work()
        || role.has_work()
        || tracking::has_work(role)
}

/// Handles the sockets' events. Stops early, and returns `Continue`, for an urgent task.
fn serve_sockets<R: Role>(role: &mut R) -> ControlFlow<()> {
    while let Some(event) = role.server_mut().sockets_mut().next_event() {
        match event {
            Event::Received { token, buffer } => {
                if let Some(index) = role.server().index_of(token) {
                    input::received(role, index, &buffer);
                }
                if role.server().has_urgent_task() {
                    return ControlFlow::Continue(());
                }
            }
            Event::Sent { token, buffer, result } => output::sent(role, token, buffer, result),
            Event::PiecesSent { token, result } => R::PeerHandler::pieces_sent(role, token, result),
            Event::Ended { token, reason } => {
                if let Some(index) = role.server().index_of(token) {
                    peer_ended(role, index, reason);
                }
            }
            Event::Accepted { listener, socket } => accept::accepted(role, listener, socket),
            Event::AcceptFailed { errno, .. } => accept::note_accept_failed(errno),
        }
    }
    ControlFlow::Break(())
}

/// Handles a bounded number of messages from other workers.
fn serve_mailbox<R: Role>(role: &mut R) {
    for _ in 0..MESSAGES_PER_ITERATION {
        let Some((_, message)) = role.server_mut().mailbox_mut().receive_one() else {
            return;
        };
        match message {
            Message::Post(job) => job(role),
            Message::Connection(stream) => {
                role.server_mut().admit_connection(stream);
            }
            Message::Arrivals => role.server_mut().admit_arrivals(),
        }
    }
}

/// Runs the buffered commands of the connections whose wait, for example for a lock or a task, has
/// ended.
fn run_resumed<R: Role>(handle: &Handle<R>, tasks: &mut Tasks) {
    let mut role = handle.borrow_mut();
    // A connection that is resumed again meanwhile waits for the next iteration.
    let mut resumed = std::mem::take(role.server_mut().connections_mut().resumed_mut());
    for index in resumed.drain(..) {
        input::resumed(&mut *role, index);
        if role.server().has_urgent_task() {
            drop(role);
            start_urgent_tasks(handle, tasks);
            role = handle.borrow_mut();
        }
    }
    let again = role.server_mut().connections_mut().resumed_mut();
    if again.is_empty() {
        *again = resumed;
    }
}

/// Handles the end of a peer's input. A client's pending commands still run, unless it is blocked or
/// paused. After a clean EOF, they are also answered.
fn peer_ended<R: Role>(role: &mut R, index: ConnectionId, reason: EndReason) {
    let server = role.server_mut();
    if let EndReason::Tls(fault) = &reason
        && let Some(peer) = server.connection(index).map(|connection| connection.peer().to_owned())
    {
        server.log_tls_failure(&peer, fault);
    }
    if R::PeerHandler::link_ended(role, index) {
        return;
    }
    let server = role.server_mut();
    // As in Redis, a paused command does not run long after its client has given up.
    let is_blocked = server.connection(index).is_some_and(|connection| {
        let is_paused =
            connection.wait() == Wait::Paused && !connection.session().caller.is_primary;
        connection.blocked_on().is_some() || is_paused
    });
    let has_failed = reason != EndReason::Eof && !server.has_commands_to_run(index);
    if has_failed || is_blocked {
        role.close_connection(index);
        return;
    }
    let Some(mut connection) = server.take_connection(index) else {
        return;
    };
    connection.note_end_of_input();
    // A connection that is about to be resumed still has commands to run, and is closed after them.
    if connection.wait() == Wait::None && !server.connections().is_resumed(index) {
        connection.close_after_reply();
        server.mark_dirty(index, &mut connection);
    }
    server.put_connection(index, connection);
}
