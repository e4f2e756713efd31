//! Runs a script as a stackful coroutine, so that it can yield in the middle of a call and be
//! resumed later.
//!
//! The script borrows its [`Host`] only while it runs. Each call of [`ScriptCoroutine::resume`]
//! lends it the host again.

use std::cell::Cell;
use std::ptr::NonNull;
use std::rc::Rc;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

use crate::Host;

/// The size of the native stack on which a Lua script runs. It is far more than a script can use
/// within Lua's limits on nested calls. Only touched pages use memory.
const STACK_BYTES: usize = 8 << 20;

type Running = Coroutine<(), (), (), DefaultStack>;

/// Holds the native (not Lua) coroutine on which a script runs, so that it can be suspended, and
/// its reusable stack. A started coroutine keeps its `ScriptCoroutine` alive until it finishes,
/// because its stack contains C frames, which cannot be unwound.
#[derive(Default)]
pub struct ScriptCoroutine {
    stack: Cell<Option<DefaultStack>>,
    running: Cell<Option<Running>>,
    /// The script's interface to the server, borrowed. Set while the script's coroutine runs,
    /// except during a call into that interface.
    host: Cell<Option<NonNull<dyn Host>>>,
    /// The handle through which a script's coroutine suspends itself. Set when the coroutine
    /// starts.
    yielder: Cell<Option<NonNull<Yielder<(), ()>>>>,
}

impl ScriptCoroutine {
    /// Creates a native coroutine for `work`, without starting it: [`ScriptCoroutine::resume`] does
    /// that. Panics if the previous one has not finished.
    pub fn begin(self: &Rc<Self>, work: impl FnOnce() + 'static) {
        let stack = self.stack.take();
        let stack = stack.unwrap_or_else(|| {
            DefaultStack::new(STACK_BYTES).expect("failed to allocate a coroutine stack")
        });
        let stage = Rc::clone(self);
        let running = Coroutine::with_stack(stack, move |yielder: &Yielder<(), ()>, ()| {
            stage.yielder.set(Some(NonNull::from(yielder)));
            work();
        });
        let before = self.running.replace(Some(running));
        assert!(before.is_none(), "the previous coroutine has not finished");
    }

    /// Whether a coroutine has been created and has not finished. Not meaningful from inside it.
    pub fn is_pending(&self) -> bool {
        let running = self.running.take();
        let is_pending = running.is_some();
        self.running.set(running);
        is_pending
    }

    /// Starts or resumes the script's coroutine, and lends it `host`, its interface to the server,
    /// while it runs. Returns `true` if it finished and `false` if it yielded.
    pub fn resume(&self, host: &mut dyn Host) -> bool {
        let mut running = self.running.take().expect("a coroutine was started");
        // SAFETY: This only erases the lifetime. The pointer is used only by `ask`, and is cleared
        // before this function returns.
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

    /// Calls `question` with the host, the running script's interface to the server. Must be called
    /// from the script's coroutine, and is not reentrant.
    pub fn ask<T>(&self, question: impl FnOnce(&mut dyn Host) -> T) -> T {
        let mut host = self.host.take().expect("called from the coroutine, and not reentrantly");
        // SAFETY: `resume` borrows the host mutably until it returns, and does not use it meanwhile.
        // It has not returned, because the pointer is set only during that call. The pointer was
        // taken out of its cell, so no second reference can be created.
        let answer = question(unsafe { host.as_mut() });
        self.host.set(Some(host));
        answer
    }

    /// Yields until the next [`ScriptCoroutine::resume`]. Must be called from the coroutine.
    pub fn leave(&self) {
        assert!(self.host.take().is_some(), "must yield from the coroutine, outside a host call");
        let yielder = self.yielder.get().expect("the coroutine has set its yielder");
        // SAFETY: The yielder lives on the stack of the started coroutine, and this function is
        // called on that stack.
        unsafe { yielder.as_ref() }.suspend(());
    }
}
