//! The state that the API functions of a running script share: stage, protocol, buffers.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use ringfort_core::resp::Protocol;
use ringfort_core::resp::args::OwnedArgs;

use crate::Tick;
use crate::api::Registered;
use crate::lua::{Raise, Stack};
use crate::stage::Stage;

/// One for each Lua state, shared by all its scripts.
pub struct Inside {
    pub stage: Rc<Stage>,
    pub redis_version: &'static str,
    /// The protocol in which the script gets replies: see `redis.setresp`.
    pub protocol: Cell<Protocol>,
    /// Room for a command and its reply, kept from one to the next.
    pub talk: Cell<Talk>,
    /// The functions of the library that is being loaded; `None`: a script runs.
    pub registered: RefCell<Option<Vec<Registered>>>,
    /// Memory of the state when the script last yielded.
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

/// The hook that Lua calls at intervals: goes on, yields or ends the script, as the host says.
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
