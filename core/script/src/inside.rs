//! State shared by the API functions of a running script: coroutine, protocol and buffers.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use ringfort_core::resp::Protocol;
use ringfort_core::resp::args::OwnedArgs;

use crate::Tick;
use crate::api::Registered;
use crate::lua::{Raise, Stack};
use crate::stage::Stage;

/// The context of the API functions. Each Lua state has one, which all its scripts share.
pub struct Inside {
    pub stage: Rc<Stage>,
    pub redis_version: &'static str,
    /// The RESP version of the replies that the script receives. Set by `redis.setresp`.
    pub protocol: Cell<Protocol>,
    /// Buffers for a command and its reply, reused between calls.
    pub talk: Cell<Talk>,
    /// The functions registered so far by the library being loaded. `None` if no library is being
    /// loaded.
    pub registered: RefCell<Option<Vec<Registered>>>,
    /// Bytes used by the Lua state when the script last yielded.
    pub used_bytes: Cell<usize>,
}

#[derive(Default)]
pub struct Talk {
    pub args: OwnedArgs,
    pub reply: Vec<u8>,
}

impl Inside {
    pub fn of(stack: &Stack) -> Rc<Inside> {
        stack.context()
    }

    /// Yields until the script is resumed.
    pub fn leave(&self, stack: &Stack) {
        self.used_bytes.set(stack.used_bytes());
        self.stage.leave();
    }
}

/// The periodic hook of a running script. Asks the host whether to continue, yield or abort.
pub fn pulse(stack: &Stack) -> Result<(), Raise> {
    let inside = Inside::of(stack);
    loop {
        match inside.stage.ask(|host| host.tick()) {
            Tick::GoOn => return Ok(()),
            Tick::Leave => inside.leave(stack),
            Tick::End(reason) => return Err(Raise::End(reason.into())),
        }
    }
}
