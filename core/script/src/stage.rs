//! Runs a script as a coroutine on a stack of its own, so that it can yield in the middle of a call and be resumed later.
//!
//! The script borrows its [`Host`] only while it runs: each [`Stage::go_on`] lends it one.

use std::cell::Cell;
use std::ptr::NonNull;
use std::rc::Rc;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

use crate::Host;

/// Much more than Lua's limits on nested calls let a script use. Only pages that were touched take memory.
const STACK_BYTES: usize = 8 << 20;

type Running = Coroutine<(), (), (), DefaultStack>;

/// A coroutine that has begun keeps its stage alive until it has ended: its stack has frames of C, which cannot be unwound.
#[derive(Default)]
pub struct Stage {
    stack: Cell<Option<DefaultStack>>,
    running: Cell<Option<Running>>,
    /// Set while the coroutine runs, but for the time of a call of the host.
    host: Cell<Option<NonNull<dyn Host>>>,
    /// Of the coroutine that has begun.
    yielder: Cell<Option<NonNull<Yielder<(), ()>>>>,
}

impl Stage {
    /// Sets the work that [`Stage::go_on`] runs. One at a time.
    pub fn begin(self: &Rc<Self>, work: impl FnOnce() + 'static) {
        let stack = self.stack.take();
        let stack =
            stack.unwrap_or_else(|| DefaultStack::new(STACK_BYTES).expect("memory for a stack"));
        let stage = Rc::clone(self);
        let running = Coroutine::with_stack(stack, move |yielder: &Yielder<(), ()>, ()| {
            stage.yielder.set(Some(NonNull::from(yielder)));
            work();
        });
        let before = self.running.replace(Some(running));
        assert!(before.is_none(), "begun while something else has not ended");
    }

    /// Resumes the coroutine until it ends (`true`) or yields.
    pub fn go_on(&self, host: &mut dyn Host) -> bool {
        let mut running = self.running.take().expect("something has begun");
        // SAFETY: only the lifetime changes, which `ask` and the end of this function see to.
        let host: NonNull<dyn Host> =
            unsafe { std::mem::transmute::<NonNull<dyn Host + '_>, _>(NonNull::from(host)) };
        self.host.set(Some(host));
        let result = running.resume(());
        self.host.set(None);
        match result {
            CoroutineResult::Yield(()) => {
                self.running.set(Some(running));
                false
            }
            CoroutineResult::Return(()) => {
                self.stack.set(Some(running.into_stack()));
                true
            }
        }
    }

    /// Called by the coroutine: lets `question` use the host, which must not call this again meanwhile.
    pub fn ask<T>(&self, question: impl FnOnce(&mut dyn Host) -> T) -> T {
        let mut host = self.host.take().expect("something runs, and does not ask already");
        // SAFETY: `go_on` was lent the host until it returns, and does not touch it; it has not returned, for it alone sets
        // this pointer. Taken out of its place there is no second reference made of it.
        let answer = question(unsafe { host.as_mut() });
        self.host.set(Some(host));
        answer
    }

    /// Called by the coroutine: yields until the next [`Stage::go_on`].
    pub fn leave(&self) {
        assert!(self.host.take().is_some(), "something runs, and does not ask");
        let yielder = self.yielder.get().expect("set by what runs");
        // SAFETY: it lies on the stack of what has begun, on which this is called.
        unsafe { yielder.as_ref() }.suspend(());
    }
}
