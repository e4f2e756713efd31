//! MIGRATE: sends keys to another server, and deletes them here when the server has them.
//!
//! Clients go on using a key while it is sent. It is read with a watch on it. If it has not changed by the time that the
//! server has it, it is deleted here, else it is sent again. After some attempts its block is claimed for the next one. So
//! only a key that is written all the time makes clients wait, for one round trip.
//!
//! If writes are paused when the server has the keys, their deletion waits until the pause ends.
//!
//! A key that clients delete meanwhile is deleted at the server too. Until that is done, no client may be redirected there
//! for this key: its write would be deleted with the copy. See [`KeysOnTheirWay::has`].

use std::collections::HashMap;
use std::sync::Mutex;

use futures_util::future::{join, join_all};
use ringfort_core::args::{Args, OwnedArgs};
use ringfort_core::command::Command;
use ringfort_core::error::Error;
use ringfort_core::keys::Caller;
use ringfort_core::number;
use ringfort_core::number_set::NumberSet;
use ringfort_core::rdb::dump;
use ringfort_core::resp::Value;
use ringfort_core::slot::slot_of;
use ringfort_core::watch::Watcher;
use ringfort_server::lock;
use ringfort_server::outgoing::{AskError, Target, ask};
use ringfort_server::pause::Pause;

use crate::data::claims::{Claimed, write_with};
use crate::data::client::Client;
use crate::data::core::Core;

/// Keys that are sent at a time. This limits the memory for their copies.
const KEYS_TOGETHER: usize = 256;

/// Attempts to send a key while clients may write it.
const FREE_ATTEMPTS: usize = 5;

/// A block is held no longer than this for a target's answer, in milliseconds.
const HELD_MS: u64 = 1_000;

struct Order {
    target: Target,
    timeout_ms: u64,
    /// COPY: the keys stay here too.
    keeps: bool,
    replaces: bool,
    keys: Vec<Box<[u8]>>,
}

impl Order {
    /// MIGRATE host port key|"" destination-db timeout [COPY] [REPLACE] [AUTH password | AUTH2 user password] [KEYS key ...]
    fn parse(args: &Args) -> Result<Order, Error> {
        let mut order = Order {
            target: Target::default(),
            timeout_ms: 0,
            keeps: false,
            replaces: false,
            keys: vec![args.at(3).into()],
        };
        let mut at = 6;
        while at < args.len() {
            let word = |offset: usize| args.get(at + offset).map(<[u8]>::to_vec);
            at += match (word(1), word(2)) {
                _ if args.is(at, "copy") => {
                    order.keeps = true;
                    1
                }
                _ if args.is(at, "replace") => {
                    order.replaces = true;
                    1
                }
                (Some(password), _) if args.is(at, "auth") => {
                    order.target.password = Some(password);
                    2
                }
                (Some(user), Some(password)) if args.is(at, "auth2") => {
                    (order.target.user, order.target.password) = (Some(user), Some(password));
                    3
                }
                _ if args.is(at, "keys") => {
                    if !args.at(3).is_empty() {
                        return Err(Error::new(
                            "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
                        ));
                    }
                    order.keys = args.from(at + 1).iter().map(Box::from).collect();
                    break;
                }
                _ => return Err(Error::SYNTAX),
            };
        }
        let timeout = number::integer(args.at(5))?;
        order.timeout_ms = u64::try_from(timeout).ok().filter(|ms| *ms > 0).unwrap_or(1_000);
        order.target.database =
            u64::try_from(number::integer(args.at(4))?).map_err(|_| Error::DB_OUT_OF_RANGE)?;
        order.target.host = String::from_utf8_lossy(args.at(1)).into_owned();
        let port = number::integer(args.at(2))?;
        order.target.port =
            u16::try_from(port).map_err(|_| Error::new("ERR Invalid TCP port specified"))?;
        Ok(order)
    }
}

pub async fn run(client: Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let mut order = Order::parse(&args.args())?;
    // As in Redis, outside of clusters too.
    order.target.is_tls = client.core.borrow().config.tls.tls_cluster;
    let command = Command::of(args.args())?;
    // Keys of an open slot may go either way.
    let caller = Caller { asking: true, ..client.caller };
    client.core.borrow().check_slots(std::iter::once(command), caller)?;
    let mut found = false;
    for keys in order.keys.chunks(KEYS_TOGETHER) {
        found |= migrate(&client, &order, keys).await?;
    }
    Ok(client.reply(|reply| if found { reply.ok() } else { reply.simple("NOKEY") }))
}

/// A key on its way.
struct Moving {
    key: Box<[u8]>,
    /// Tells whether it was written since it was read.
    watcher: Watcher,
}

/// What was found at a key: its payload, and its time to live in milliseconds, 0 for ever.
type Found = Option<(Vec<u8>, i64)>;

/// Returns whether any of the keys was there.
async fn migrate(client: &Client, order: &Order, keys: &[Box<[u8]>]) -> Result<bool, Error> {
    let moving = (0..).zip(keys).map(|(number, key)| {
        // Connections have small numbers.
        Moving { key: key.clone(), watcher: Watcher(1 << 63 | client.id << 16 | number) }
    });
    let mut left: Vec<Moving> = moving.collect();
    let (mut found, mut refused, mut lost) = (false, None, None);
    for attempt in 0.. {
        let held = match attempt {
            0..FREE_ATTEMPTS => None,
            _ => match client.enter_late(blocks_of(&left)).await {
                Ok(held) => Some(held),
                Err(error) => {
                    lost = Some(error);
                    break;
                }
            },
        };
        let way = Way { client, order, held: held.as_ref(), is_first: attempt == 0 };
        let moved = way.send(left).await;
        if let Some(held) = held {
            client.leave(held);
        }
        found |= moved.found;
        refused = refused.or(moved.refused);
        lost = lost.or(moved.lost);
        left = moved.written;
        if left.is_empty() || lost.is_some() {
            break;
        }
    }
    let on_their_way = &client.core.borrow().shared.keys_on_their_way;
    left.iter().for_each(|moving| on_their_way.end(client.database, &moving.key));
    lost.or(refused).map_or(Ok(found), Err)
}

fn blocks_of(moving: &[Moving]) -> NumberSet {
    moving.iter().map(|moving| slot_of(&moving.key).block()).collect()
}

/// One attempt to move keys.
struct Way<'a> {
    client: &'a Client,
    order: &'a Order,
    /// Their blocks are claimed for this.
    held: Option<&'a Claimed>,
    /// Nothing of the keys was sent before.
    is_first: bool,
}

#[derive(Default)]
struct Moved {
    found: bool,
    /// The first error that the target has answered.
    refused: Option<Error>,
    /// Why it has not answered.
    lost: Option<Error>,
    /// Keys that were written while they were on their way.
    written: Vec<Moving>,
}

impl Way<'_> {
    async fn send(&self, moving: Vec<Moving>) -> Moved {
        let (database, begins) = (self.client.database, self.is_first && !self.order.keeps);
        let blocks = blocks_of(&moving);
        let found = self
            .with(
                blocks,
                |_| false,
                |core| {
                    let found = moving.iter().map(|moving| core.read_and_watch(database, moving));
                    let found: Vec<Found> = found.collect();
                    let leaving =
                        moving.iter().zip(&found).filter(|(_, found)| begins && found.is_some());
                    let on_their_way = &core.shared.keys_on_their_way;
                    leaving.for_each(|(moving, _)| on_their_way.begin(database, &moving.key));
                    found
                },
            )
            .await;
        let asked = moving.iter().zip(&found).map(|(moving, found)| self.tell(&moving.key, found));
        let answers = join_all(asked).await;

        let mut moved = Moved { found: found.iter().any(Option::is_some), ..Moved::default() };
        let mut lost = None;
        let mut sent = Vec::with_capacity(moving.len());
        for (answer, found) in answers.into_iter().zip(&found) {
            // A key that was never there was not sent either.
            let is_sent = found.is_some() || !self.is_first;
            sent.push((is_sent, is_sent && matches!(answer, Ok(None))));
            match answer {
                Ok(refused) => moved.refused = moved.refused.or(refused),
                Err(error) => lost = lost.or(Some(error)),
            }
        }
        let (moves, is_stopped) = (!self.order.keeps, self.is_stopped());
        let caller = self.client.caller;
        // A failover may have begun since the keys were read. Then they stay until it is known whose they are.
        let (written, effects, demoted) = self
            .with(blocks, Pause::holds_writes, |core| {
                let now = core.server.now.wall_ms;
                // A replica has its primary's keys, whatever has begun here.
                let demoted = core.check_role(caller, moves).err();
                let (mut written, mut done) = (Vec::new(), Vec::new());
                for (moving, (is_sent, is_taken)) in moving.into_iter().zip(sent) {
                    let block = NumberSet::of(slot_of(&moving.key).block());
                    let is_unchanged = core.end_watch(moving.watcher, &block, now);
                    let leaves = is_taken && moves && demoted.is_none();
                    if leaves && !is_unchanged {
                        written.push(moving);
                        continue;
                    }
                    if is_sent && moves {
                        core.shared.keys_on_their_way.end(database, &moving.key);
                    }
                    if leaves {
                        done.push(moving.key);
                    }
                }
                if !done.is_empty() {
                    core.delete(database, &done);
                }
                // Else they go the way of every command's.
                (written, is_stopped.then(|| core.take_effects()), demoted)
            })
            .await;
        effects.into_iter().for_each(|effects| self.client.add_effects(effects));
        moved.written = written;
        moved.refused = moved.refused.or(demoted);
        moved.lost = lost.as_ref().map(lost_error);
        moved
    }

    /// Gives the target what was found at a key. `Some`: what it has against that.
    async fn tell(&self, key: &[u8], found: &Found) -> Result<Option<Error>, AskError> {
        let Way { client, order, .. } = self;
        let core = &client.core;
        let timeout_ms =
            if self.is_stopped() { order.timeout_ms.min(HELD_MS) } else { order.timeout_ms };
        let in_cluster = core.borrow().cluster.is_some();
        let answer = match found {
            Some((payload, ttl)) => {
                let word = if in_cluster { &b"RESTORE-ASKING"[..] } else { b"RESTORE" };
                let ttl = ttl.to_string();
                let mut words = vec![word, key, ttl.as_bytes(), payload];
                if order.replaces || !self.is_first {
                    words.push(b"REPLACE");
                }
                ask(core, &order.target, words, timeout_ms).await?
            }
            None if self.is_first => return Ok(None),
            // It was sent, and deleted here since.
            None => {
                let asking = ask(core, &order.target, [&b"ASKING"[..]], timeout_ms);
                let delete = ask(core, &order.target, [b"DEL", key], timeout_ms);
                join(asking, delete).await.1?
            }
        };
        Ok(match answer {
            Value::Error(text) => {
                let text = String::from_utf8_lossy(&text);
                Some(Error::text(format!("ERR Target instance replied with error: {text}")))
            }
            _ => None,
        })
    }

    /// By this command or by the transaction that it is part of.
    fn is_stopped(&self) -> bool {
        self.held.is_some() || self.client.inside
    }

    /// Works on keys of `blocks`, but waits while `is_held` says that writes are paused. If this command has claimed the
    /// blocks already, it does not wait, because the pause waits for it.
    async fn with<T>(
        &self,
        blocks: NumberSet,
        is_held: fn(&Pause) -> bool,
        work: impl FnOnce(&mut Core) -> T,
    ) -> T {
        let core = &self.client.core;
        match self.held {
            Some(held) => held.with(core, work),
            None if self.client.inside => Claimed::of_transaction(blocks).with(core, work),
            None => write_with(core, blocks, is_held, work).await,
        }
    }
}

/// Keys of which MIGRATE is sending copies away, by database.
#[derive(Default)]
pub struct KeysOnTheirWay(Mutex<HashMap<usize, Copies>>);

/// How many of each key.
type Copies = HashMap<Box<[u8]>, usize>;

impl KeysOnTheirWay {
    /// Whether the target of a MIGRATE may have an outdated copy of the key. If the key is no longer here, that copy is about
    /// to be deleted, and with it whatever a client writes there meanwhile.
    pub fn has(&self, database: usize, key: &[u8]) -> bool {
        lock(&self.0).get(&database).is_some_and(|keys| keys.contains_key(key))
    }

    fn begin(&self, database: usize, key: &[u8]) {
        *lock(&self.0).entry(database).or_default().entry(key.into()).or_default() += 1;
    }

    fn end(&self, database: usize, key: &[u8]) {
        let mut all = lock(&self.0);
        let keys = all.entry(database).or_default();
        if let Some(copies) = keys.get_mut(key) {
            *copies -= 1;
            if *copies == 0 {
                keys.remove(key);
            }
        }
    }
}

impl Core {
    fn read_and_watch(&mut self, database: usize, moving: &Moving) -> Found {
        self.watch_key(moving.watcher, database, &moving.key);
        let (key, now) = (self.shard.hasher.key(&moving.key), self.server.now.wall_ms);
        let entry = self.shard.databases[database].get(&key)?;
        let ttl = match entry.expire_at() {
            None => 0,
            Some(at) if at < now => return None,
            Some(at) => (at - now).max(1),
        };
        Some((dump::dump(&entry, self.shard.settings.dump_format()), ttl))
    }
}

fn lost_error(error: &AskError) -> Error {
    Error::text(match error {
        AskError::Refused(text) => format!("ERR Target instance replied with error: {text}"),
        AskError::Unreachable(_) | AskError::Busy => {
            format!("IOERR error or timeout connecting to the client: the target is {error}")
        }
        AskError::TimedOut | AskError::Lost(_) => format!(
            "IOERR error or timeout reading from target instance: {error}. Keys that are still here may be there too"
        ),
    })
}
