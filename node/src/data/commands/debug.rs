//! DEBUG: for tests and for looking inside.

use ringfort_core::error::Error;
use ringfort_core::keyspace::debug;
use ringfort_core::keyspace::digest;
use ringfort_core::resp::Protocol;
use ringfort_core::resp::args::{Args, OwnedArgs};
use ringfort_core::slot::{Slot, slot_of};
use ringfort_core::store::number_set::NumberSet;
use ringfort_core::text::number;
use ringfort_server::tasks::{at_place, on_all_cores, on_core};

use crate::cluster;
use crate::data::claims::all_blocks;
use crate::data::client::Client;
use crate::data::core::Core;

pub async fn run(client: Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let words = args.args();
    let count = words.len();
    let ok = || Ok(client.reply(|reply| reply.ok()));
    if words.is(1, "sleep") && count == 3 {
        return sleep(&client, &words).await;
    }
    if words.is(1, "segfault") && count == 2 {
        // The report of a crash is the log's; there is no reply.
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
    if words.is(1, "set-active-expire") && count == 3 {
        let on = &words[2] != b"0";
        on_all_cores(&client.core, move |core| core.shard.settings.active_expire = on).await;
        return ok();
    }
    if words.is(1, "pause-cron") && count == 3 {
        let on = &words[2] != b"0";
        on_all_cores(&client.core, move |core| core.server.upkeep.is_paused = on).await;
        return ok();
    }
    if words.is(1, "replybuffer") && count == 4 && words.is(2, "resizing") {
        return ok();
    }
    if words.is(1, "set-disable-deny-scripts") && count == 3 {
        let on = &words[2] != b"0";
        on_all_cores(&client.core, move |core| core.scripts.may_debug = on).await;
        return ok();
    }
    if words.is(1, "log") && count == 3 {
        crate::warning!("DEBUG LOG: {}", String::from_utf8_lossy(&words[2]));
        return ok();
    }
    if words.is(1, "protocol") && count == 3 {
        return protocol(&client, &words);
    }
    if words.is(1, "error") && count == 3 {
        // A reply for a client to try itself on: no command failed, and nothing is counted.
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
        client.core.borrow_mut().replicate_keyless(&words.from(2));
        return ok();
    }
    if count >= 3 && cluster::FAULTS.iter().any(|name| words.is(1, name)) {
        let cluster = client.core.borrow().cluster.as_ref().map(|cluster| cluster.control);
        let (control, args) = (cluster.ok_or(Error::NO_CLUSTER)?, args.clone());
        at_place(&client.core, control, move |control| control.take_fault(&args.args())).await?;
        return ok();
    }
    if words.is(1, "reload") {
        return reload(&client, &words).await;
    }
    if words.is(1, "loadaof") && count == 2 {
        if client.inside {
            return Err(Error::new("ERR DEBUG LOADAOF inside MULTI is not supported by this node"));
        }
        let loaded = crate::data::replication::append_only::reload(&client.core).await;
        return match loaded {
            Ok(()) => ok(),
            Err(error) => {
                crate::warning!("DEBUG LOADAOF: {error}");
                let text = "ERR Error trying to load the AOF files, check server logs.";
                Err(Error::new(text))
            }
        };
    }
    if words.is(1, "help") && count == 2 {
        return Ok(help(&client));
    }
    Err(Error::subcommand_arity("DEBUG", &words[1]))
}

/// DEBUG RELOAD [NOSAVE]: saves, and loads what was saved in place of the data.
async fn reload(client: &Client, words: &Args<'_>) -> Result<Vec<u8>, Error> {
    if client.inside {
        return Err(Error::new("ERR DEBUG RELOAD inside MULTI is not supported by this node"));
    }
    let mut saves = true;
    for at in 2..words.len() {
        if words.is(at, "nosave") {
            saves = false;
        } else {
            return Err(Error::new("ERR DEBUG RELOAD only supports the NOSAVE option."));
        }
    }
    crate::data::replication::reload(&client.core, saves).await?;
    Ok(client.reply(|reply| reply.ok()))
}

/// DEBUG SLOTMIGRATION PREVENT-PAUSE | PREVENT-FAILOVER 0 | 1: moves from this node go no further than that.
async fn halt_slot_moves(client: &Client, words: &Args<'_>) -> Result<Vec<u8>, Error> {
    let (pause, grant) = (words.is(2, "prevent-pause"), words.is(2, "prevent-failover"));
    if !pause && !grant {
        return Err(Error::SYNTAX);
    }
    let on = &words[3] != b"0";
    on_core(&client.core, 0, move |core: &mut Core| {
        let Some(cluster) = &mut core.cluster else { return };
        let halts = &mut cluster.moves.halts;
        *(if pause { &mut halts.before_pause } else { &mut halts.before_grant }) = on;
    })
    .await;
    Ok(client.reply(|reply| reply.ok()))
}

/// DEBUG LOSE-RING core: what a core's loop does next fails.
async fn lose_ring(client: &Client, words: &Args<'_>) -> Result<Vec<u8>, Error> {
    let cores = client.core.borrow().server.cores;
    let core = usize::try_from(number::integer(&words[2])?).ok().filter(|core| *core < cores);
    let core = core.ok_or(Error::new("ERR There is no such core"))?;
    on_core(&client.core, core, |core| core.server.ring.lose()).await;
    Ok(client.reply(|reply| reply.ok()))
}

/// Every core sleeps, so nothing at all goes on.
async fn sleep(client: &Client, words: &Args<'_>) -> Result<Vec<u8>, Error> {
    // What is no number is no time, as in Redis.
    let seconds = number::parse_double(&words[2]).unwrap_or(0.0);
    let duration =
        std::time::Duration::try_from_secs_f64(seconds.max(0.0)).map_err(|_| Error::NOT_A_FLOAT)?;
    let home = client.core.borrow().server.id;
    // The others first: a job for the own core runs at once.
    let cores = client.core.borrow().server.cores;
    let others = (0..cores).filter(|core| *core != home);
    let elsewhere = futures_util::future::join_all(others.map(|core| {
        Box::pin(on_core(&client.core, core, move |_: &mut Core| std::thread::sleep(duration)))
    }));
    let here = async {
        // Polled after the messages above were queued; they leave with it.
        client.core.borrow_mut().server.mailbox.flush();
        std::thread::sleep(duration);
    };
    futures_util::future::join(elsewhere, here).await;
    Ok(client.reply(|reply| reply.ok()))
}

async fn whole_digest(client: &Client) -> Result<Vec<u8>, Error> {
    let claimed = client.enter(all_blocks()).await?;
    let digest = |core: &mut Core| digest::partial(&core.shard, |key| !core.is_gone(key));
    let parts = claimed.on_all_cores(&client.core, digest).await;
    client.leave(claimed);
    let mut whole = digest::Partial::default();
    parts.iter().for_each(|part| whole.combine(part));
    Ok(client.reply(|reply| reply.simple(&digest::hex(&whole.finish()))))
}

async fn value_digests(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let (args, database) = (args.args().from(2), client.database);
    let blocks = args.iter().map(|key| slot_of(key).block()).collect();
    let claimed = client.enter(blocks).await?;
    let digests: Vec<String> = claimed.with(&client.core, |core| {
        let entry = |key| core.shard.databases[database].get(&core.shard.hasher.key(key));
        args.iter().map(|key| digest::hex(&digest::of_value(entry(key)))).collect()
    });
    client.leave(claimed);
    Ok(client.reply(|reply| {
        reply.array(digests.len());
        digests.iter().for_each(|digest| reply.simple(digest));
    }))
}

async fn object(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let args = args.args();
    let (key, database, now) = (args.at(2), client.database, client.now);
    let claimed = client.enter(NumberSet::of(slot_of(key).block())).await?;
    let line =
        claimed.with(&client.core, |core| debug::object_line(&core.shard, database, now, key));
    client.leave(claimed);
    let line = line.ok_or(Error::NO_SUCH_KEY)?;
    Ok(client.reply(|reply| reply.simple(&line)))
}

/// DEBUG POPULATE count [prefix [size]]: each core makes the keys that belong to it.
async fn populate(client: &Client, words: &Args<'_>) -> Result<Vec<u8>, Error> {
    let positive = |word: &[u8]| {
        let number = number::parse_integer(word).and_then(|number| u64::try_from(number).ok());
        number.ok_or(Error::new("ERR value is out of range, must be positive"))
    };
    let count = positive(&words[2])?;
    let prefix: Box<[u8]> = words.get(3).unwrap_or(b"key").into();
    let size = words.get(4).map_or(Ok(0), positive)? as usize;
    let (database, now) = (client.database, client.now);
    let claimed = client.enter(all_blocks()).await?;
    let populate = move |core: &mut Core| {
        let own = core.shard.own;
        let owns = |slot: Slot| own.has(slot.block());
        debug::populate(&mut core.shard, database, now, 0..count, &prefix, size, owns);
    };
    claimed.on_all_cores(&client.core, populate).await;
    client.leave(claimed);
    Ok(client.reply(|reply| reply.ok()))
}

fn string_match(client: &Client, words: &Args) -> Result<Vec<u8>, Error> {
    let len = usize::try_from(number::integer(&words[2])?).map_err(|_| Error::NOT_AN_INTEGER)?;
    let text = vec![b'a'; len.min(1 << 20)];
    let matched = ringfort_core::text::glob::matches(
        &words[3],
        &text,
        ringfort_core::text::glob::Case::Sensitive,
    );
    Ok(client.reply(|reply| reply.int(matched.into())))
}

/// One reply of each type of RESP.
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
        // The text is on the wire of Redis; it is not meant to be pi.
        #[expect(clippy::approx_constant)]
        "double" => reply.double(3.141),
        "null" => reply.null(),
        "bignum" => reply.big_number("1234567999999999999999999999999999999"),
        "array" => {
            reply.array(3);
            (0..3).for_each(|n| reply.int(n));
        }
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
                reply.text("key-popularity");
                reply.array(2);
                reply.text("key:123");
                reply.int(90);
            }
            reply.text("Some real reply following the attribute");
        }
        "push" => {
            reply.push(2);
            reply.text("server-cpu-usage");
            reply.int(42);
            // A push answers nothing.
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
        "    Closes links of the cluster bus on which messages come that are dropped.",
        "CLUSTERLINK KILL <to|from|all> <node-id>",
        "    Closes the links to and from a node of the cluster.",
        "DIGEST",
        "    A hash of the whole data set, the same on every server with the same data.",
        "DIGEST-VALUE <key> [<key> ...]",
        "    A hash of the value of each key.",
        "DISABLE-CLUSTER-RANDOM-PING <0|1>",
        "    Pings other nodes of the cluster only when they have been silent for long.",
        "DISABLE-CLUSTER-RECONNECTION <0|1>",
        "    Opens no links to other nodes of the cluster.",
        "DROP-CLUSTER-PACKET-FILTER <type>",
        "    Drops messages of a type that come from other nodes of the cluster; -2 for all, -1 for none.",
        "ERROR <string>",
        "    Answers with this error.",
        "LOADAOF",
        "    Loads the append-only files in place of the data.",
        "LOG <message>",
        "    Writes a line to the log.",
        "LOSE-RING <core>",
        "    Makes a core fail, which ends the node.",
        "OBJECT <key>",
        "    What is stored at a key, and how.",
        "PAUSE-CRON <0|1>",
        "    Stops what the cores do by the clock, such as expiry and timeouts of idle clients, or lets it go on.",
        "POPULATE <count> [<prefix>] [<size>]",
        "    Makes string keys that are not there yet.",
        "PROTOCOL <type>",
        "    Answers with a value of this type.",
        "RELOAD [NOSAVE]",
        "    Saves, unless told not to, and loads what was saved in place of the data.",
        "REPLICATE <command> [<arg> ...]",
        "    Sends replicas a command that does not run here.",
        "REPLYBUFFER RESIZING <0|1>",
        "    Has no effect: an idle client has no reply buffer to resize.",
        "SEGFAULT",
        "    Ends the node as a crash does, with a report in the log.",
        "SET-ACTIVE-EXPIRE <0|1>",
        "    Switches off or on that expired keys are removed though nobody asks for them.",
        "SET-DISABLE-DENY-SCRIPTS <0|1>",
        "    Lets scripts call DEBUG and CLIENT LIST.",
        "SLEEP <seconds>",
        "    Stops all cores.",
        "SLOTMIGRATION PREVENT-PAUSE <0|1>",
        "    Keeps moves of slots from holding writes back at this node.",
        "SLOTMIGRATION PREVENT-FAILOVER <0|1>",
        "    Keeps slots that move from leaving this node.",
        "STRINGMATCH-LEN <len> <pattern>",
        "    Matches a pattern against so many letters.",
        "HELP",
        "    This list.",
    ];
    client.reply(|reply| {
        reply.array(lines.len());
        lines.iter().for_each(|line| reply.simple(line));
    })
}
