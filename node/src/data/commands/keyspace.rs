//! Commands on whole databases: DBSIZE, KEYS, SCAN, RANDOMKEY, FLUSHDB, FLUSHALL, SWAPDB.

use ringfort_core::command_table::NodeCommand;
use ringfort_core::error::Error;
use ringfort_core::keyspace::flush;
use ringfort_core::keyspace::scan::{self, ScanProgress};
use ringfort_core::resp::args::{Args, OwnedArgs};
use ringfort_core::slot::BLOCK_SLOTS;
use ringfort_core::store::number_set::NumberSet;
use ringfort_core::store::{Cursor, DetachedTables};
use ringfort_core::text::number;
use ringfort_server::tasks::{call_on, on_all_cores, sleep_ms};

use crate::data::claims::{StripeGuard, all_blocks};
use crate::data::client::Client;
use crate::data::core::Core;
use crate::data::replication;

pub async fn run(client: Client, which: NodeCommand, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    match which {
        NodeCommand::Dbsize => dbsize(&client).await,
        NodeCommand::Keys => keys(&client, args).await,
        NodeCommand::Scan => scan(&client, args).await,
        NodeCommand::Randomkey => random_key(&client).await,
        NodeCommand::Flushdb => flush(&client, args, Some(client.database)).await,
        NodeCommand::Flushall => flush(&client, args, None).await,
        NodeCommand::Swapdb => swap_databases(&client, args).await,
        _ => unreachable!("not a database command"),
    }
}

async fn dbsize(client: &Client) -> Result<Vec<u8>, Error> {
    let database = client.database;
    let claimed = client.enter(all_blocks()).await?;
    let sizes = claimed.on_all_cores(&client.core, move |core| core.count_keys(database)).await;
    client.leave(claimed);
    Ok(client.reply(|reply| reply.int(sizes.iter().sum::<usize>() as i64)))
}

async fn keys(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let (database, now) = (client.database, client.now);
    let pattern: Box<[u8]> = args.args().at(1).into();
    let claimed = client.enter(all_blocks()).await?;
    let find = move |core: &mut Core| {
        let mut found: Vec<Box<[u8]>> = Vec::new();
        scan::keys_part(&core.shard, database, now, &pattern, |key| {
            if !core.is_gone(key) {
                found.push(key.into());
            }
        });
        found
    };
    let parts = claimed.on_all_cores(&client.core, find).await;
    client.leave(claimed);
    Ok(client.reply(|reply| {
        reply.array(parts.iter().map(Vec::len).sum());
        parts.iter().flatten().for_each(|key| reply.bulk(key));
    }))
}

/// SCAN: iterates over the stripes, locking one at a time.
async fn scan(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let options = scan::ScanOptions::parse(&args.args())?;
    let (database, now) = (client.database, client.now);
    let mut progress = ScanProgress {
        cursor: Cursor::from_number(options.cursor),
        budget: options.count,
        found: Vec::new(),
    };
    while let Some(slot) = progress.cursor.slot()
        && progress.budget > 0
    {
        let block = slot.block();
        let slots = block * BLOCK_SLOTS..(block + 1) * BLOCK_SLOTS;
        // In a small database most stripes are empty and can be skipped without locking.
        if client.core.borrow().shard.databases[database].block_len(block, false) == 0 {
            progress.cursor = Cursor::at_slot(slots.end);
            continue;
        }
        let claimed = client.enter(NumberSet::of(block)).await?;
        let effects = claimed.with(&client.core, |core| {
            let shard = &mut core.shard;
            scan::scan_part(shard, database, now, slots, &options.filter, &mut progress);
            core.take_effects()
        });
        if client.inside {
            client.add_effects(effects);
        } else {
            // Deletions of expired keys need not be propagated as a transaction.
            client.core.borrow_mut().publish_apart(&effects);
        }
        client.leave(claimed);
    }
    let (cursor, mut found) = (progress.cursor, progress.found);
    found.retain(|key| !client.core.borrow().is_gone(key));
    Ok(client.reply(|reply| {
        reply.array(2);
        reply.text(&cursor.number().to_string());
        reply.array(found.len());
        found.iter().for_each(|key| reply.bulk(key));
    }))
}

/// RANDOMKEY: picks a worker, weighted by its number of keys, then one of its keys.
async fn random_key(client: &Client) -> Result<Vec<u8>, Error> {
    /// The maximum number of attempts to pick a key that is not in a hidden slot.
    const DRAWS: usize = 100;
    let claimed = client.enter(all_blocks()).await?;
    let is_gone = |key: &[u8]| client.core.borrow().is_gone(key);
    let mut found = None;
    for _ in 0..DRAWS {
        found = draw_key(client, &claimed).await;
        if !found.as_deref().is_some_and(is_gone) {
            break;
        }
    }
    client.leave(claimed);
    let found = found.filter(|key| !is_gone(key));
    Ok(client.reply(|reply| match &found {
        Some(key) => reply.bulk(key),
        None => reply.null(),
    }))
}

/// Returns a random key, or `None` if the database is empty. All stripes must be locked.
async fn draw_key(client: &Client, claimed: &StripeGuard) -> Option<Vec<u8>> {
    let (database, now) = (client.database, client.now);
    let sizes =
        on_all_cores(&client.core, move |core| scan::size_part(&core.shard, database)).await;
    let total: usize = sizes.iter().sum();
    let mut found = None;
    if total > 0 {
        let drawn = client.core.borrow_mut().shard.next_random() as usize % total;
        let mut behind = drawn;
        let first = sizes
            .iter()
            .position(|size| match behind.checked_sub(*size) {
                Some(rest) => {
                    behind = rest;
                    false
                }
                None => true,
            })
            .unwrap_or(0);
        // If all keys of the chosen worker have expired, try the next worker.
        for step in 0..sizes.len() {
            let shard = (first + step) % sizes.len();
            let draw = move |core: &mut Core| {
                let key = scan::random_key_part(&mut core.shard, database, now);
                (key, core.take_effects())
            };
            let (key, effects) = claimed.on_core(&client.core, shard, draw).await;
            if client.inside {
                client.add_effects(effects);
            } else {
                // Deletions of expired keys need not be propagated as a transaction.
                client.core.borrow_mut().publish_apart(&effects);
            }
            found = key;
            if found.is_some() {
                break;
            }
        }
    }
    found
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

/// FLUSHDB and FLUSHALL. The tables are detached immediately and freed incrementally, so that other
/// clients do not wait. With SYNC, the reply is sent once they are freed.
async fn flush(
    client: &Client,
    args: &OwnedArgs,
    database: Option<usize>,
) -> Result<Vec<u8>, Error> {
    let args = args.args();
    let lazy = is_async_flush(&args)?;
    let lazy = lazy.unwrap_or(client.core.borrow().config.memory.lazyfree_lazy_user_flush);
    let now = client.now;
    let control = client.core.borrow().cluster.as_ref().map(|cluster| cluster.control);
    if let Some(control) = control.filter(|_| !client.caller.is_primary) {
        call_on(&client.core, control, |control| control.end_moves("Data was flushed")).await;
    }
    let claimed = client.enter_late(all_blocks()).await?;
    if let Err(error) = client.check_role(true) {
        client.leave(claimed);
        return Err(error);
    }
    if database.is_none() {
        replication::give_up_background_save(&mut client.core.borrow_mut());
    }
    let flush = move |core: &mut Core| {
        let detached: Vec<DetachedTables> = match database {
            Some(database) => vec![flush::flush_database(&mut core.shard, database, now)],
            None => flush::flush_all(&mut core.shard, now),
        };
        core.cron.detached.extend(detached);
    };
    claimed.on_all_cores(&client.core, flush).await;
    note_change(client, &args);
    client.leave(claimed);
    let is_freed = |core: &mut Core| core.cron.detached.is_empty();
    while !lazy && !client.inside && on_all_cores(&client.core, is_freed).await.contains(&false) {
        sleep_ms(&client.core, 1).await;
    }
    let saves = {
        let core = client.core.borrow();
        // FLUSHALL may also come from an AOF that is being loaded; do not save then.
        !core.config.persistence.save.0.is_empty() && !core.is_data_partial()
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
    let core = client.core.clone();
    let save = async move {
        // A failure has already been logged, and the flush itself succeeded.
        let _ = replication::save_before_all(&core).await;
    };
    if client.inside || client.caller.is_primary {
        client.core.borrow_mut().server.spawn(save);
    } else {
        save.await;
    }
}

/// Propagates a node-wide command and counts it as one change, instead of once per worker.
fn note_change(client: &Client, args: &Args) {
    client.add_effect(args);
    client.core.borrow_mut().shard.stats.dirty += 1;
}

async fn swap_databases(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let args = args.args();
    let index =
        |at: usize, text: &'static str| number::int32(args.at(at)).map_err(|_| Error::new(text));
    let one = index(1, "ERR invalid first DB index")?;
    let other = index(2, "ERR invalid second DB index")?;
    let databases = client.core.borrow().settings.databases as i32;
    if !(0..databases).contains(&one) || !(0..databases).contains(&other) {
        return Err(Error::DB_OUT_OF_RANGE);
    }
    let (one, other, now) = (one as usize, other as usize, client.now);
    let claimed = client.enter(all_blocks()).await?;
    if let Err(error) = client.check_role(true) {
        client.leave(claimed);
        return Err(error);
    }
    let swap = move |core: &mut Core| flush::swap_databases(&mut core.shard, one, other, now);
    claimed.on_all_cores(&client.core, swap).await;
    note_change(client, &args);
    client.leave(claimed);
    Ok(client.reply(|reply| reply.ok()))
}
