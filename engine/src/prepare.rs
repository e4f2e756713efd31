//! Prepares a batch of commands before it runs: looks each one up in the command table, hashes its
//! first key, and prefetches that key's memory.

use ringfort_commands::table::{self, Command, Flags, Handler, Spec};
use ringfort_core::tracking::TrackingMode;
use ringfort_resp::Batch;
use ringfort_resp::args::Args;
use ringfort_resp::slot::Slot;
use ringfort_server::PreparedCommand;
use ringfort_server::session::Session;
use ringfort_store::{HomeBucket, Key};

use crate::node::Node;
use crate::worker::Worker;

/// The results of looking up and hashing a command ahead of running it.
#[derive(Clone, Copy, Default)]
pub struct Prepared {
    /// The command's entry in the command table. `None` if it is unknown or has the wrong number of
    /// arguments.
    pub spec: Option<&'static Spec>,
    /// The argument index of the first key, or 0 if there is none. `slot` and `hash` belong to that
    /// key.
    pub first_key: u8,
    pub slot: Slot,
    pub hash: u64,
}

impl PreparedCommand for Prepared {
    #[inline]
    fn spec(&self) -> Option<&'static Spec> {
        self.spec
    }
}

impl Prepared {
    #[inline]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        Key { bytes, slot: self.slot, hash: self.hash }
    }

    #[inline]
    pub fn first_key_of<'k>(&self, command: &Command<'k>) -> Option<Key<'k>> {
        (self.first_key > 0).then(|| self.key(command.args.at(self.first_key.into())))
    }
}

impl<N: Node> Worker<N> {
    /// Looks up a command in the command table and computes the slot and hash of its first key, if
    /// any. Returns the default value if it is unknown or has the wrong number of arguments.
    #[inline(always)]
    fn prepare_one(&self, args: &Args) -> Prepared {
        let Some(spec) = table::lookup::resolve_quietly(args) else {
            return Prepared::default();
        };
        let mut prepared = Prepared { spec: Some(spec), ..Prepared::default() };
        if let Handler::Keys(_) = spec.handler
            && let Some(at) = spec.only_key().or_else(|| first_key_position(spec, args))
        {
            let key = self.keyspace().hasher.key_inlined(args.at(at));
            prepared.first_key = at as u8;
            prepared.slot = key.slot;
            prepared.hash = key.hash;
        }
        prepared
    }

    #[inline]
    pub(crate) fn prepare_batch(
        &self,
        session: &Session,
        batch: &Batch,
        rest: &[u8],
        prepared: &mut Vec<Prepared>,
    ) {
        prepared.clear();
        if batch.len() == 1 {
            prepared.push(self.prepare_one(&batch.args(0, rest)));
        } else if self.keyspace().tracking.is_on() {
            self.prepare_tracked(session, batch, rest, prepared);
        } else {
            self.prepare_pipeline(session.database, batch, rest, prepared, |_| {});
        }
    }

    /// Looks up the commands of a pipeline, whose bytes are in `rest`, appends the results to
    /// `prepared`, and calls `each` for each. Also prefetches their keys' tables, buckets and
    /// entries. Each pointer level is requested a few commands after the previous one, so that it
    /// has arrived by then and cache misses overlap with other work.
    pub fn prepare_pipeline(
        &self,
        database: usize,
        batch: &Batch,
        rest: &[u8],
        prepared: &mut Vec<Prepared>,
        each: impl Fn(&Prepared),
    ) {
        let count = batch.len();
        let database = &self.keyspace().databases[database];
        let bytes = database.prefetch_bytes();
        let epoch_guard = database.epoch_guard();
        // A prefetch needs only the slot and hash, not the key's bytes.
        let bucket_of = |one: &Prepared| match one.first_key {
            0 => HomeBucket::NONE,
            _ => database.prefetch_bucket(&one.key(b""), &epoch_guard),
        };
        let mut buckets = [HomeBucket::NONE; APART];
        for at in 0..count + APART {
            if at < count {
                let one = self.prepare_one(&batch.args(at, rest));
                if one.first_key > 0 {
                    let will_lock = one.spec.is_some_and(|spec| spec.point_read.is_none());
                    database.prefetch_table(&one.key(b""), will_lock);
                }
                each(&one);
                prepared.push(one);
            }
            if let Some(earlier) = at.checked_sub(APART) {
                let bucket = bucket_of(&prepared[earlier]);
                std::mem::replace(&mut buckets[earlier % APART], bucket).prefetch_entry(bytes);
            }
        }
        for earlier in count.saturating_sub(APART)..count {
            buckets[earlier % APART].prefetch_entry(bytes);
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
        let caches =
            session.tracking().is_some_and(|tracking| tracking.mode != TrackingMode::Broadcast);
        let looks = |one: &&Prepared| {
            one.first_key > 0
                && (caches || one.spec.is_some_and(|spec| spec.flags.contains(Flags::WRITE)))
        };
        self.prepare_pipeline(session.database, batch, rest, prepared, |one| {
            if looks(&one) {
                self.keyspace().tracking.prefetch_entry(&one.key(b""));
            }
        });
        self.keyspace()
            .tracking
            .prefetch_found(prepared.iter().filter(looks).map(|one| one.key(b"")));
    }
}

/// The number of pipelined commands between two stages (table, bucket, entry) of a key's prefetch.
/// Looking them up and hashing takes about as long as a cache miss.
const APART: usize = 8;

#[inline(never)]
fn first_key_position(spec: &Spec, args: &Args) -> Option<usize> {
    spec.key_positions(args).next()
}
