//! Runs a long command on another thread, with its usual handler.
//!
//! A [`Job`] takes the entries of the command's keys along, and runs the handler on a key space
//! that contains nothing else.
//!
//! - A read takes copies, which share their parts with the originals. It sees the keys as they were
//!   at that moment, and needs no lock afterwards.
//! - A write removes the entries, so that it changes them in place. The keys must stay locked until
//!   [`Changes::install`] has put them back. Empty strings stand in for them, so that INFO still
//!   counts the keys.
//!
//! The handler has already run up to its [`cost`] check, which has counted its hits and misses.

use std::collections::HashSet;

use ringfort_core::clients::watch::Watcher;
use ringfort_core::keyspace::effects::Effects;
use ringfort_core::keyspace::keys::{Caller, Keys};
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_core::keyspace::view::{Keyspace, KeyspaceSettings, KeyspaceStats};
use ringfort_heap::Scope;
use ringfort_resp::Reply;
use ringfort_resp::error::CommandResult;
use ringfort_store::{Hasher, OwnedEntry, Type};

use crate::cost;
use crate::handlers::context::Cx;
use crate::table::{Command, Handler, OwnedCommand};

pub struct Job {
    command: OwnedCommand,
    /// The distinct keys that the command names or links to, and the entries of those that exist.
    names: Vec<Box<[u8]>>,
    entries: Vec<OwnedEntry>,
    settings: KeyspaceSettings,
    hasher: Hasher,
    seed: u64,
    database: usize,
    now: i64,
    caller: Caller,
    propagates: bool,
}

/// How a job's command has ended.
pub struct Outcome {
    /// An error has also been written to the reply.
    pub result: CommandResult,
    /// See [`Reply::is_cut`].
    pub is_cut: bool,
    pub changes: Changes,
}

/// What a job has done to its keys. Empty for a read.
#[derive(Default)]
pub struct Changes {
    /// The command's keys, and the entries of those that exist.
    names: Vec<Box<[u8]>>,
    entries: Vec<OwnedEntry>,
    /// The keys that count as changed for WATCH.
    touched: Vec<Box<[u8]>>,
    effects: Effects,
    stats: KeyspaceStats,
}

impl Job {
    /// Whether a write may become a job. A writable replica indexes the keys that it must expire
    /// itself, and that index does not move with the entries.
    pub fn may_write(keys: &Keys, command: &Command) -> bool {
        let database = &keys.keyspace.databases[keys.database];
        let has_own = |name| database.has_own_expiries(&keys.key(name));
        !keys.keyspace.settings.is_replica || keys.caller.is_primary && !command.keys().any(has_own)
    }

    /// Takes the entries of a key command, whose stripes are locked.
    pub fn new(keys: Keys, command: OwnedCommand) -> Job {
        let names = distinct_keys(&keys, &command.get());
        let Keys { keyspace, database, now, caller, .. } = keys;
        let writes = command.spec.may_write();
        let entries = names.iter().filter_map(|name| {
            let (key, database) = (keyspace.hasher.key(name), &mut keyspace.databases[database]);
            if !writes {
                return Some(database.get(&key)?.copy_as(name));
            }
            let entry = database.remove(&key)?;
            let _scope = Scope::data();
            database.insert(&key, OwnedEntry::string(name, b"", entry.get().expire_at(), 0));
            Some(entry)
        });
        let entries = entries.collect();
        let mut settings = keyspace.settings.clone();
        settings.notify.remove(EventClasses::KEY_MISS);
        Job {
            command,
            names,
            entries,
            settings,
            hasher: keyspace.hasher.clone(),
            seed: keyspace.next_random() | 1,
            database,
            now,
            caller: Caller { tracker: None, ..caller },
            propagates: writes && keyspace.propagated.enabled,
        }
    }

    /// Runs the command. Values that it deletes go to this thread's lazy-free queue.
    pub fn run(self, reply: Reply) -> Outcome {
        let Job { command, names, entries, settings, hasher, seed, database, .. } = self;
        let Job { now, caller, propagates, .. } = self;
        let command = command.get();
        let Handler::Keys(handler) = command.spec.handler else { panic!("not a key command") };
        let mut keyspace = Keyspace::new(hasher.clone(), database + 1, seed);
        (keyspace.settings, keyspace.propagated.enabled) = (settings, propagates);
        keyspace.is_private = true;
        for entry in entries {
            let name = entry.get().key().to_vec();
            keyspace.databases[database].insert(&hasher.key(&name), entry);
        }
        let writes = command.spec.may_write();
        let written = if writes { names } else { Vec::new() };
        for (number, name) in written.iter().enumerate() {
            keyspace.followers.watch(Watcher(number as u64), database, &hasher.key(name), false);
        }
        let keys = Keys { keyspace: &mut keyspace, database, now, caller, first: None };
        let mut cx = Cx::new(keys, reply);
        let scope = Scope::data_if(writes);
        let result = cost::unlimited(|| cx.run(handler, &command.args));
        drop(scope);
        assert!(cx.wait.is_none(), "a long command has data");
        if let Err(error) = &result {
            cx.reply.error(error);
        }
        let is_cut = cx.reply.is_cut();
        let changes = if writes { Changes::of(keyspace, written) } else { Changes::default() };
        Outcome { result, is_cut, changes }
    }
}

fn distinct_keys(keys: &Keys, command: &Command) -> Vec<Box<[u8]>> {
    let linked = command.linked_keys(keys);
    let mut seen = HashSet::new();
    let all = command.keys().chain(linked.iter().map(|name| &**name));
    all.filter(|name| seen.insert(*name)).map(Box::from).collect()
}

impl Changes {
    /// Empties a job's key space. Each of the `names` is watched under its index.
    fn of(mut keyspace: Keyspace, names: Vec<Box<[u8]>>) -> Changes {
        let (mut entries, mut touched) = (Vec::new(), Vec::new());
        let database = keyspace.databases.last_mut().expect("the job's database is the last");
        for (number, name) in names.iter().enumerate() {
            let key = keyspace.hasher.key(name);
            entries.extend(database.remove(&key));
            let stripes = ringfort_store::number_set::NumberSet::of(key.slot.stripe());
            if !keyspace.followers.is_clean(Watcher(number as u64), &stripes, |_, _| false) {
                touched.push(name.clone());
            }
        }
        let mut effects = Effects::default();
        keyspace.swap_effects(&mut effects);
        Changes {
            names,
            entries,
            touched,
            effects,
            stats: KeyspaceStats { keyspace_hits: 0, keyspace_misses: 0, ..keyspace.stats },
        }
    }

    /// Applies the changes, as if the command had just run on `keys`.
    pub fn install(self, keys: &mut Keys) {
        let _scope = Scope::data();
        for name in &self.names {
            let key = keys.key(name);
            keys.keyspace.databases[keys.database].remove(&key);
        }
        for entry in self.entries {
            let (name, is_stream) =
                (entry.get().key().to_vec(), entry.get().value_type() == Type::Stream);
            let key = keys.key(&name);
            keys.put(&key, entry);
            // A change of a consumer group invalidates caches, although it does not count for WATCH.
            if is_stream && !self.touched.iter().any(|touched| **touched == *name) {
                keys.invalidate(&key);
            }
        }
        for name in &self.touched {
            keys.touch(&keys.key(name));
        }
        keys.keyspace.add_effects(self.effects);
        keys.keyspace.stats.add(&self.stats);
    }
}
