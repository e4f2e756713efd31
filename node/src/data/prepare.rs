//! Prepares a batch of commands before it runs: looks each one up in the command table, hashes its
//! first key, and prefetches that key's memory.

use ringfort_core::clients::session::Session;
use ringfort_core::command_table::{self, Flags, Handler};
use ringfort_core::resp::Batch;
use ringfort_core::resp::args::Args;
use ringfort_core::store::epoch::EpochGuard;
use ringfort_core::store::{Database, Key};
use ringfort_core::tracking::TrackingMode;

use super::route::Prepared;
use super::worker::Worker;

impl Worker {
    /// Looks up a command in the command table and computes the slot and hash of its first key, if
    /// any. Returns the default value if it is unknown or has the wrong number of arguments.
    #[inline]
    fn prepare_one(&self, args: &Args) -> Prepared {
        let Ok(spec) = command_table::resolve(args) else {
            return Prepared::default();
        };
        let mut prepared = Prepared { spec: Some(spec), ..Prepared::default() };
        if let Handler::Keys(_) = spec.handler
            && let Some(at) = spec.only_key().or_else(|| spec.key_positions(args).next())
        {
            let key = self.keyspace.hasher.key(args.at(at));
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
        } else if self.keyspace.tracking.is_on() {
            self.prepare_tracked(session, batch, rest, prepared);
        } else {
            self.prepare_pipeline(session.database, batch, rest, prepared, |_| {});
        }
    }

    /// Looks up the commands of a pipeline, whose bytes are in `rest`, appends the results to
    /// `prepared`, and calls `each` for each. Also prefetches their keys' tables, buckets and
    /// entries. Each pointer level is requested a few commands after the previous one, so that it
    /// has arrived by then and cache misses overlap with other work.
    fn prepare_pipeline(
        &self,
        database: usize,
        batch: &Batch,
        rest: &[u8],
        prepared: &mut Vec<Prepared>,
        each: impl Fn(&Prepared),
    ) {
        let count = batch.len();
        let database = &self.keyspace.databases[database];
        let (bytes, epoch_guard) = (database.prefetch_bytes(), database.epoch_guard());
        for at in 0..count + PREFETCH_WINDOW {
            if at < count {
                let one = self.prepare_one(&batch.args(at, rest));
                each(&one);
                prepared.push(one);
            }
            prefetch(at, bytes, &epoch_guard, |at| {
                let one = prepared.get(at)?;
                // A prefetch needs only the slot and hash, not the key's bytes.
                (one.first_key > 0).then(|| (database, one.key(b"")))
            });
        }
    }

    /// Looks up a pipeline's commands and prefetches their keys like [`Worker::prepare_pipeline`].
    /// Also prefetches the client tracking table's entries for writes, and for reads that the
    /// client may cache.
    #[inline(never)]
    fn prepare_tracked(
        &self,
        session: &Session,
        batch: &Batch,
        rest: &[u8],
        prepared: &mut Vec<Prepared>,
    ) {
        let caches = session.tracking().is_some_and(|it| it.mode != TrackingMode::Broadcast);
        let looks = |it: &&Prepared| {
            it.first_key > 0
                && (caches || it.spec.is_some_and(|spec| spec.flags.contains(Flags::WRITE)))
        };
        self.prepare_pipeline(session.database, batch, rest, prepared, |one| {
            if looks(&one) {
                self.keyspace.tracking.prefetch_entry(&one.key(b""));
            }
        });
        self.keyspace.tracking.prefetch_found(prepared.iter().filter(looks).map(|it| it.key(b"")));
    }
}

/// The number of pipelined commands between two stages (table, bucket, entry) of a key's
/// [`prefetch`]. Looking them up and hashing takes about as long as a cache miss.
const APART: usize = 8;

/// The number of pipelined commands after which [`prefetch`] has requested a key's table, bucket
/// and entry.
const PREFETCH_WINDOW: usize = 2 * APART;

/// Advances the prefetch window by one command: requests the table of command `at`, the bucket of
/// an earlier command, and `bytes` of the entry of a still earlier one. `key` returns a command's
/// database and key, if it has one.
#[inline]
fn prefetch<'k>(
    at: usize,
    bytes: usize,
    epoch_guard: &EpochGuard,
    key: impl Fn(usize) -> Option<(&'k Database, Key<'k>)>,
) {
    if let Some((database, key)) = key(at) {
        database.prefetch_table(&key);
    }
    if let Some((database, key)) = at.checked_sub(APART).and_then(&key) {
        database.prefetch_bucket(&key);
    }
    if let Some((database, key)) = at.checked_sub(PREFETCH_WINDOW).and_then(&key) {
        database.prefetch_entry(&key, bytes, epoch_guard);
    }
}
