//! Runs one script from start to end, in time slices, on the worker whose Lua interpreter it uses.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_acl::User;
use ringfort_commands::table::{Command, Flags, Handler, ScriptCommand};
use ringfort_core::keyspace::guards::LockedKeys;
use ringfort_core::propagation::commands::Targets;
use ringfort_net::Ticks;
use ringfort_resp::Reply;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::slot::slot_of;
use ringfort_resp::text::number;
use ringfort_script::{
    FunctionFlags, Interpreter, ScriptInvocation, ScriptName, ScriptOutcome, SharedCjsonSettings,
};
use ringfort_server::facts::{LocalVersion, Version};
use ringfort_server::{Role, Scheduler, lock};
use ringfort_store::number_set::NumberSet;

use super::cache::{Digest, Source, digest, read_digest};
use super::host::{FIRST_SLICE_NS, Restart, ScriptHost, ScriptState};
use super::libraries::Functions;
use super::loaded::{LibraryTables, LoadedLibraries};
use super::reports::{HELD_NS_MAX, Reports};
use super::running::{KillState, RunningScript};
use super::undo::Undo;
use crate::admission::PinnedState;
use crate::conflicts::Progress;
use crate::execute::CommandContext;
use crate::frozen_clock::FrozenTime;
use crate::node::Node;
use crate::worker::Worker;

/// A client's request to run a script or function.
#[derive(Clone)]
pub struct Request<'a> {
    pub which: ScriptCommand,
    pub command: Command<'a>,
    pub context: CommandContext,
    /// The ACL user whose permissions apply to the script. `None` if it is unrestricted.
    pub user: Option<&'a Arc<User>>,
    /// The pinned state of the script's transaction, if it is in one.
    pub pinned: Option<&'a Rc<PinnedState>>,
    /// Whether it needs no undo log, because it holds all stripes or its transaction is exclusive.
    pub is_exclusive: bool,
    /// Whether it is known to need the exclusive lock.
    pub wants_exclusive: bool,
    /// Whether the node stayed over `maxmemory` after evicting for the script
    /// ([`Worker::make_room_for`]), which happens before the stripes are locked.
    pub out_of_memory: bool,
}

/// A running script. It owns a Lua interpreter until it ends.
pub struct ScriptRun {
    machine: Interpreter,
    home: Home,
    /// The tables of its function library, which it may turn out to change.
    tables: Option<Arc<LibraryTables>>,
    pub progress: ScriptState,
    name: ScriptName,
    started: Ticks,
}

impl ScriptRun {
    /// Gives a script that has begun without an undo log an empty one, if it has nothing to undo.
    pub(super) fn allow_restart(&mut self) -> bool {
        let progress = &mut self.progress;
        let is_stateless = matches!(self.home, Home::Worker(_));
        if is_stateless && progress.done == Progress::Repeatable {
            progress.undo = Some(Undo::default());
        }
        progress.undo.is_some()
    }

    /// Whether the script has used nothing but its declared keys.
    pub(super) fn stays_within_keys(&self) -> bool {
        self.progress.other_keys.as_ref().is_some_and(Vec::is_empty)
    }
}

/// Where a running script's interpreter belongs.
enum Home {
    /// The index among the worker's interpreters.
    Worker(usize),
    StatefulLibraries(LoadedLibraries),
}

/// How a time slice of a script ended.
pub enum SliceOutcome {
    Ended(ScriptOutcome),
    /// The script has been rolled back, and must start again.
    Restart(Restart),
    /// The script is suspended, because its time slice is used up or its task must run a command
    /// for it.
    Yielded,
}

/// The length of a SHA-1 digest as EVALSHA takes it.
const DIGEST_HEX_DIGITS: usize = 40;

const NO_FUNCTION: Error = Error::new("ERR Function not found");
const NO_SCRIPT: Error = Error::new("NOSCRIPT No matching script. Please use EVAL.");

/// Splits the arguments of EVAL or FCALL into the keys and the remaining arguments.
fn split<'a>(which: ScriptCommand, args: &Args<'a>) -> Result<(Args<'a>, Args<'a>), Error> {
    let count = match which {
        ScriptCommand::Fcall => {
            number::parse_integer(&args[2]).ok_or(Error::new("ERR Bad number of keys provided"))?
        }
        _ => number::integer(&args[2])?,
    };
    let rest = args.from(3);
    if count > rest.len() as i64 {
        return Err(Error::new("ERR Number of keys can't be greater than number of args"));
    }
    let count = usize::try_from(count);
    let count = count.map_err(|_| Error::new("ERR Number of keys can't be negative"))?;
    Ok((rest.first(count), rest.from(count)))
}

impl<N: Node> Worker<N> {
    /// Returns the declared flags of the script or function that a command would run, if any.
    pub(crate) fn declared_flags(&self, command: &Command) -> Option<FunctionFlags> {
        let Handler::Script(which) = command.spec.handler else { return None };
        let name = &command.args[1];
        match which {
            ScriptCommand::Eval => ringfort_script::read_script(name).ok()?.flags,
            ScriptCommand::Evalsha => self.shared().scripts.get(&read_digest(name)?)?.flags,
            ScriptCommand::Fcall => self.functions().find(name).map(|(info, _)| info.flags),
        }
    }

    /// Finds the requested script or function, compiles it if necessary, and returns it ready to
    /// run. Fails if it is missing or invalid, or if its flags, its keys or the node's state forbid
    /// running it. Returns `None` if it must wait for the exclusive unit.
    pub(crate) fn begin_script(&mut self, request: &Request) -> Result<Option<ScriptRun>, Error> {
        let Request { which, command, context, user, pinned, is_exclusive, .. } = request;
        let index = self.scripts_mut().free_index();
        let args = &command.args;
        let started = Ticks::now();
        if *which == ScriptCommand::Evalsha && args[1].len() != DIGEST_HEX_DIGITS {
            return Err(NO_SCRIPT);
        }
        // FCALL reports a missing function first.
        let parts = match which {
            ScriptCommand::Fcall => split(*which, args),
            _ => Ok(split(*which, args)?),
        };
        let reads_only = command.spec.flags.contains(Flags::READONLY);
        let found = match which {
            ScriptCommand::Fcall => None,
            ScriptCommand::Eval => Some(digest(&args[1])),
            ScriptCommand::Evalsha => Some(read_digest(&args[1]).ok_or(NO_SCRIPT)?),
        };
        let functions = found.is_none().then(|| self.functions());
        let mut is_stateful = false;
        let mut wants_exclusive = request.wants_exclusive;
        let (name, flags) = match (found, &functions) {
            (Some(digest), _) => {
                let text = (*which == ScriptCommand::Eval).then(|| &args[1]);
                (ScriptName::Script(digest), self.compile_script(index, digest, text)?)
            }
            (None, functions) => {
                let functions = functions.as_ref().expect("FCALL has read the libraries");
                let (info, library) = functions.find(&args[1]).ok_or(NO_FUNCTION)?;
                is_stateful = library.is_stateful()
                    || library.has_tables && (*is_exclusive || wants_exclusive);
                wants_exclusive |= is_stateful;
                (ScriptName::Function(info.name.clone()), Some(info.flags))
            }
        };
        let (keys, rest) = parts?;
        let slot = keys.get(0).map(slot_of);
        if self.is_clustered() {
            let mut caller = context.caller;
            // A script whose flags allow writes cannot run on a replica of the slot.
            caller.reads_replicas &=
                reads_only || flags.is_none_or(|flags| flags.contains(FunctionFlags::NO_WRITES));
            self.admit_under(pinned.map(Rc::as_ref), *command, context.database, caller)?;
        }
        let out_of_memory = self.admit_script(request, flags, reads_only)?;
        // The stateful libraries have one interpreter, whose state cannot be rolled back.
        let mut exclusive = None;
        if wants_exclusive && !is_exclusive {
            let Some(own) = self.try_exclusive() else { return Ok(None) };
            exclusive = Some(own);
        }
        // A script must not learn the generator's state, which is derived from the hash seeds.
        let random = self.keyspace_mut().next_random();
        let random_seed = self.keyspace().hasher.hash(&random.to_le_bytes());
        let call = ScriptInvocation {
            name: name.clone(),
            keys,
            args: rest,
            protocol: context.protocol,
            reply_bytes_max: self.keyspace().settings.reply_limit(context.caller.is_subscriber),
            random_seed,
            cjson_settings: self.cjson_settings(&name).current(),
        };
        let (machine, home, tables) = match (&name, functions) {
            (ScriptName::Function(name), Some(all)) if is_stateful => {
                self.begin_stateful_function(name, &all, call)?
            }
            (ScriptName::Function(name), Some(all)) => {
                let begun = self.scripts_mut().at(index).begin_function(name, &all, call);
                let (machine, tables) = begun.ok_or(NO_FUNCTION)?;
                (machine, Home::Worker(index), tables)
            }
            _ => {
                let compiled = self.scripts_mut().at(index);
                let mut machine = compiled.take_machine();
                let script = found.and_then(|digest| compiled.script(&digest));
                machine.begin(&script.expect("the script was compiled above").function, call);
                (machine, Home::Worker(index), None)
            }
        };
        let has = |flag| flags.is_some_and(|flags| flags.intersects(flag));
        let progress = ScriptState {
            context: *context,
            user: user.cloned(),
            was_denied: false,
            flags,
            reads_only: reads_only || has(FunctionFlags::NO_WRITES),
            has_written: false,
            done: if is_stateful { Progress::Unrepeatable } else { Progress::Repeatable },
            first_stripes: None,
            later_slots: BTreeSet::new(),
            redirection: None,
            pinned: pinned.cloned(),
            targets: Targets::BOTH,
            out_of_memory,
            slot,
            time: FrozenTime::default(),
            slice_ns: FIRST_SLICE_NS,
            slice_ends: started,
            undo: (!is_exclusive && !wants_exclusive).then(Undo::default),
            uses_copied_library: tables.is_some() && !is_stateful,
            exclusive,
            other_keys: Some(Vec::new()),
            last_key: 0,
            restart: None,
            asked: None,
            answer: Vec::new(),
            running: None,
            reports: Reports::default(),
        };
        Ok(Some(ScriptRun { machine, home, tables, progress, name, started }))
    }

    fn cjson_settings(&self, name: &ScriptName) -> &SharedCjsonSettings {
        match name {
            ScriptName::Script(_) => &self.shared().cjson_of_scripts,
            ScriptName::Function(_) => &self.shared().cjson_of_functions,
        }
    }

    /// Borrows the interpreter of the stateful libraries, and prepares the call in it.
    fn begin_stateful_function(
        &mut self,
        name: &str,
        all: &Version<Functions>,
        call: ScriptInvocation,
    ) -> Result<(Interpreter, Home, Option<Arc<LibraryTables>>), Error> {
        let (mut machine, mut libraries) = self.shared().stateful_libraries.take();
        let function = libraries.function(&mut machine, all.number, all, name);
        let begun = function.map(|function| {
            machine.begin(&function.reference, call);
            function.tables.clone()
        });
        let home = Home::StatefulLibraries(libraries);
        let Some(tables) = begun else {
            self.give_back(machine, home);
            return Err(NO_FUNCTION);
        };
        Ok((machine, home, tables))
    }

    fn give_back(&mut self, machine: Interpreter, home: Home) {
        match home {
            Home::Worker(index) => self.scripts_mut().at(index).give_back(machine),
            Home::StatefulLibraries(libraries) => {
                self.shared().stateful_libraries.give_back(machine, libraries)
            }
        }
    }

    /// Returns the node's function libraries.
    #[inline]
    pub(crate) fn functions(&self) -> LocalVersion<Functions> {
        self.scripts().functions.current(&self.shared().functions)
    }

    /// Frees the interpreter of the stateful libraries once they have all been deleted. Called
    /// periodically on one worker.
    pub(crate) fn free_deleted_libraries(&mut self) {
        self.shared().stateful_libraries.free_if_unused(&self.shared().functions);
    }

    /// Updates the memory of Lua for INFO, after `machine` has run.
    fn count_interpreter(&mut self, machine: &Interpreter, home: &Home) {
        if let Home::Worker(index) = home {
            self.scripts_mut().at(*index).bytes = machine.used_bytes();
        }
    }

    /// Looks up the script with this digest, and has interpreter `index` compile it if necessary.
    /// `text` is the source from EVAL, which is added to the cache if new. Returns the script's
    /// flags.
    fn compile_script(
        &mut self,
        index: usize,
        digest: Digest,
        text: Option<&[u8]>,
    ) -> Result<Option<FunctionFlags>, Error> {
        if let Some(source) = self.scripts().source(index, &digest) {
            self.shared().scripts.use_again(source);
            return Ok(source.flags);
        }
        let known = self.shared().scripts.get(&digest);
        let source = match (known, text) {
            (Some(source), _) => source,
            (None, Some(text)) => Arc::new(Source::new(text)?),
            (None, None) => return Err(NO_SCRIPT),
        };
        self.scripts_mut().at(index).compile(digest, Arc::clone(&source))?;
        if text.is_some() {
            for evicted in self.shared().scripts.add(digest, Arc::clone(&source), false) {
                self.post_all(move |worker| worker.scripts_mut().forget(&evicted));
            }
        }
        Ok(source.flags)
    }

    /// Fails if a script with these declared flags may not run now. `reads_only` marks an `_RO`
    /// command. Otherwise returns true if the script's allocating commands must be rejected for
    /// lack of memory.
    fn admit_script(
        &self,
        request: &Request,
        flags: Option<FunctionFlags>,
        reads_only: bool,
    ) -> Result<bool, Error> {
        let Request { context, pinned, out_of_memory, .. } = *request;
        if self.is_clustered()
            && flags.is_some_and(|flags| flags.contains(FunctionFlags::NO_CLUSTER))
        {
            return Err(Error::new("ERR Can not run script on cluster, 'no-cluster' flag is set."));
        }
        // A script without flags is checked again when it first writes.
        if pinned.is_none_or(|pinned| pinned.writes.is_err()) {
            let flags = flags.unwrap_or(FunctionFlags::NO_WRITES);
            N::check_restrictions_of_script(self, flags, context.caller)?;
        }
        let Some(flags) = flags else { return Ok(out_of_memory) };
        if flags.contains(FunctionFlags::NO_WRITES) {
            return Ok(false);
        }
        if reads_only {
            return Err(Error::new(
                "ERR Can not execute a script with write flag using *_ro command.",
            ));
        }
        if out_of_memory && flags.needs_memory() {
            return Err(Error::new(
                "OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'",
            ));
        }
        Ok(false)
    }

    /// Runs a script until it ends or yields, and rolls it back if it must start again. The caller
    /// records its effects. Its keys must be accessible, unless it passes their guard as
    /// `narrowed`.
    pub(crate) fn step(
        &mut self,
        run: &mut ScriptRun,
        command: &Command,
        narrowed: Option<&LockedKeys>,
    ) -> SliceOutcome {
        let ScriptRun { machine, home, tables, progress, name, started } = run;
        let count = number::parse_count(command.args.at(2)).expect("the script has begun");
        let keys = command.args.from(3).first(count);
        progress.slice_ends = Ticks::now().plus_ns(progress.slice_ns);
        let counters = self.key_counters();
        let outcome = machine.resume(&mut ScriptHost {
            worker: self,
            progress,
            script: command,
            keys,
            narrowed,
        });
        self.hold_key_counters(counters, &mut progress.reports);
        self.count_interpreter(machine, home);
        if outcome.is_some() && tables.as_ref().is_some_and(|tables| tables.check(machine)) {
            progress.note_library_stateful();
        }
        let may_still_restart = outcome.is_none()
            && progress.undo.is_some()
            && progress.asked.is_none()
            && Ticks::now().since_ns(*started) < HELD_NS_MAX;
        if progress.restart.is_none() && !may_still_restart {
            self.publish_reports(progress);
        }
        match (outcome, progress.restart) {
            (None, _) => {
                if progress.has_written && progress.pinned.is_none() {
                    progress.pinned = Some(self.pin_state(progress.context.caller, true));
                }
                SliceOutcome::Yielded
            }
            (Some(_), Some(restart)) => {
                match narrowed {
                    Some(keys) => keys.with(self, |worker| worker.take_back(progress)),
                    None => self.take_back(progress),
                }
                SliceOutcome::Restart(restart)
            }
            (Some(mut outcome), None) => {
                self.cjson_settings(name).apply(&outcome.cjson_changes);
                if let Some(error) = progress.redirection.take() {
                    outcome.reply.clear();
                    Reply::new(&mut outcome.reply, progress.context.protocol).error(&error);
                }
                SliceOutcome::Ended(outcome)
            }
        }
    }

    /// Registers a script that has run for longer than a time slice, so that SCRIPT KILL finds it.
    /// Once it has run for `busy-reply-threshold`, clients that wait for its stripes get BUSY.
    /// `waited_ns` is the time since the last call that does not count towards that.
    pub fn announce(
        &mut self,
        run: &mut ScriptRun,
        args: &Args,
        stripes: NumberSet,
        waited_ns: u64,
    ) {
        let running = run.progress.running.get_or_insert_with(|| {
            let elapsed_ms = Ticks::now().since_ns(run.started) / 1_000_000;
            let running = Arc::new(RunningScript {
                name: run.name.to_string(),
                is_function: matches!(run.name, ScriptName::Function(_)),
                command: OwnedArgs::from(*args),
                started_ms: (self.server().now().mono_us / 1000).saturating_sub(elapsed_ms),
                waited_ns: 0.into(),
                stripes: stripes.into(),
                by_primary: run.progress.context.caller.is_primary,
                is_busy: false.into(),
                is_awaited: false.into(),
                keeps_from_ms: i64::MAX.into(),
                fate: KillState::new(run.progress.done == Progress::Written),
            });
            lock(&self.shared().running).push(Arc::clone(&running));
            running
        });
        let running = Arc::clone(running);
        *lock(&running.stripes) = stripes;
        running.waited_ns.fetch_add(waited_ns, Relaxed);
        if run.progress.undo.is_none() {
            let earlier_ms = running.keeps_from_ms.swap(run.progress.context.now, Relaxed);
            if earlier_ms == i64::MAX {
                self.update_script_holds();
            }
        }
        self.refuse_waiters_of(&running);
    }

    /// Ends a script and gives its interpreter back. Call this before its keys are unlocked.
    pub(crate) fn finish_script(&mut self, run: ScriptRun) {
        // The next user of the interpreter may have to free them.
        drop(run.tables);
        self.give_back(run.machine, run.home);
        self.end_running(run.progress.running);
    }

    /// Records a finished script in the command and error statistics. Also disconnects the client
    /// if the reply was truncated at the output limit, and reports the failure of a script from the
    /// primary.
    pub(crate) fn count_script(
        &mut self,
        run: &ScriptRun,
        command: &Command,
        outcome: &ScriptOutcome,
    ) {
        let context = run.progress.context;
        if outcome.is_cut {
            self.close_on_output_limit(context);
        }
        let error = outcome.reply.strip_prefix(b"-").and_then(|text| text.strip_suffix(b"\r\n"));
        if let Some(text) = error
            && !outcome.is_counted
        {
            self.server_mut().command_stats_mut().error(text);
        }
        if let Some(text) = error
            && context.caller.is_primary
        {
            self.note_primary_error(command.spec, &Error::text(String::from_utf8_lossy(text)));
        }
        self.server_mut().clock_mut().time_since(run.started);
        self.count_answered(command, context.client, error.is_some(), outcome.reply.len());
    }

    /// Tells the reader of the slow log that the script just counted has delayed all clients.
    pub(crate) fn note_stopped_node(&mut self, run: &ScriptRun) {
        let ns = self.server().clock().timed_since().since_ns(run.started);
        self.server_mut().annotate_slow_command(ns, "locked all keys");
    }
}
