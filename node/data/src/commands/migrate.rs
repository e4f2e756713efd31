//! MIGRATE: sends keys to another server, and deletes them here once the server has them.
//!
//! The command is atomic, as in Redis: it locks its keys until the target has
//! replied and the keys are deleted. No command, expiry or eviction can change a key whose copy is
//! in transit, so a copy is sent once and never revoked. Other keys stay available. CLIENT PAUSE
//! and failovers wait for the locks, so the deletion cannot fall into a pause.
//!
//! A RESTORE that got no reply may still run, after a later attempt has moved a newer value. Each
//! therefore carries a ticket from the target, which that later attempt revokes. Redis, Valkey and
//! earlier releases issue no tickets.

use ringfort_commands::handlers::dump;
use ringfort_commands::table::Command;
use ringfort_core::keyspace::keys::Caller;
use ringfort_engine::cold::ResidentEntries;
use ringfort_engine::{Locks, Progress, Unit};
use ringfort_links::synchronous::commit;
use ringfort_resp::Value;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::remote_error::{RemoteError, rejects_arguments};
use ringfort_resp::slot::slot_of;
use ringfort_resp::text::number;
use ringfort_server::compute::Work;
use ringfort_server::outgoing::{OutgoingError, Target, ask, connection_to};
use ringfort_server::tasks::{blocking, executor, join_all};
use ringfort_store::OwnedEntry;

use crate::cluster::delete;
use crate::worker::{Client, DataNode, Worker};

/// The number of keys that MIGRATE sends per batch. This limits the memory for their serialized
/// copies.
const KEYS_TOGETHER: usize = 256;

/// The upper limit on MIGRATE's timeout argument inside a transaction or script, because these keep
/// all stripes locked meanwhile.
const TRANSACTION_TIMEOUT_MS_MAX: u64 = 1_000;

/// The number of times that a key is sent with a ticket. A key that the target's clients write all
/// the time is then sent without one.
const TICKETS_MAX: usize = 2;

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
    // The client decides when to try again.
    order.target.skips_backoff = true;
    if client.inside {
        order.timeout_ms = order.timeout_ms.min(TRANSACTION_TIMEOUT_MS_MAX);
    }
    let command = Command::of(args.args())?;
    let stripes = order.keys.iter().map(|key| slot_of(key).stripe()).collect();
    let locks = client.enter_late(stripes).await?;
    let keys = client.worker.borrow().key_set(order.keys.iter().map(|key| &**key));
    let mut unit = Unit::new(&client, Locks::Stripes(locks, Some(keys)), Progress::Written);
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
    let period = commit::period(&*client.worker.borrow());
    let mut transfer = Transfer::new(client, unit, order, period);
    for keys in order.keys.chunks(KEYS_TOGETHER) {
        transfer.send_batch(keys).await?;
        if transfer.lost.is_some() {
            break;
        }
    }
    if !order.keeps && !transfer.restored.is_empty() {
        client.check_role(true)?;
        client.note_write();
        unit.with(|worker| {
            for keys in transfer.restored.chunks(KEYS_TOGETHER) {
                delete(worker, client.database, keys);
            }
        });
    }
    transfer.result()
}

/// Sends the keys of one MIGRATE, and collects the target's answers.
struct Transfer<'a> {
    client: &'a Client,
    unit: &'a Unit<DataNode>,
    order: &'a MigrateRequest,
    /// The [`commit::period`] in which the command started.
    period: u64,
    has_found_keys: bool,
    restored: Vec<&'a [u8]>,
    /// The target's first error reply.
    refusal: Option<Error>,
    /// Why the first request without a reply got none.
    lost: Option<OutgoingError>,
}

impl<'a> Transfer<'a> {
    fn new(
        client: &'a Client,
        unit: &'a Unit<DataNode>,
        order: &'a MigrateRequest,
        period: u64,
    ) -> Self {
        Transfer {
            client,
            unit,
            order,
            period,
            has_found_keys: false,
            restored: Vec::new(),
            refusal: None,
            lost: None,
        }
    }

    async fn send_batch(&mut self, keys: &'a [Box<[u8]>]) -> Result<(), Error> {
        let mut entries = self.unit.with(|worker| copy_entries(worker, self.client.database, keys));
        let mut unsent = Vec::new();
        while let Some((key, entry)) = entries.next().await? {
            unsent.push(KeyDump::of(self.client, key, entry).await?);
        }
        self.has_found_keys |= !unsent.is_empty();
        for attempt in 0..=TICKETS_MAX {
            if attempt < TICKETS_MAX && self.wants_tickets() {
                unsent = self.reserve(unsent).await;
            }
            if self.lost.is_some() {
                break;
            }
            // The target must not get a value that a failover here can take back. This also shows
            // that no successor had moved the keys when the tickets were issued.
            commit::confirm(&self.client.worker, self.period).await?;
            unsent = self.restore(unsent).await;
            if unsent.is_empty() || self.lost.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// COPY hands no key over, so it saves the round trip.
    fn wants_tickets(&self) -> bool {
        if self.order.keeps {
            return false;
        }
        let worker = &mut *self.client.worker.borrow_mut();
        let connection = connection_to(worker, &self.order.target);
        connection.is_none() || connection != worker.node().connection_without_tickets
    }

    /// Asks for a ticket for each key, and returns those that the target has not refused.
    async fn reserve(&mut self, dumps: Vec<KeyDump<'a>>) -> Vec<KeyDump<'a>> {
        let requests = dumps.iter().map(|dump| self.ask(vec![dump.key, b"0", b"", b"RESERVE"]));
        let replies = join_all(requests).await;
        let mut accepted = Vec::new();
        for (mut dump, reply) in dumps.into_iter().zip(replies) {
            match reply {
                Ok(Value::Integer(ticket)) => {
                    dump.ticket = Some(ticket);
                    accepted.push(dump);
                }
                // A server without tickets rejects either the option or the empty payload.
                Ok(Value::Error(text)) if !rejects_arguments(&text) => {
                    self.note_refusal(&text);
                }
                Ok(_) => {
                    self.note_target_without_tickets();
                    accepted.push(dump);
                }
                Err(error) => self.note_lost(error),
            }
        }
        accepted
    }

    /// Sends the keys, and returns those whose tickets were no longer valid.
    async fn restore(&mut self, dumps: Vec<KeyDump<'a>>) -> Vec<KeyDump<'a>> {
        let replies = join_all(dumps.iter().map(|dump| self.restore_one(dump))).await;
        let mut unsent = Vec::new();
        for (mut dump, reply) in dumps.into_iter().zip(replies) {
            let had_ticket = dump.ticket.take().is_some();
            match reply {
                Ok(Value::Error(text))
                    if had_ticket && RemoteError::of(&text) == RemoteError::StaleTicket =>
                {
                    unsent.push(dump);
                }
                Ok(Value::Error(text)) => self.note_refusal(&text),
                Ok(_) => self.restored.push(dump.key),
                Err(error) => self.note_lost(error),
            }
        }
        unsent
    }

    async fn restore_one(&self, dump: &KeyDump<'_>) -> Result<Value, OutgoingError> {
        let ttl_ms = dump.ttl_ms.to_string();
        let ticket = dump.ticket.map(|number| number.to_string());
        let mut arguments = vec![dump.key, ttl_ms.as_bytes(), &dump.payload];
        if let Some(ticket) = &ticket {
            arguments.extend([b"TICKET", ticket.as_bytes()]);
        }
        self.ask(arguments).await
    }

    /// Sends a RESTORE with these arguments.
    async fn ask(&self, mut arguments: Vec<&[u8]>) -> Result<Value, OutgoingError> {
        let worker = &self.client.worker;
        let in_cluster = worker.borrow().node().cluster.is_some();
        let name = if in_cluster { &b"RESTORE-ASKING"[..] } else { b"RESTORE" };
        arguments.insert(0, name);
        if self.order.replaces {
            arguments.push(b"REPLACE");
        }
        ask(worker, &self.order.target, arguments, self.order.timeout_ms).await
    }

    fn note_refusal(&mut self, text: &[u8]) {
        self.refusal.get_or_insert_with(|| target_error(&String::from_utf8_lossy(text)));
    }

    fn note_lost(&mut self, error: OutgoingError) {
        self.lost.get_or_insert(error);
    }

    /// The next connection asks again, because the target may have been upgraded by then.
    fn note_target_without_tickets(&self) {
        let worker = &mut *self.client.worker.borrow_mut();
        let connection = connection_to(worker, &self.order.target);
        worker.node_mut().connection_without_tickets = connection;
    }

    /// Returns whether any of the keys existed, or the first error.
    fn result(self) -> Result<bool, Error> {
        if let Some(error) = self.lost {
            return Err(lost_error(&error));
        }
        self.refusal.map_or(Ok(self.has_found_keys), Err)
    }
}

/// A key serialized by MIGRATE, as the arguments of the RESTORE that is sent to the target.
struct KeyDump<'a> {
    key: &'a [u8],
    /// The key's remaining time to live in milliseconds, or 0 if it does not expire.
    ttl_ms: i64,
    payload: Vec<u8>,
    ticket: Option<i64>,
}

/// Copies the entries of those `keys` that exist. They must be locked.
fn copy_entries<'a>(
    worker: &Worker,
    database: usize,
    keys: &'a [Box<[u8]>],
) -> ResidentEntries<&'a [u8]> {
    let keyspace = worker.keyspace();
    let now = worker.server().now().wall_ms;
    let mut copies = Vec::new();
    for key in keys {
        if let Some(entry) = keyspace.databases[database].get(&keyspace.hasher.key(key))
            && entry.expire_at().is_none_or(|at| at >= now)
        {
            copies.push((&key[..], entry.copy_as(key)));
        }
    }
    ResidentEntries::new(worker, copies)
}

impl<'a> KeyDump<'a> {
    async fn of(client: &Client, key: &'a [u8], entry: OwnedEntry) -> Result<Self, Error> {
        let now = client.worker.borrow().server().now().wall_ms;
        let ttl_ms = entry.get().expire_at().map_or(0, |at| (at - now).max(1));
        let settings = client.worker.borrow().keyspace().settings.clone();
        let is_long = dump::check_cost(&entry.get()).is_err();
        let dump = move || settings.dump(&entry.get());
        let payload = if is_long {
            let _permit = executor(&client.worker).permit(Work::Unit).await;
            blocking(&client.worker, dump).await.map_err(|it| Error::text(format!("ERR {it}")))?
        } else {
            dump()
        };
        Ok(KeyDump { key, ttl_ms, payload, ticket: None })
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
        OutgoingError::TimedOut | OutgoingError::Lost(_) | OutgoingError::TooLarge => format!(
            "IOERR error or timeout reading from target instance: {error}. Keys that are still here may be there too"
        ),
    })
}
