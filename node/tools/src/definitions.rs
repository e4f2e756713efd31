//! The definitions of search: indexes with their synonyms, aliases, and dictionaries.
//!
//! They are recreated with the public `FT.*` commands, so the target may be any server that has
//! them. A cluster node or a proxy passes them on to all shards.

use std::collections::BTreeSet;

use ringfort_client::terminal::quoted;
use ringfort_client::{error_text, text};
use ringfort_resp::{RemoteError, Value};
use ringfort_search::catalog::Catalog;

use crate::deployment::Deployment;
use crate::error::{Error, Result};
use crate::progress::note;
use crate::server::{Server, is_unavailable, refusal};

/// A command whose first argument is the name of what it defines.
type Command = Vec<Vec<u8>>;

#[derive(Default)]
pub struct Definitions {
    pub indexes: BTreeSet<String>,
    /// The commands that recreate everything, or `None` if the server tells only the indexes' names.
    pub commands: Option<Vec<Command>>,
}

impl Definitions {
    pub fn of(catalog: &Catalog) -> Definitions {
        let owned = |command: Vec<&[u8]>| command.into_iter().map(Vec::from).collect();
        Definitions {
            indexes: catalog.definitions().map(|it| it.name.clone()).collect(),
            commands: Some(catalog.commands().into_iter().map(owned).collect()),
        }
    }

    /// Returns `None` if the source's URL selects a database without search, or after a warning if
    /// the source refuses to list its indexes.
    pub fn of_source(source: &mut Deployment) -> Result<Option<Definitions>> {
        let warn =
            |refusal: &Error| note(format!("Warning: search indexes are left out: {refusal}"));
        Ok(Definitions::read(source)?.inspect_err(warn).ok().flatten())
    }

    /// A target that refuses to list its indexes counts as having none.
    pub fn of_target(target: &mut Deployment) -> Result<Definitions> {
        Ok(Definitions::read(target)?.ok().flatten().unwrap_or_default())
    }

    /// The inner error is a permanent refusal.
    fn read(deployment: &mut Deployment) -> Result<Result<Option<Definitions>>> {
        if deployment.endpoint().database.is_some_and(|it| it != 0) {
            return Ok(Ok(None));
        }
        let mut catalogs = Vec::new();
        for primary in deployment.primaries() {
            let reply = ask(primary, 0, &["_FT.CATALOG"])?;
            let encoded = reply.members().get(1).and_then(Value::bytes);
            catalogs.extend(encoded.and_then(|it| Catalog::decode(it).ok()));
        }
        // A shard may have missed a change.
        if !catalogs.is_empty() {
            let catalog = Catalog::merged(&catalogs.iter().collect::<Vec<_>>());
            return Ok(Ok(Some(Definitions::of(&catalog))));
        }
        let server = &mut deployment.primaries()[0];
        Ok(match ask(server, 0, &["FT._LIST"])? {
            Value::Error(error) if RemoteError::of(&error) != RemoteError::UnknownCommand => {
                Err(refusal(&format!("{}: FT._LIST", server.address), &error))
            }
            names => {
                let indexes = names.members().iter().map(|it| text(it).into_owned()).collect();
                Ok(Some(Definitions { indexes, commands: None }))
            }
        })
    }

    /// Returns the names of the indexes, aliases and dictionaries.
    pub fn names(&self) -> BTreeSet<String> {
        self.commands.iter().flatten().map(name_in).chain(self.indexes.iter().cloned()).collect()
    }

    /// Returns the names that only one side has, or that both are known to define differently.
    pub fn differences(&self, other: &Definitions) -> BTreeSet<String> {
        let mut names = &self.indexes ^ &other.indexes;
        if self.commands.is_some() && other.commands.is_some() {
            names.extend(self.not_in(other).chain(other.not_in(self)).map(name_in));
        }
        names
    }

    fn not_in<'a>(&'a self, other: &'a Definitions) -> impl Iterator<Item = &'a Command> {
        let others: BTreeSet<_> = other.commands.iter().flatten().collect();
        self.commands.iter().flatten().filter(move |it| !others.contains(it))
    }

    /// Gives `target` these definitions. An index of the same name is replaced, unless it is known
    /// to be the same. Reports those that the target refuses, and returns their number.
    pub fn recreate(&self, target: &mut Deployment) -> Result<u64> {
        if self.commands.as_ref().is_none_or(Vec::is_empty) {
            return Ok(0);
        }
        let present = Definitions::of_target(target)?;
        for command in self.not_in(&present).filter(|it| it[0] == b"FT.CREATE") {
            if present.indexes.contains(&name_in(command)) {
                change(target, "FT.DROPINDEX", &command[1..2])?;
            }
        }
        // The synonyms and aliases of the dropped indexes are gone too.
        let (present, mut refused) = (Definitions::of_target(target)?, BTreeSet::new());
        for command in self.not_in(&present) {
            let (verb, name) = (String::from_utf8_lossy(&command[0]), name_in(command));
            if !refused.contains(&name)
                && let Value::Error(error) =
                    change(target, &verb.replace("ALIASADD", "ALIASUPDATE"), &command[1..])?
            {
                note(format!(
                    "The target refused {verb} {}: {}",
                    quoted(&command[1]),
                    error_text(&error)
                ));
                refused.insert(name);
            }
        }
        Ok(refused.len() as u64)
    }

    /// Removes the target's definitions that are neither among these nor its `own`. No key is deleted.
    pub fn remove_others(&self, target: &mut Deployment, own: &BTreeSet<String>) -> Result<()> {
        let present = Definitions::of_target(target)?;
        for name in (&present.indexes - &self.indexes).difference(own) {
            note(format!("Dropping the search index {}", quoted(name.as_bytes())));
            change(target, "FT.DROPINDEX", &[name.clone().into_bytes()])?;
        }
        let is_other = |it: &&Command| self.commands.is_some() && !own.contains(&name_in(it));
        for command in present.not_in(self).filter(is_other) {
            match &command[0][..] {
                b"FT.ALIASADD" => change(target, "FT.ALIASDEL", &command[1..2])?,
                b"FT.DICTADD" => change(target, "FT.DICTDEL", &command[1..])?,
                _ => continue,
            };
        }
        Ok(())
    }
}

/// Fails if `count` definitions are missing from a target that has everything else.
pub fn check_none_missing(count: u64) -> Result<()> {
    match count {
        0 => Ok(()),
        _ => Err(Error::new(format!(
            "the keys are complete, but {count} of the search definitions could not be recreated"
        ))),
    }
}

fn name_in(command: &Command) -> String {
    String::from_utf8_lossy(&command[1]).into_owned()
}

fn change(target: &mut Deployment, verb: &str, arguments: &[Vec<u8>]) -> Result<Value> {
    let words: Vec<_> =
        [verb.as_bytes()].into_iter().chain(arguments.iter().map(Vec::as_slice)).collect();
    let database = target.endpoint().database.unwrap_or(0);
    ask(&mut target.primaries()[0], database, &words)
}

/// Runs a command, whose reply may be an error unless that is temporary.
fn ask(server: &mut Server, database: u32, words: &[impl AsRef<[u8]>]) -> Result<Value> {
    server.select(database)?;
    match server.ask(words)? {
        Value::Error(error) if is_unavailable(&error) => {
            Err(refusal(&server.address.to_string(), &error))
        }
        reply => Ok(reply),
    }
}
