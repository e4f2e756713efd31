//! State shared by the API functions of a running script: coroutine, protocol and buffers.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use ringfort_resp::Protocol;
use ringfort_resp::args::OwnedArgs;

use crate::TickAction;
use crate::api::RegisteredFunction;
use crate::coroutine::ScriptCoroutine;
use crate::lua::{LuaError, Stack};

/// The state behind the `redis.*` Lua functions. Each Lua state has one, which all its scripts
/// share.
pub struct ScriptContext {
    pub stage: Rc<ScriptCoroutine>,
    pub redis_version: &'static str,
    /// The RESP version of the replies that the script receives. Set by `redis.setresp`.
    pub protocol: Cell<Protocol>,
    /// Buffers for the command that a script passes to `redis.call` and for its reply, reused
    /// between calls.
    pub talk: Cell<CallBuffers>,
    /// The functions registered so far by the library being loaded. `None` if no library is being
    /// loaded.
    pub registered: RefCell<Option<Vec<RegisteredFunction>>>,
    /// Bytes used by the Lua state when the script last yielded.
    pub used_bytes: Cell<usize>,
}

#[derive(Default)]
pub struct CallBuffers {
    pub args: OwnedArgs,
    pub reply: Vec<u8>,
}

impl ScriptContext {
    pub fn of(stack: &Stack) -> Rc<ScriptContext> {
        stack.context()
    }

    /// Suspends the running Lua script, and returns when the server resumes it.
    pub fn leave(&self, stack: &Stack) {
        self.used_bytes.set(stack.used_bytes());
        self.stage.leave();
    }
}

/// The periodic hook of a running Lua script. Asks the server what to do: returns `Ok` to continue,
/// suspends the script for as long as the server says to yield, or returns the error that aborts
/// it.
pub fn pulse(stack: &Stack) -> Result<(), LuaError> {
    let inside = ScriptContext::of(stack);
    loop {
        match inside.stage.ask(|host| host.tick()) {
            TickAction::Continue => return Ok(()),
            TickAction::Leave => inside.leave(stack),
            TickAction::End(reason) => return Err(LuaError::End(reason.into())),
        }
    }
}
