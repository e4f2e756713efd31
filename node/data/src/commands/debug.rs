//! DEBUG: subcommands for tests and introspection.

use ringfort_commands::cold::ColdValue;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_core::keyspace::{debug, digest};
use ringfort_engine::KeyAccess;
use ringfort_engine::cold::{ResidentEntries, wait_for_room, when_loaded};
use ringfort_engine::locks::all_stripes;
use ringfort_links::publish::replicate_keyless;
use ringfort_persistence::{append_only, stored};
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::slot::{Slot, slot_of};
use ringfort_resp::text::glob::{self, Case};
use ringfort_resp::text::number;
use ringfort_resp::text::number::hex;
use ringfort_resp::{Protocol, Reply};
use ringfort_server::tasks::next_iteration;
use ringfort_server::tasks::{call_on, on_all_workers, on_worker};

use crate::cluster::is_gone;
use crate::commands::{control_thread, with_all_workers};
use crate::worker::{Client, Worker};

type Switch = fn(&mut Worker, bool);

/// The subcommands that take `0` or `1` and set a flag on every worker.
const SWITCHES: [(&str, Switch); 4] = [
    ("set-active-expire", |worker, on| worker.keyspace_mut().settings.active_expire = on),
    ("pause-cron", |worker, on| worker.server_mut().pause_maintenance(on)),
    ("shuffle-clients", |worker, on| worker.server_mut().shuffle_clients(on)),
    ("set-disable-deny-scripts", |worker, on| worker.scripts_mut().may_debug = on),
];

pub async fn run(client: Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let words = args.args();
    let count = words.len();
    let ok = || Ok(client.reply(|reply| reply.ok()));
    let bypasses_log = words.is(1, "populate")
        || words.is(1, "loadaof")
        || words.is(1, "reload") && words.is(2, "nosave");
    if bypasses_log && client.worker.borrow().node().shared.replication.synchronous().is_member() {
        return Err(Error::new("ERR A synchronous member changes its data only through its log"));
    }
    if words.is(1, "sleep") && count == 3 {
        return sleep(&client, &words).await;
    }
    if words.is(1, "segfault") && count == 2 {
        // The crash report goes to the log; there is no reply.
        signal_hook::low_level::raise(signal_hook::consts::SIGSEGV)
            .map_err(|_| Error::new("ERR The signal could not be raised"))?;
    }
    if words.is(1, "digest") && count == 2 {
        return whole_digest(&client).await;
    }
    if words.is(1, "digest-value") {
        return value_digests(&client, args).await;
    }
    if words.is(1, "object") && count == 3 {
        return object(&client, args).await;
    }
    if words.is(1, "populate") && (3..=5).contains(&count) {
        return populate(&client, &words).await;
    }
    if let Some(set) = words.choice(1, &SWITCHES)
        && count == 3
    {
        let on = &words[2] != b"0";
        on_all_workers(&client.worker, move |worker| set(worker, on)).await;
        return ok();
    }
    if words.is(1, "replybuffer") && count == 4 && words.is(2, "resizing") {
        return ok();
    }
    if words.is(1, "log") && count == 3 {
        ringfort_server::warning!("DEBUG LOG: {}", String::from_utf8_lossy(&words[2]));
        return ok();
    }
    if words.is(1, "protocol") && count == 3 {
        return protocol(&client, &words);
    }
    if words.is(1, "error") && count == 3 {
        // This reply is for testing clients. No command failed, so no error is counted.
        let error = Error::text(String::from_utf8_lossy(&words[2]).into_owned());
        return Ok(client.reply(|reply| reply.error(&error)));
    }
    if words.is(1, "lose-ring") && count == 3 {
        return lose_ring(&client, &words).await;
    }
    if words.is(1, "stringmatch-len") && count == 4 {
        return string_match(&client, &words);
    }
    if words.is(1, "slotmigration") && count == 4 {
        return halt_slot_moves(&client, &words).await;
    }
    if words.is(1, "replicate") && count >= 3 {
        replicate_keyless(&mut *client.worker.borrow_mut(), &words.from(2));
        return ok();
    }
    if count >= 3 && ringfort_control::FAULTS.iter().any(|name| words.is(1, name)) {
        let control = control_thread(&client.worker).ok_or(Error::NO_CLUSTER)?;
        let args = args.clone();
        call_on(&client.worker, control, move |control| control.take_fault(&args.args())).await?;
        return ok();
    }
    // Imported keys could not be merged into the new key space.
    if (words.is(1, "reload") || words.is(1, "loadaof"))
        && client.worker.borrow_mut().node_mut().migrations.imported_keys().next().is_some()
    {
        return Err(Error::new("ERR The data cannot be reloaded while slots are being imported"));
    }
    if words.is(1, "reload") {
        return reload(&client, &words).await;
    }
    if words.is(1, "loadaof") && count == 2 {
        if client.inside {
            return Err(Error::new("ERR DEBUG LOADAOF inside MULTI is not supported by this node"));
        }
        if let Err(error) = append_only::reload(&client.worker).await {
            ringfort_server::warning!("DEBUG LOADAOF: {error}");
            return Err(Error::new("ERR Error trying to load the AOF files, check server logs."));
        }
        return ok();
    }
    if words.is(1, "help") && count == 2 {
        return Ok(help(&client));
    }
    Err(Error::subcommand_arity("DEBUG", &words[1]))
}

/// `DEBUG RELOAD [NOSAVE]`: saves an RDB file, unless NOSAVE is given, then replaces the dataset
/// with the file's contents. Fails inside a transaction.
async fn reload(client: &Client, words: &Args<'_>) -> Result<Vec<u8>, Error> {
    if client.inside {
        return Err(Error::new("ERR DEBUG RELOAD inside MULTI is not supported by this node"));
    }
    if !(2..words.len()).all(|at| words.is(at, "nosave")) {
        return Err(Error::new("ERR DEBUG RELOAD only supports the NOSAVE option."));
    }
    stored::reload(&client.worker, words.len() == 2).await?;
    Ok(client.reply(|reply| reply.ok()))
}

/// `DEBUG SLOTMIGRATION PREVENT-PAUSE|PREVENT-FAILOVER 0|1`: with 1, halts outgoing slot migrations
/// before they pause writes or hand over the slots; 0 lets them continue.
async fn halt_slot_moves(client: &Client, words: &Args<'_>) -> Result<Vec<u8>, Error> {
    let (pause, grant) = (words.is(2, "prevent-pause"), words.is(2, "prevent-failover"));
    if !pause && !grant {
        return Err(Error::SYNTAX);
    }
    let on = &words[3] != b"0";
    on_worker(&client.worker, 0, move |worker: &mut Worker| {
        let halts = worker.node_mut().migrations.halts_mut();
        *(if pause { &mut halts.before_pause } else { &mut halts.before_grant }) = on;
    })
    .await;
    Ok(client.reply(|reply| reply.ok()))
}

/// `DEBUG LOSE-RING worker`: makes that worker's io_uring or epoll driver fail.
async fn lose_ring(client: &Client, words: &Args<'_>) -> Result<Vec<u8>, Error> {
    let workers = client.worker.borrow().server().workers();
    let worker =
        usize::try_from(number::integer(&words[2])?).ok().filter(|worker| *worker < workers);
    let worker = worker.ok_or(Error::new("ERR No such worker"))?;
    on_worker(&client.worker, worker, |worker| {
        worker.server_mut().sockets_mut().simulate_failure()
    })
    .await;
    Ok(client.reply(|reply| reply.ok()))
}

/// `DEBUG SLEEP seconds`: blocks every worker, so that the whole node stalls.
async fn sleep(client: &Client, words: &Args<'_>) -> Result<Vec<u8>, Error> {
    // An invalid number counts as zero, as in Redis.
    let seconds = number::parse_double(&words[2]).unwrap_or(0.0);
    let duration =
        std::time::Duration::try_from_secs_f64(seconds.max(0.0)).map_err(|_| Error::NOT_A_FLOAT)?;
    let home = client.worker.borrow().server().id();
    // Message the other workers first, because a job for this worker runs immediately.
    let workers = client.worker.borrow().server().workers();
    let others = (0..workers).filter(|worker| *worker != home);
    let elsewhere = ringfort_server::tasks::join_all(others.map(|worker| {
        Box::pin(on_worker(&client.worker, worker, move |_: &mut Worker| {
            std::thread::sleep(duration)
        }))
    }));
    let here = async {
        // This is polled after the messages above were queued, so the flush sends them.
        client.worker.borrow_mut().server_mut().mailbox_mut().flush();
        std::thread::sleep(duration);
    };
    futures_util::future::join(elsewhere, here).await;
    Ok(client.reply(|reply| reply.ok()))
}

async fn whole_digest(client: &Client) -> Result<Vec<u8>, Error> {
    let digest =
        |worker: &mut Worker| digest::partial(worker.keyspace(), |key| !is_gone(worker, key));
    let parts = with_all_workers(client, digest).await?;
    let mut whole = digest::PartialDigest::default();
    for (part, cold) in parts {
        whole.combine(&part);
        let mut loaded = ResidentEntries::new(&*client.worker.borrow(), cold);
        while let Some((database, entry)) = loaded.next().await? {
            whole.add(database, entry.get());
        }
    }
    Ok(client.reply(|reply| reply.simple(&hex(&whole.finish()))))
}

async fn value_digests(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let (args, database) = (args.args().from(2), client.database);
    let digests = |worker: &mut Worker| {
        let keyspace = worker.keyspace();
        let entry = |key| keyspace.databases[database].get(&keyspace.hasher.key(key));
        args.iter().map(|key| hex(&digest::of_value(entry(key)))).collect::<Vec<_>>()
    };
    let digests = with_values(client, args, digests).await?;
    Ok(client.reply(|reply| reply.array_of(digests, |reply, digest| reply.simple(&digest))))
}

async fn object(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let args = args.args();
    let (key, database, now) = (args.at(2), client.database, client.now);
    let line = |worker: &mut Worker| debug::object_line(worker.keyspace(), database, now, key);
    let line = with_values(client, args.from(2).first(1), line).await?;
    let line = line.ok_or(Error::NO_SUCH_KEY)?;
    Ok(client.reply(|reply| reply.simple(&line)))
}

/// Runs `work` while the keys `names` are locked and have their values, even if they have expired.
async fn with_values<T>(
    client: &Client,
    names: Args<'_>,
    work: impl FnOnce(&mut Worker) -> T,
) -> Result<T, Error> {
    let database = client.database;
    let find = |keyspace: &mut Keyspace| {
        let entry = |name| keyspace.databases[database].get(&keyspace.hasher.key(name));
        let extents = names.iter().filter_map(|name| entry(name)?.extent());
        extents.map(|extent| ColdValue { database, extent }).collect()
    };
    let locked = client.enter(names.iter().map(|name| slot_of(name).stripe()).collect()).await?;
    let loaded =
        when_loaded(async || locked.with(&client.worker, |worker| worker.load(find))).await;
    let result = loaded.map(|()| locked.with(&client.worker, work));
    client.leave(locked);
    result
}

/// `DEBUG POPULATE count [prefix [size]]`: each worker creates the keys in its own stripes.
async fn populate(client: &Client, words: &Args<'_>) -> Result<Vec<u8>, Error> {
    const POPULATE_STEP_BYTES: usize = 1 << 20;
    let positive = |word: &[u8]| {
        let number = number::parse_integer(word).and_then(|number| u64::try_from(number).ok());
        number.ok_or(Error::new("ERR value is out of range, must be positive"))
    };
    let count = positive(&words[2])?;
    let prefix: Box<[u8]> = words.get(3).unwrap_or(b"key").into();
    let size = words.get(4).map_or(Ok(0), positive)? as usize;
    let (database, now) = (client.database, client.now);
    if client.worker.borrow().cold_reads().is_none() || client.inside {
        let populate = move |worker: &mut Worker| {
            let own = worker.keyspace().own;
            let owns = |slot: Slot| own.has(slot.stripe());
            debug::populate(worker.keyspace_mut(), database, now, 0..count, &prefix, size, owns);
        };
        with_all_workers(client, populate).await?;
        return Ok(client.reply(|reply| reply.ok()));
    }
    // Values can become cold only while the stripes are unlocked.
    let step_len = (POPULATE_STEP_BYTES / (size + 64)).max(1);
    for first in (0..count).step_by(step_len) {
        let numbers = first..count.min(first + step_len as u64);
        let populate = |worker: &mut Worker| {
            debug::populate(worker.keyspace_mut(), database, now, numbers, &prefix, size, |_| true)
        };
        super::with_stripes(client, all_stripes(), populate).await?;
        next_iteration().await;
        wait_for_room(&client.worker).await;
    }
    Ok(client.reply(|reply| reply.ok()))
}

fn string_match(client: &Client, words: &Args) -> Result<Vec<u8>, Error> {
    let len = usize::try_from(number::integer(&words[2])?).map_err(|_| Error::NOT_AN_INTEGER)?;
    let text = vec![b'a'; len.min(1 << 20)];
    let matched = glob::matches(&words[3], &text, Case::Sensitive);
    Ok(client.reply(|reply| reply.int(matched.into())))
}

/// `DEBUG PROTOCOL type`: replies with a sample value of that RESP type.
fn protocol(client: &Client, words: &Args) -> Result<Vec<u8>, Error> {
    let name = String::from_utf8_lossy(&words[2]).to_lowercase();
    let known = [
        "string", "integer", "double", "bignum", "null", "array", "set", "map", "attrib", "push",
        "verbatim", "true", "false",
    ];
    if !known.contains(&name.as_str()) {
        return Err(Error::new(
            "ERR Wrong protocol type name. Please use one of the following: \
             string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
        ));
    }
    if name == "push" && client.protocol == Protocol::Resp2 {
        return Err(Error::new("ERR RESP2 is not supported by this command"));
    }
    Ok(client.reply(|reply| match name.as_str() {
        "string" => reply.text("Hello World"),
        "integer" => reply.int(12345),
        // Redis sends exactly this value; it is not an approximation of pi.
        #[expect(clippy::approx_constant)]
        "double" => reply.double(3.141),
        "null" => reply.null(),
        "bignum" => reply.big_number("1234567999999999999999999999999999999"),
        "array" => reply.array_of([0, 1, 2], Reply::int),
        "set" => {
            reply.set(3);
            (0..3).for_each(|n| reply.int(n));
        }
        "map" => {
            reply.map(3);
            for n in 0..3 {
                reply.int(n);
                reply.boolean(n == 1);
            }
        }
        "attrib" => {
            if reply.is_resp3() {
                reply.raw(b"|1\r\n");
                reply.field("key-popularity").array(2);
                reply.text("key:123");
                reply.int(90);
            }
            reply.text("Some real reply following the attribute");
        }
        "push" => {
            reply.push(2);
            reply.text("server-cpu-usage");
            reply.int(42);
            // A push is not a reply, so a real reply must follow.
            reply.text("Some real reply following the push reply");
        }
        "verbatim" => reply.verbatim("txt", "This is a verbatim\nstring"),
        "true" => reply.boolean(true),
        _ => reply.boolean(false),
    }))
}

fn help(client: &Client) -> Vec<u8> {
    let lines = [
        "DEBUG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "CLOSE-CLUSTER-LINK-ON-PACKET-DROP <0|1>",
        "    Close a cluster bus link when a message received on it is dropped.",
        "CLUSTERLINK KILL <to|from|all> <node-id>",
        "    Close the links to or from a cluster node.",
        "DIGEST",
        "    Return a hash of the whole dataset. Servers with the same data return the same hash.",
        "DIGEST-VALUE <key> [<key> ...]",
        "    Return a hash of the value of each key.",
        "DISABLE-CLUSTER-RANDOM-PING <0|1>",
        "    Ping other cluster nodes only after a long silence, not at random.",
        "DISABLE-CLUSTER-RECONNECTION <0|1>",
        "    Do not open links to other cluster nodes.",
        "DROP-CLUSTER-PACKET-FILTER <type>",
        "    Drop incoming cluster bus messages of this type (-2: all, -1: none).",
        "ERROR <string>",
        "    Reply with this error.",
        "LOADAOF",
        "    Replace the dataset with the contents of the AOF.",
        "LOG <message>",
        "    Write a message to the log.",
        "LOSE-RING <worker>",
        "    Make a worker fail, which terminates the node.",
        "OBJECT <key>",
        "    Show low-level information about a key and its value.",
        "PAUSE-CRON <0|1>",
        "    Pause or resume periodic work, such as active expiry and idle client timeouts.",
        "POPULATE <count> [<prefix>] [<size>]",
        "    Create string keys. Existing keys are left unchanged.",
        "PROTOCOL <type>",
        "    Reply with a sample value of this RESP type.",
        "RELOAD [NOSAVE]",
        "    Save an RDB file (unless NOSAVE is given), then replace the dataset with its contents.",
        "REPLICATE <command> [<arg> ...]",
        "    Send a command to the replicas without running it on this node.",
        "REPLYBUFFER RESIZING <0|1>",
        "    Has no effect: an idle client has no reply buffer to resize.",
        "SEGFAULT",
        "    Crash the node and write a crash report to the log.",
        "SET-ACTIVE-EXPIRE <0|1>",
        "    Disable or enable the background removal of expired keys.",
        "SET-DISABLE-DENY-SCRIPTS <0|1>",
        "    Allow scripts to call DEBUG and CLIENT LIST.",
        "SHUFFLE-CLIENTS <0|1>",
        "    Keep moving every client to the next worker, whatever the load.",
        "SLEEP <seconds>",
        "    Block all workers for the given time.",
        "SLOTMIGRATION PREVENT-PAUSE <0|1>",
        "    Halt outgoing slot migrations before they pause writes.",
        "SLOTMIGRATION PREVENT-FAILOVER <0|1>",
        "    Halt outgoing slot migrations before they transfer ownership.",
        "STRINGMATCH-LEN <len> <pattern>",
        "    Match a glob pattern against a string of <len> letters.",
        "HELP",
        "    Print this help.",
    ];
    client.reply(|reply| reply.array_of(lines, Reply::simple))
}
