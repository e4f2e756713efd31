//! MIGRATE: sends keys to another server, and deletes them here once the server has them.
//!
//! The command is atomic, as in Redis: it locks its keys until the target has
//! replied and the keys are deleted. No command, expiry or eviction can change a key whose copy is
//! in transit, so a copy is sent once and never revoked. Other keys stay available. CLIENT PAUSE
//! and failovers wait for the locks, so the deletion cannot fall into a pause.

use ringfort_commands::handlers::dump;
use ringfort_commands::table::Command;
use ringfort_core::keyspace::keys::Caller;
use ringfort_engine::{Locks, Unit};
use ringfort_links::synchronous::commit;
use ringfort_resp::Value;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::slot::slot_of;
use ringfort_resp::text::number;
use ringfort_server::compute::Work;
use ringfort_server::outgoing::{OutgoingError, Target, ask};
use ringfort_server::tasks::{blocking, executor, join_all};

use crate::cluster::delete;
use crate::worker::{Client, DataNode};

/// The number of keys that MIGRATE sends per batch. This limits the memory for their serialized
/// copies.
const KEYS_TOGETHER: usize = 256;

/// The upper limit on MIGRATE's timeout argument inside a transaction or script, because these keep
/// all stripes locked meanwhile.
const TRANSACTION_TIMEOUT_MS_MAX: u64 = 1_000;

#[derive(Default)]
struct MigrateRequest {
    target: Target,
    timeout_ms: u64,
    /// MIGRATE's COPY option: do not delete the local keys.
    keeps: bool,
    replaces: bool,
    keys: Vec<Box<[u8]>>,
}

impl MigrateRequest {
    /// Parses `MIGRATE host port key|"" destination-db timeout [COPY] [REPLACE] [AUTH password |
    /// AUTH2 user password] [KEYS key ...]`.
    fn parse(args: &Args) -> Result<MigrateRequest, Error> {
        let mut order = MigrateRequest { keys: vec![args.at(3).into()], ..Default::default() };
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
    let mut order = MigrateRequest::parse(&args.args())?;
    // As in Redis, `tls-cluster` applies to MIGRATE even without cluster mode.
    order.target.is_tls = client.worker.borrow().node().config.tls.tls_cluster;
    if client.inside {
        order.timeout_ms = order.timeout_ms.min(TRANSACTION_TIMEOUT_MS_MAX);
    }
    let command = Command::of(args.args())?;
    let stripes = order.keys.iter().map(|key| slot_of(key).stripe()).collect();
    let locks = client.enter_late(stripes).await?;
    let keys = client.worker.borrow().key_set(order.keys.iter().map(|key| &**key));
    let mut unit = Unit::new(&client, Locks::Stripes(locks, Some(keys)));
    unit.narrow();
    let found = migrate(&client, &unit, command, &order).await;
    unit.commit();
    found.map(|found| client.reply(|reply| if found { reply.ok() } else { reply.simple("NOKEY") }))
}

/// Performs MIGRATE: sends the keys to the target with RESTORE and, without COPY, deletes those
/// that it accepts. Returns whether any of the keys existed. A key that the target rejects stays
/// here; the remaining keys are still sent, and then the first error is returned.
async fn migrate(
    client: &Client,
    unit: &Unit<DataNode>,
    command: Command<'_>,
    order: &MigrateRequest,
) -> Result<bool, Error> {
    // The slot's owner and this node's role may have changed while the command waited for its
    // locks. Keys of an open slot may go either way. A transaction or script has been admitted.
    if !client.inside {
        let caller = Caller { asking: true, ..client.caller };
        client.worker.borrow().check_slots(std::iter::once(command), caller)?;
    }
    client.check_role(!order.keeps)?;
    // The target must not get a value that a failover here can take back.
    let period = commit::period(&*client.worker.borrow());
    commit::confirm(&client.worker, period).await?;
    let (mut found, mut restored, mut refused, mut lost) = (false, Vec::new(), None, None);
    for keys in order.keys.chunks(KEYS_TOGETHER) {
        let mut dumps = Vec::new();
        for key in keys {
            dumps.extend(KeyDump::read(client, unit, key).await?);
        }
        found |= !dumps.is_empty();
        let replies = join_all(dumps.iter().map(|dump| dump.restore(client, order))).await;
        for (dump, reply) in dumps.iter().zip(replies) {
            match reply {
                Ok(Value::Error(text)) => refused = refused.or(Some(text)),
                Ok(_) => restored.push(dump.key),
                Err(error) => lost = lost.or(Some(error)),
            }
        }
        if lost.is_some() {
            break;
        }
    }
    if !order.keeps && !restored.is_empty() {
        client.check_role(true)?;
        client.note_write();
        unit.with(|worker| {
            restored.chunks(KEYS_TOGETHER).for_each(|keys| delete(worker, client.database, keys));
        });
    }
    if let Some(error) = lost {
        return Err(lost_error(&error));
    }
    refused.map_or(Ok(found), |text| Err(target_error(&String::from_utf8_lossy(&text))))
}

/// A key serialized by MIGRATE, as the arguments of the RESTORE that is sent to the target.
struct KeyDump<'a> {
    key: &'a [u8],
    /// The key's remaining time to live in milliseconds, or 0 if it does not expire.
    ttl_ms: i64,
    payload: Vec<u8>,
}

impl<'a> KeyDump<'a> {
    async fn read(
        client: &Client,
        unit: &Unit<DataNode>,
        key: &'a [u8],
    ) -> Result<Option<Self>, Error> {
        let found = unit.with(|worker| {
            let (keyspace, now) = (worker.keyspace(), worker.server().now().wall_ms);
            let entry = keyspace.databases[client.database].get(&keyspace.hasher.key(key))?;
            let ttl_ms = match entry.expire_at() {
                None => 0,
                Some(at) if at < now => return None,
                Some(at) => (at - now).max(1),
            };
            Some((entry.copy_as(key), ttl_ms, keyspace.settings.clone()))
        });
        let Some((entry, ttl_ms, settings)) = found else { return Ok(None) };
        let is_long = dump::check_cost(&entry.get()).is_err();
        let dump = move || settings.dump(&entry.get());
        let payload = if is_long {
            let _turn = executor(&client.worker).turn(Work::Command).await;
            blocking(&client.worker, dump).await.map_err(|it| Error::text(format!("ERR {it}")))?
        } else {
            dump()
        };
        Ok(Some(KeyDump { key, ttl_ms, payload }))
    }

    async fn restore(
        &self,
        client: &Client,
        order: &MigrateRequest,
    ) -> Result<Value, OutgoingError> {
        let in_cluster = client.worker.borrow().node().cluster.is_some();
        let name = if in_cluster { &b"RESTORE-ASKING"[..] } else { b"RESTORE" };
        let ttl_ms = self.ttl_ms.to_string();
        let mut words = vec![name, self.key, ttl_ms.as_bytes(), &self.payload];
        if order.replaces {
            words.push(b"REPLACE");
        }
        ask(&client.worker, &order.target, words, order.timeout_ms).await
    }
}

fn target_error(text: &str) -> Error {
    Error::text(format!("ERR Target instance replied with error: {text}"))
}

fn lost_error(error: &OutgoingError) -> Error {
    Error::text(match error {
        OutgoingError::Refused(text) => return target_error(text),
        OutgoingError::Unreachable(_) | OutgoingError::Busy => {
            format!("IOERR error or timeout connecting to the client: the target is {error}")
        }
        OutgoingError::TimedOut | OutgoingError::Lost(_) => format!(
            "IOERR error or timeout reading from target instance: {error}. Keys that are still here may be there too"
        ),
    })
}
