//! Commands on whole databases: DBSIZE, SCAN, RANDOMKEY, FLUSHDB, FLUSHALL, SWAPDB.

use std::ops::Range;

use ringfort_commands::table::NodeCommand;
use ringfort_core::clients::watch::Presence;
use ringfort_core::keyspace::effects::Effects;
use ringfort_core::keyspace::flush;
use ringfort_core::keyspace::keys::{Caller, presence};
use ringfort_core::keyspace::scan::{self, ScanFilter, ScanProgress};
use ringfort_engine::locks::{TaskGuard, all_stripes};
use ringfort_persistence::load::is_data_partial;
use ringfort_persistence::snapshot;
use ringfort_resp::Reply;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::slot::Slot;
use ringfort_resp::text::number;
use ringfort_server::conditions::{until, until_or_deadline};
use ringfort_server::tasks::Steps;
use ringfort_server::tasks::{call_on, on_all_workers, tasks_on_all_workers};
use ringfort_store::number_set::NumberSet;
use ringfort_store::{Cursor, DetachedTables};

use super::keys;
use crate::cluster::{count_keys, count_keys_unlocked, gone_slots, is_gone};
use crate::commands::{control_thread, with_stripes};
use crate::search::define;
use crate::worker::{Client, Connection, Worker};

pub async fn run(client: Client, which: NodeCommand, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    match which {
        NodeCommand::Dbsize => dbsize(&client).await,
        NodeCommand::Keys => {
            let now = expiry_clock(client.caller, client.now);
            keys::run(&client, args.args().at(1), now).await
        }
        NodeCommand::Scan => scan(&client, args).await,
        NodeCommand::Randomkey => random_key(&client).await,
        NodeCommand::Flushdb => flush(&client, args, Some(client.database)).await,
        NodeCommand::Flushall => flush(&client, args, None).await,
        NodeCommand::Swapdb => swap_databases(&client, args).await,
        _ => unreachable!("not a database command"),
    }
}

/// Returns the time against which KEYS, SCAN and RANDOMKEY test expiry. For a caller that sees
/// expired keys, it precedes every expiry time.
fn expiry_clock(caller: Caller, now: i64) -> i64 {
    if caller.sees_expired() { i64::MIN } else { now }
}

/// Answers DBSIZE, RANDOMKEY or SCAN if that needs no wait, and returns whether it did.
pub fn answer_at_once(
    worker: &mut Worker,
    connection: &mut Connection,
    which: NodeCommand,
    args: &Args,
) -> bool {
    let (database, caller) = (connection.session().database, connection.session().caller);
    let answered = match which {
        NodeCommand::Dbsize => {
            count_keys_unlocked(worker, database).map(|keys| connection.reply().int(keys as i64))
        }
        NodeCommand::Randomkey => {
            draw_key_at_once(worker, database, caller).map(|key| connection.reply().bulk(&key))
        }
        NodeCommand::Scan => scan_at_once(worker, database, caller, args).map(|progress| {
            let shown = progress.found.iter().filter(|key| !is_gone(worker, key));
            let mut reply = connection.reply();
            write_cursor(&mut reply, progress.cursor);
            reply.array(shown.clone().count());
            shown.for_each(|key| reply.bulk(key));
        }),
        _ => None,
    };
    answered.is_some()
}

/// DBSIZE must see no partial transaction. If keys are changing, it therefore locks all stripes,
/// but only to add up their counters.
async fn dbsize(client: &Client) -> Result<Vec<u8>, Error> {
    if let Some(keys) = count_keys_unlocked(&client.worker.borrow(), client.database) {
        return Ok(client.reply(|reply| reply.int(keys as i64)));
    }
    let count = |worker: &mut Worker| count_keys(worker, client.database);
    let keys = with_stripes(client, all_stripes(), count).await?;
    Ok(client.reply(|reply| reply.int(keys as i64)))
}

/// Handles SCAN and returns the encoded reply. Continues from the cursor through the stripes,
/// locking one at a time and only briefly, until COUNT is used up.
async fn scan(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let options = scan::ScanOptions::parse(&args.args())?;
    let mut cursor = Cursor::from_number(options.cursor);
    let mut left = options.count;
    let mut parts = Vec::new();
    let is_short = client.inside || left <= keys::keys_per_step();
    let mut steps = if is_short { Steps::at_once() } else { Steps::begin() };
    while left > 0 && cursor.slot().is_some() {
        let budget = left.min(keys::keys_per_step());
        let mut progress = ScanProgress::new(cursor, budget);
        let mut part = keys::Part::default();
        while let Some(stripe) = progress.next_stripe(|stripe| may_skip_stripe(client, stripe)) {
            let slots = scan::slots_of_stripe(stripe);
            let locked = client.enter(NumberSet::of(stripe)).await?;
            scan_locked(client, &locked, slots, &options.filter, &mut progress);
            client.leave(locked);
        }
        let is_shown = |key: &&[u8]| !is_gone(&client.worker.borrow(), key);
        progress.found.iter().filter(is_shown).for_each(|key| part.add(key));
        parts.push(part);
        cursor = progress.cursor;
        left -= budget - progress.budget;
        steps.next().await;
    }
    let front = client.reply(|reply| write_cursor(reply, cursor));
    Ok(keys::send(client, front, parts).await)
}

/// Writes the start of SCAN's reply.
fn write_cursor(reply: &mut Reply, cursor: Cursor) {
    reply.array(2);
    reply.bulk_int(cursor.number() as i64);
}

/// Runs a short SCAN, which would take less time than the start of a task. Returns `None` if it
/// meets a lock, an expired key to delete, or more keys than fit into one part of a reply.
fn scan_at_once(
    worker: &mut Worker,
    database: usize,
    caller: Caller,
    args: &Args,
) -> Option<ScanProgress> {
    let options = scan::ScanOptions::parse(args).ok()?;
    if options.count > keys::keys_per_step() {
        return None;
    }
    let now = expiry_clock(caller, worker.server().now().wall_ms);
    let bytes_max = worker.server().settings().reply_part_bytes();
    let mut progress = ScanProgress::new(Cursor::from_number(options.cursor), options.count);
    while let Some(stripe) = progress
        .next_stripe(|stripe| worker.keyspace().databases[database].is_consistently_empty(stripe))
    {
        let worker = worker.lock_one(stripe)?;
        let keys = &worker.keyspace().databases[database];
        let expired = progress.advance(keys, now, scan::slots_of_stripe(stripe), &options.filter);
        if !expired.is_empty() || progress.found.len_bytes() > bytes_max {
            return None;
        }
    }
    Some(progress)
}

/// Returns whether a scan can skip a stripe without locking it, because it is empty, as most are in
/// a small database.
pub(super) fn may_skip_stripe(client: &Client, stripe: usize) -> bool {
    let worker = client.worker.borrow();
    let keys = &worker.keyspace().databases[client.database];
    // The client's own transaction or script holds the stripe.
    if client.inside {
        keys.stripe_len(stripe, false) == 0
    } else {
        keys.is_consistently_empty(stripe)
    }
}

/// Continues a scan within `slots`, whose stripe is `locked`.
pub(super) fn scan_locked(
    client: &Client,
    locked: &TaskGuard,
    slots: Range<usize>,
    filter: &ScanFilter,
    progress: &mut ScanProgress,
) {
    let now = expiry_clock(client.caller, client.now);
    let scan = |worker: &mut Worker| {
        worker.sparing_expired(true, |worker| {
            scan::scan_part(worker.keyspace_mut(), client.database, now, slots, filter, progress);
        });
    };
    // The deletions of expired keys need not be a transaction of their own.
    if client.inside { client.record(locked, scan) } else { locked.with(&client.worker, scan) }
}

/// Draws a key for RANDOMKEY with a single lock: picks a stripe, weighted by its number of keys,
/// then one of its keys. Returns `None` if the lock is taken or that key is not visible.
fn draw_key_at_once(worker: &mut Worker, database: usize, caller: Caller) -> Option<Vec<u8>> {
    let random = worker.keyspace_mut().next_random();
    let now = expiry_clock(caller, worker.server().now().wall_ms);
    let stripe = worker.keyspace().databases[database].random_stripe(random)?;
    let mut worker = worker.lock_one(stripe)?;
    scan::random_key_in(worker.keyspace_mut(), database, stripe, now)
        .filter(|key| !is_gone(&worker, key))
}

/// Draws one key, without involving other workers. Returns `None` if it has expired. All stripes must
/// be locked.
fn draw_live_key(
    worker: &mut Worker,
    database: usize,
    caller: Caller,
    now: i64,
) -> Option<Vec<u8>> {
    let keyspace = worker.keyspace_mut();
    let random = keyspace.next_random();
    let stripe = keyspace.databases[database].random_stripe(random)?;
    scan::random_key_in(keyspace, database, stripe, expiry_clock(caller, now))
}

/// RANDOMKEY with all stripes locked, which deletes the expired keys that it finds: picks a worker,
/// weighted by its number of keys, then one of its keys.
async fn random_key(client: &Client) -> Result<Vec<u8>, Error> {
    /// The maximum number of attempts by RANDOMKEY to pick a key that is not in another cluster
    /// node's slot. After that it searches the other slots.
    const DRAWS: usize = 100;
    let locked = client.enter(all_stripes()).await?;
    let is_gone = |key: &[u8]| is_gone(&client.worker.borrow(), key);
    let draw =
        |worker: &mut Worker| draw_live_key(worker, client.database, client.caller, client.now);
    let mut found = locked.with(&client.worker, draw);
    for _ in 0..DRAWS {
        if found.as_deref().is_some_and(|key| !is_gone(key)) {
            break;
        }
        found = draw_key(client, &locked).await;
        if found.is_none() {
            break;
        }
    }
    if found.as_deref().is_some_and(is_gone) {
        let now = expiry_clock(client.caller, client.now);
        found = locked.with(&client.worker, |worker| find_shown_key(worker, client.database, now));
    }
    client.leave(locked);
    Ok(client.reply(|reply| reply.or_null(found.as_deref(), Reply::bulk)))
}

/// Returns the first live key, from a random slot on, that is not in another node's slot. All stripes
/// must be locked.
fn find_shown_key(worker: &mut Worker, database: usize, now: i64) -> Option<Vec<u8>> {
    /// Bounds the work on a slot with very many expired keys.
    const KEYS_PER_SLOT_MAX: usize = 100;
    let first = worker.keyspace_mut().next_random() as usize % Slot::all().count();
    let gone = gone_slots(worker);
    let keyspace = worker.keyspace();
    let keys = &keyspace.databases[database];
    let is_live = |name: &[u8]| presence(keys, &keyspace.hasher.key(name), now) == Presence::Live;
    let slots = Slot::all().skip(first).chain(Slot::all().take(first));
    for slot in slots.filter(|slot| !gone.contains(*slot)) {
        let names = scan::keys_in_slot(keyspace, database, slot, KEYS_PER_SLOT_MAX);
        if let Some(name) = names.into_iter().find(|name| is_live(name)) {
            return Some(name.into_vec());
        }
    }
    None
}

/// Returns a random key of the client's database, or `None` if it is empty. Expired keys that it
/// finds are deleted. All stripes must be locked.
async fn draw_key(client: &Client, locked: &TaskGuard) -> Option<Vec<u8>> {
    let (database, now) = (client.database, expiry_clock(client.caller, client.now));
    let size = move |worker: &mut Worker| worker.keyspace().databases[database].len();
    let sizes = on_all_workers(&client.worker, size).await;
    let total: usize = sizes.iter().sum();
    if total == 0 {
        return None;
    }
    let drawn = client.worker.borrow_mut().keyspace_mut().next_random() as usize % total;
    let mut keys_so_far = 0;
    let first = sizes.iter().position(|size| {
        keys_so_far += size;
        drawn < keys_so_far
    })?;
    let is_inside = client.inside;
    // If all keys of the chosen worker have expired, try the next worker.
    for owner in (first..sizes.len()).chain(0..first) {
        let draw = move |worker: &mut Worker| {
            let mut effects = Effects::default();
            let draw = |it: &mut Worker| scan::random_key_part(it.keyspace_mut(), database, now);
            let key = if is_inside { worker.record(&mut effects, draw) } else { draw(worker) };
            (key, effects)
        };
        let (key, effects) = locked.on_worker(&client.worker, owner, draw).await;
        client.add_effects(effects);
        if key.is_some() {
            return key;
        }
    }
    None
}

/// Parses the option of FLUSHDB and FLUSHALL: true for ASYNC, false for SYNC, `None` if absent.
pub(super) fn is_async_flush(args: &Args) -> Result<Option<bool>, Error> {
    match args.len() {
        1 => Ok(None),
        2 if args.is(1, "async") => Ok(Some(true)),
        2 if args.is(1, "sync") => Ok(Some(false)),
        _ => Err(Error::SYNTAX),
    }
}

/// Handles FLUSHDB of `database`, or FLUSHALL if it is `None`. The tables are detached immediately
/// and freed incrementally, so that other clients do not wait. With SYNC, the reply is sent once
/// they are freed. Slot migrations are cancelled. FLUSHALL also cancels a BGSAVE and, with save
/// points, saves a new RDB file.
async fn flush(
    client: &Client,
    args: &OwnedArgs,
    database: Option<usize>,
) -> Result<Vec<u8>, Error> {
    let args = args.args();
    let lazy = is_async_flush(&args)?;
    let lazy = lazy.unwrap_or(client.worker.borrow().node().config.memory.lazyfree_lazy_user_flush);
    let now = client.now;
    if let Some(control) = control_thread(&client.worker).filter(|_| !client.caller.is_primary) {
        call_on(&client.worker, control, |control| control.end_moves("Data was flushed")).await;
    }
    let locked = client.enter_late(all_stripes()).await?;
    if let Err(error) = client.check_role(true) {
        client.leave(locked);
        return Err(error);
    }
    if database.is_none() {
        snapshot::cancel_background_save(&mut *client.worker.borrow_mut());
    }
    if database.is_none_or(|database| database == 0) {
        define::flush(&client.worker, &locked).await;
    }
    let is_script = client.caller.is_script;
    let flush = move |worker: &mut Worker| {
        // A script's flush may stay out of the log (`redis.set_repl`), so it must omit no keys.
        let omits = worker.keyspace().snapshot_omits;
        worker.keyspace_mut().snapshot_omits &= !is_script;
        let detached: Vec<DetachedTables> = match database {
            Some(database) => vec![flush::flush_database(worker.keyspace_mut(), database, now)],
            None => flush::flush_all(worker.keyspace_mut(), now),
        };
        worker.keyspace_mut().snapshot_omits = omits;
        worker.free_later(detached);
    };
    locked.on_all_workers(&client.worker, flush).await;
    note_change(client, &args);
    client.leave(locked);
    if !lazy && !client.inside {
        let freed = async |worker| until(&worker, |it: &mut Worker| it.tables_to_free() == 0).await;
        tasks_on_all_workers(&client.worker, freed).await;
    }
    let saves = {
        let worker = client.worker.borrow();
        // FLUSHALL may also come from an AOF that is being loaded; do not save then.
        !worker.node().config.persistence.save.0.is_empty() && !is_data_partial(&*worker)
    };
    if database.is_none() && saves {
        replace_file(client).await;
    }
    Ok(client.reply(|reply| reply.ok()))
}

/// Saves a new RDB file after FLUSHALL, because the old one would restore the flushed keys at the
/// next startup. A client gets its reply after the save, as in Redis. Transactions and the
/// primary's link do not wait, because a snapshot can start only after they finish.
async fn replace_file(client: &Client) {
    let worker = client.worker.clone();
    let save = async move {
        // A full sync that omits the flushed keys is about to end, so it need not be cancelled.
        let deadline_us = ringfort_net::clock::monotonic_us()
            + ringfort_replication::snapshot::PATIENCE_MS * 1000;
        until_or_deadline(&worker, deadline_us, |it| !it.keyspace().snapshot_omits).await;
        // A failure has already been logged, and the flush itself succeeded.
        let _ = snapshot::save_before_all(&worker).await;
    };
    if client.inside || client.caller.is_primary {
        client.worker.borrow_mut().server_mut().spawn(save);
    } else {
        save.await;
    }
}

/// Queues a node-wide write, such as FLUSHALL or SWAPDB, for propagation and counts it as one
/// change to the dataset, instead of once per worker.
fn note_change(client: &Client, args: &Args) {
    client.add_propagated(args);
    client.worker.borrow_mut().keyspace_mut().stats.dirty += 1;
}

async fn swap_databases(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let args = args.args();
    let index =
        |at: usize, text: &'static str| number::int32(args.at(at)).map_err(|_| Error::new(text));
    let one = index(1, "ERR invalid first DB index")?;
    let other = index(2, "ERR invalid second DB index")?;
    let databases = client.worker.borrow().settings().databases as i32;
    if !(0..databases).contains(&one) || !(0..databases).contains(&other) {
        return Err(Error::DB_OUT_OF_RANGE);
    }
    let (one, other, now) = (one as usize, other as usize, client.now);
    let locked = client.enter(all_stripes()).await?;
    if let Err(error) = client.check_role(true) {
        client.leave(locked);
        return Err(error);
    }
    let swap =
        move |worker: &mut Worker| flush::swap_databases(worker.keyspace_mut(), one, other, now);
    locked.on_all_workers(&client.worker, swap).await;
    note_change(client, &args);
    client.leave(locked);
    Ok(client.reply(|reply| reply.ok()))
}
