//! Propagates writes in forms that Redis and Valkey evaluate alike.
//!
//! A write is propagated as it was sent if it has made one change, and its path, values and options
//! are in the [`common`] subset. Any other is propagated as its [`Effects`].
//!
//! The families still differ in one respect, which no short command avoids: after deleting a
//! member, Valkey keeps the order of the others, and Redis moves the last one into the gap.

pub mod common;
mod effects;

pub use effects::{Effect, Effects};
use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::args::Args;
use ringfort_store::Key;

/// How the write to one document is propagated.
#[derive(Default)]
pub struct Propagation {
    /// `None` for the client's command.
    pub effects: Option<Vec<Effect>>,
    /// Valkey removes the key's expiry when JSON.SET replaces the root.
    pub replaces_root: bool,
}

impl Propagation {
    /// Propagates the write `args`.
    #[inline]
    pub fn send(&self, keys: &mut Keys, key: &Key, args: &Args) {
        match &self.effects {
            None => keys.propagate_verbatim(args),
            Some(effects) => effects.iter().for_each(|effect| effect.send(keys, key)),
        }
        self.restore_expiry(keys, key);
    }

    /// Propagates PEXPIREAT if the write has replaced the root of a key with an expiry. Call it
    /// after propagating the write.
    pub fn restore_expiry(&self, keys: &mut Keys, key: &Key) {
        let database = &keys.keyspace.databases[keys.database];
        if self.replaces_root
            && let Some(at) = database.get(key).and_then(|entry| entry.expire_at())
        {
            keys.propagate(&[b"PEXPIREAT", key.bytes, at.to_string().as_bytes()]);
        }
    }
}
