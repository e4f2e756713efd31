//! The client of a task, with what its command does on several shards.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};
use std::rc::Rc;

use ringfort_core::error::Error;
use ringfort_core::propagation::commands::Effects;
use ringfort_core::resp::args::Args;
use ringfort_core::store::number_set::NumberSet;
use ringfort_server::Flow;
use ringfort_server::tasks::sleep_ms;

use super::claims::{Claimed, claim_free};
use super::core::{Connection, Core};
use super::execute::Context;

/// A connection whose command runs as a task.
#[derive(Clone)]
pub struct Client {
    client: ringfort_server::Client<Core>,
    /// What a replica must run to follow, in order; published as one piece before the blocks are released.
    pub effects: Rc<RefCell<Effects>>,
}

impl Deref for Client {
    type Target = ringfort_server::Client<Core>;

    fn deref(&self) -> &Self::Target {
        &self.client
    }
}

impl DerefMut for Client {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.client
    }
}

impl Client {
    pub fn context(&self) -> Context {
        Context {
            database: self.database,
            protocol: self.protocol,
            caller: self.caller,
            client: self.id,
            now: self.now,
        }
    }

    /// Claims `blocks`, unless a transaction that this command is part of has them. Error: a script that runs for long has
    /// some of them.
    pub async fn enter(&self, blocks: NumberSet) -> Result<Claimed, Error> {
        match self.inside {
            true => Ok(Claimed::of_transaction(blocks)),
            false => claim_free(&self.core, blocks, self.caller).await,
        }
    }

    /// [`Client::enter`] for a write that was admitted a while ago. It waits for the end of a pause
    /// of writes that has begun since.
    pub async fn enter_late(&self, blocks: NumberSet) -> Result<Claimed, Error> {
        self.enter_late_if(blocks, |_| true).await
    }

    /// [`Client::enter_late`] for a command that may be read-only. `may_write` is evaluated with
    /// the stripes locked, because a function's flags can change until then.
    pub async fn enter_late_if(
        &self,
        blocks: NumberSet,
        may_write: impl Fn(&Core) -> bool,
    ) -> Result<Claimed, Error> {
        loop {
            let claimed = self.enter(blocks).await?;
            if !self.is_held() || !may_write(&self.core.borrow()) {
                return Ok(claimed);
            }
            self.leave(claimed);
            self.writes_go_on().await;
        }
    }

    /// Whether writes of this client are held back. Not inside of a transaction, for which whoever holds them waits.
    pub fn is_held(&self) -> bool {
        let is_free = self.inside || self.caller.is_primary;
        !is_free && self.core.borrow().server.pause.holds_writes()
    }

    pub async fn writes_go_on(&self) {
        while self.is_held() {
            sleep_ms(&self.core, 1).await;
        }
    }

    /// To be asked once the blocks are claimed: the node may have become a replica while the command waited, and
    /// what it writes would be in nobody's log.
    pub fn check_role(&self, writes: bool) -> Result<(), Error> {
        self.core.borrow().check_role(self.caller, writes)
    }

    /// To be called once the blocks are claimed: changes from now on are invalidated behind the reply.
    pub fn hold_invalidations(&mut self) {
        if self.with_connection(|_, connection| connection.hold_invalidations()).is_none() {
            // It was closed while it waited, and the id may be another tracker's by now.
            self.caller.tracker = None;
        }
    }

    /// Undoes [`Client::enter`]: publishes what the command did, then lets others have the blocks.
    pub fn leave(&self, claimed: Claimed) {
        claimed.release_with(&self.core, &mut self.effects.borrow_mut());
    }

    /// The effect of a command that is replicated as it is.
    pub fn add_effect(&self, args: &Args) {
        let mut effects = self.effects.borrow_mut();
        effects.enabled = self.core.borrow().shard.effects.enabled;
        effects.verbatim(self.database, args);
    }

    /// What this command did with blocks that are claimed for it.
    pub fn add_effects(&self, effects: Effects) {
        self.effects.borrow_mut().append_all(effects);
    }
}

impl Core {
    /// Starts a task that answers the command of a connection; its input goes on after the answer.
    pub fn start_task<F, T>(&mut self, index: u32, connection: &mut Connection, task: F) -> Flow
    where
        F: FnOnce(Client) -> T,
        T: Future<Output = Vec<u8>> + 'static,
    {
        ringfort_server::start_task(self, index, connection, |client| {
            task(Client { client, effects: Rc::default() })
        })
    }
}
