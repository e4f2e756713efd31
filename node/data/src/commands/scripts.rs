//! SCRIPT and FUNCTION: manage cached scripts and function libraries, and kill running scripts.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::table::Command;
use ringfort_engine::locks::all_stripes;
use ringfort_engine::scripts::{
    BUSY_EVAL, Functions, Library, LibraryPolicy, RunningScript, Source, SourceError,
    check_library, digest, read_digest, write_digest,
};
use ringfort_resp::Reply;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::text::glob::{self, Case};
use ringfort_server::conditions::until_or_deadline;
use ringfort_server::tasks::on_all_workers;
use ringfort_server::{facts, lock};
use ringfort_store::rdb::input::Input;
use ringfort_store::rdb::{dump, opcode, string};

use crate::worker::{Client, Worker};

pub async fn script(client: Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let args = args.args();
    let cache = |digest| client.worker.borrow().shared().scripts.get(&digest);
    match &args[1].to_ascii_lowercase()[..] {
        b"exists" => {
            let exists = |name| read_digest(name).and_then(cache).is_some().into();
            Ok(client.reply(|reply| reply.array_of(args.from(2).iter().map(exists), Reply::int)))
        }
        b"load" => {
            let source =
                Source::new(&args[2]).map_err(|text| Error::text(format!("ERR {text}")))?;
            let digest = digest(&args[2]);
            if cache(digest).is_none() {
                client.worker.borrow_mut().check_script(&source)?;
            }
            client.worker.borrow().shared().scripts.add(digest, Arc::new(source), true);
            Ok(client.reply(|reply| reply.text(&write_digest(&digest))))
        }
        b"show" => {
            let source = read_digest(&args[2]).and_then(cache);
            let source = source.ok_or(Error::new("NOSCRIPT No matching script."))?;
            Ok(client.reply(|reply| reply.bulk(&source.text)))
        }
        b"flush" => {
            check_flush_mode(&args, "SCRIPT FLUSH only support SYNC|ASYNC option")?;
            // A running transaction may have an EVALSHA to come.
            let locked = client.enter(all_stripes()).await?;
            client.worker.borrow().shared().scripts.clear();
            client.worker.borrow().shared().cjson_of_scripts.reset();
            on_all_workers(&client.worker, |worker| worker.scripts_mut().forget_all()).await;
            client.leave(locked);
            Ok(client.reply(|reply| reply.ok()))
        }
        b"kill" => kill(&client, false).await,
        _ => Err(Error::new("ERR Script debugging is not supported by this node")),
    }
}

fn check_flush_mode(args: &Args, text: &str) -> Result<(), Error> {
    let is_mode = args.len() == 2 || args.len() == 3 && (args.is(2, "sync") || args.is(2, "async"));
    if is_mode { Ok(()) } else { Err(Error::text(format!("ERR {text}"))) }
}

/// Returns the scripts that have exceeded `busy-reply-threshold`. If there are none, waits until one
/// of the running scripts has, or all of those have ended. Redis would not read the command earlier.
async fn busy_scripts(client: &Client) -> Vec<Arc<RunningScript>> {
    let mut scripts = lock(&client.worker.borrow().shared().running).clone();
    scripts.iter().for_each(|script| script.is_awaited.store(true, Relaxed));
    loop {
        let (now_ms, threshold_ms) = {
            let worker = client.worker.borrow();
            scripts.retain(|script| is_running(&worker, script));
            (worker.server().now().mono_ms(), worker.settings().busy_threshold_ms)
        };
        let left_ms =
            |script: &Arc<RunningScript>| threshold_ms.saturating_sub(script.running_ms(now_ms));
        let wait_ms = scripts.iter().map(left_ms).min().unwrap_or(0);
        // A transaction must not keep all keys locked for that long.
        if wait_ms == 0 || client.inside {
            scripts.retain(|script| left_ms(script) == 0);
            return scripts;
        }
        let awaited = scripts.clone();
        let has_changed = move |worker: &mut Worker| {
            worker.settings().busy_threshold_ms != threshold_ms
                || !awaited.iter().all(|script| is_running(worker, script))
        };
        let deadline_us = now_ms.saturating_add(wait_ms).saturating_mul(1000);
        until_or_deadline(&client.worker, deadline_us, has_changed).await;
    }
}

fn is_running(worker: &Worker, script: &Arc<RunningScript>) -> bool {
    lock(&worker.shared().running).iter().any(|other| Arc::ptr_eq(other, script))
}

/// SCRIPT KILL or, if `functions` is set, FUNCTION KILL. Several scripts may be busy; all killable
/// ones are killed.
async fn kill(client: &Client, functions: bool) -> Result<Vec<u8>, Error> {
    let mut result = Err(Error::new("NOTBUSY No scripts in execution right now."));
    for script in busy_scripts(client).await {
        let killed = script.kill(functions);
        result = if result.is_ok() { result } else { killed };
    }
    result.map(|()| client.reply(|reply| reply.ok()))
}

pub async fn function(mut client: Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let spec = Command::of(args.args())?.spec;
    if client.inside || !spec.uses_data() {
        return run_subcommand(&client, args).await;
    }
    // In the lock queue, concurrent changes would all grow old enough to reserve stripes, and the
    // workers would then wake each other for every one.
    let changes = Rc::clone(&client.worker.borrow().node().library_changes);
    let is_queued = spec.may_write() && !client.caller.is_primary;
    let _turn = if is_queued { Some(changes.lock().await) } else { None };
    // The libraries have no stripe, so only all locks order a change with transactions, snapshot
    // points and the log.
    let locked = client.enter_late_if(all_stripes(), |_| spec.may_write()).await?;
    client.run_inside(&locked);
    let reply = run_subcommand(&client, args).await;
    client.leave(locked);
    reply
}

async fn run_subcommand(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let all = client.worker.borrow().shared().functions.current();
    let parts = args.args();
    let is_new = !client.caller.is_primary;
    match &parts[1].to_ascii_lowercase()[..] {
        b"list" => list(client, &parts, &all),
        b"stats" => stats(client, &all),
        b"kill" => kill(client, true).await,
        b"dump" => {
            let version = client.worker.borrow().keyspace().settings.dump_version;
            let mut payload = Vec::new();
            all.write_rdb(&mut payload, dump::VERSION);
            Ok(client.reply(|reply| reply.bulk(&dump::sealed(payload, version))))
        }
        b"load" => {
            for option in parts.first(parts.len() - 1).from(2).iter() {
                if !option.eq_ignore_ascii_case(b"replace") {
                    let option = String::from_utf8_lossy(option);
                    return Err(Error::text(format!("ERR Unknown option given: {option}")));
                }
            }
            let policy =
                if parts.len() > 3 { LibraryPolicy::Replace } else { LibraryPolicy::Append };
            let source = parts.at(parts.len() - 1);
            let (name, _) = ringfort_script::read_library(source).map_err(SourceError::Invalid)?;
            // Check the name before running the library's code too, so that this error takes
            // precedence.
            all.check_name(&name, policy)?;
            let library = match is_new {
                true => client.worker.borrow_mut().check_new_library(source)?,
                false => check_library(source, false)?,
            };
            let add = |all: &Functions| {
                all.check_name(&name, policy)?;
                all.with(vec![library], policy)
            };
            change(client, args, add).await?;
            Ok(client.reply(|reply| reply.text(&name)))
        }
        b"delete" => {
            let name = String::from_utf8_lossy(&parts[2]).into_owned();
            let remove = |all: &Functions| {
                let mut all = all.clone();
                all.remove(&name).then_some(all).ok_or(SourceError::UnknownLibrary)
            };
            change(client, args, remove).await?;
            Ok(client.reply(|reply| reply.ok()))
        }
        word @ (b"flush" | b"restore") if parts.len() > 3 + usize::from(word == b"restore") => {
            Err(Error::subcommand_arity("FUNCTION", parts.at(1)))
        }
        b"flush" => {
            check_flush_mode(&parts, "FUNCTION FLUSH only supports SYNC|ASYNC option")?;
            change(client, args, |_| Ok(Functions::default())).await?;
            client.worker.borrow().shared().cjson_of_functions.reset();
            Ok(client.reply(|reply| reply.ok()))
        }
        b"restore" => {
            let policy = match parts.get(3) {
                None => LibraryPolicy::Append,
                Some(word) if word.eq_ignore_ascii_case(b"append") => LibraryPolicy::Append,
                Some(word) if word.eq_ignore_ascii_case(b"replace") => LibraryPolicy::Replace,
                Some(word) if word.eq_ignore_ascii_case(b"flush") => LibraryPolicy::Flush,
                Some(_) => {
                    return Err(Error::new(
                        "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
                    ));
                }
            };
            let libraries = libraries_of_dump(&parts[2], is_new)?;
            change(client, args, |all| all.with(libraries, policy)).await?;
            Ok(client.reply(|reply| reply.ok()))
        }
        _ => unreachable!("the command table has no other FUNCTION subcommand"),
    }
}

/// Checks that the library code in a FUNCTION LOAD or FUNCTION RESTORE read from an AOF would load,
/// without installing it. Other subcommands pass.
pub(super) fn check_stored_libraries(args: &Args) -> Result<(), Error> {
    if args.is(1, "load") {
        check_library(args.at(args.len() - 1), false)?;
    } else if args.is(1, "restore") {
        libraries_of_dump(args.at(2), false)?;
    }
    Ok(())
}

/// Applies a change to the function libraries and propagates it to replicas. All stripes must be
/// locked.
async fn change(
    client: &Client,
    args: &OwnedArgs,
    change: impl FnOnce(&Functions) -> Result<Functions, SourceError>,
) -> Result<(), Error> {
    let fact = Arc::clone(&client.worker.borrow().shared().functions);
    let change_of = facts::begin(&fact).await;
    client.check_role(true)?;
    let changed = change(&change_of.current())?;
    // No notification is needed: each worker reads the current libraries when it runs a function.
    change_of.store(changed);
    client.worker.borrow_mut().keyspace_mut().stats.dirty += 1;
    client.add_propagated(&args.args());
    Ok(())
}

fn libraries_of_dump(dump: &[u8], is_new: bool) -> Result<Vec<Library>, Error> {
    let (payload, _) = dump::unsealed(dump).map_err(|_| Error::BAD_PAYLOAD)?;
    let mut input = Input::new(payload);
    let mut libraries = Vec::new();
    while input.position() < payload.len() {
        match input.byte() {
            Ok(opcode::FUNCTION) => {}
            Ok(opcode::FUNCTION_PRE_GA) => {
                return Err(Error::new("ERR Pre-GA function format not supported"));
            }
            _ => return Err(Error::new("ERR given type is not a function")),
        }
        let source = string::parse_bytes(&mut input);
        let source =
            source.map_err(|_| Error::new("ERR failed loading the given functions payload"))?;
        libraries.push(check_library(&source, is_new)?);
    }
    Ok(libraries)
}

fn list(client: &Client, args: &Args, all: &Functions) -> Result<Vec<u8>, Error> {
    let (mut with_code, mut pattern) = (false, None);
    let mut at = 2;
    while at < args.len() {
        if !with_code && args.is(at, "withcode") {
            with_code = true;
        } else if pattern.is_none() && args.is(at, "libraryname") {
            at += 1;
            pattern =
                Some(args.get(at).ok_or(Error::new("ERR library name argument was not given"))?);
        } else {
            let word = String::from_utf8_lossy(&args[at]);
            return Err(Error::text(format!("ERR Unknown argument {word}")));
        }
        at += 1;
    }
    let matches = |library: &&Arc<Library>| {
        pattern.is_none_or(|pattern| {
            glob::matches(pattern, library.name.as_bytes(), Case::Insensitive)
        })
    };
    let listed: Vec<_> = all.libraries.values().filter(matches).collect();
    Ok(client.reply(|reply| reply.array_of(listed, |reply, it| write_listed(reply, it, with_code))))
}

fn write_listed(reply: &mut Reply, library: &Library, with_code: bool) {
    reply.map(if with_code { 4 } else { 3 });
    reply.field("library_name").text(&library.name);
    reply.field("engine").text("LUA");
    reply.field("functions").array(library.functions.len());
    for function in &library.functions {
        reply.map(3);
        reply.field("name").text(&function.name);
        reply.field("description").or_null(function.description.as_deref(), Reply::text);
        reply.field("flags").set(function.flags.words().count());
        function.flags.words().for_each(|word| reply.simple(word));
    }
    if with_code {
        reply.field("library_code").bulk(&library.source);
    }
}

fn stats(client: &Client, all: &Functions) -> Result<Vec<u8>, Error> {
    let worker = client.worker.borrow();
    let running = lock(&worker.shared().running).first().map(Arc::clone);
    if running.as_ref().is_some_and(|running| !running.is_function) {
        return Err(BUSY_EVAL);
    }
    Ok(client.reply(|reply| {
        reply.map(2);
        reply.field("running_script").or_null(running, |reply, running| {
            let duration_ms = worker.server().now().mono_ms().saturating_sub(running.started_ms);
            reply.map(3);
            reply.field("name").text(&running.name);
            reply.field("command").array_of(running.command.args().iter(), Reply::bulk);
            reply.field("duration_ms").int(duration_ms as i64);
        });
        reply.field("engines").map(1);
        reply.field("LUA").map(2);
        reply.field("libraries_count").int(all.libraries.size() as i64);
        reply.field("functions_count").int(all.function_count() as i64);
    }))
}
