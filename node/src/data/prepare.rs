//! What is found out about a batch of commands before their turn: each one's place in the table, its first key's shard, and
//! that key's memory, on its way into the cache.

use ringfort_core::clients::session::Session;
use ringfort_core::command_table::{self, Flags, Handler};
use ringfort_core::resp::Batch;
use ringfort_core::resp::args::Args;
use ringfort_core::store::lookers::Look;
use ringfort_core::store::{Database, Key};
use ringfort_core::tracking::Mode;

use super::core::Core;
use super::route::Prepared;

impl Core {
    /// Looks a command up and finds the shard of its first key.
    #[inline]
    fn prepare_one(&self, args: &Args) -> Prepared {
        let Ok(spec) = command_table::resolve(args) else {
            return Prepared::default();
        };
        let mut prepared = Prepared { spec: Some(spec), ..Prepared::default() };
        if let Handler::Keys(_) = spec.handler
            && let Some(at) = spec.only_key().or_else(|| spec.key_positions(args).next())
        {
            let key = self.shard.hasher.key(args.at(at));
            prepared.first_key = at as u8;
            prepared.slot = key.slot;
            prepared.hash = key.hash;
        }
        prepared
    }

    #[inline]
    pub fn prepare_batch(
        &self,
        session: &Session,
        batch: &Batch,
        rest: &[u8],
        prepared: &mut Vec<Prepared>,
    ) {
        prepared.clear();
        if batch.len() == 1 {
            prepared.push(self.prepare_one(&batch.args(0, rest)));
        } else if self.shard.tracking.is_on() {
            self.prepare_tracked(session, batch, rest, prepared);
        } else {
            self.prepare_pipeline(session.database, batch, rest, prepared, |_| {});
        }
    }

    /// Brings table lines and entries into the cache: one level of pointers behind the other, some commands apart, so that each
    /// level has arrived when the next one is asked for, and the misses of all commands overlap with the work on the others.
    fn prepare_pipeline(
        &self,
        database: usize,
        batch: &Batch,
        rest: &[u8],
        prepared: &mut Vec<Prepared>,
        each: impl Fn(&Prepared),
    ) {
        let count = batch.len();
        let database = &self.shard.databases[database];
        let (bytes, look) = (database.prefetch_bytes(), database.look());
        for at in 0..count + PREFETCH_WINDOW {
            if at < count {
                let one = self.prepare_one(&batch.args(at, rest));
                each(&one);
                prepared.push(one);
            }
            prefetch(at, bytes, &look, |at| {
                let one = prepared.get(at)?;
                // The key does not matter to a prefetch, only what was computed from it.
                (one.first_key > 0).then(|| (database, one.key(b"")))
            });
        }
    }

    /// The same with the tracking table, in which writes look their keys up, and the reads of a client that may cache them.
    #[inline(never)]
    fn prepare_tracked(
        &self,
        session: &Session,
        batch: &Batch,
        rest: &[u8],
        prepared: &mut Vec<Prepared>,
    ) {
        let caches = session.tracking().is_some_and(|it| it.mode != Mode::Broadcast);
        let looks = |it: &&Prepared| {
            it.first_key > 0 && (caches || it.spec.is_some_and(|spec| spec.flags.has(Flags::WRITE)))
        };
        self.prepare_pipeline(session.database, batch, rest, prepared, |one| {
            if looks(&one) {
                self.shard.tracking.prefetch_entry(&one.key(b""));
            }
        });
        self.shard.tracking.prefetch_found(prepared.iter().filter(looks).map(|it| it.key(b"")));
    }
}

/// Commands between two levels of [`prefetch`]: their look-up and hashing take about as long as a miss.
const APART: usize = 8;

/// How far behind the front of [`prefetch`] a command is ready.
const PREFETCH_WINDOW: usize = 2 * APART;

/// A step of a window that slides over a batch: asks for the table's line of command `at`, for the bucket of one some
/// commands before it, and for `bytes` of the entry of one before that. `key` has the databases and keys of the commands,
/// where there are any.
#[inline]
fn prefetch<'k>(
    at: usize,
    bytes: usize,
    look: &Look,
    key: impl Fn(usize) -> Option<(&'k Database, Key<'k>)>,
) {
    if let Some((database, key)) = key(at) {
        database.prefetch_table(&key);
    }
    if let Some((database, key)) = at.checked_sub(APART).and_then(&key) {
        database.prefetch_bucket(&key);
    }
    if let Some((database, key)) = at.checked_sub(PREFETCH_WINDOW).and_then(&key) {
        database.prefetch_entry(&key, bytes, look);
    }
}
