//! One server, with a connection that is opened when it is needed.
//!
//! A command whose connection fails is not repeated, because it may have run. Errors name the
//! server and the command, but no arguments, which may be secret.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_client::{
    Access, Address, Connection, Failure, Info, attribute, error_text, field, text,
};
use ringfort_resp::{RemoteError, Value};

use crate::error::{Error, Result};
use crate::members::{self, Member};

/// Ends the search for databases on a server that accepts every SELECT.
const PROBED_DATABASES_MAX: u32 = 1024;

/// The code of each function library, by its name.
pub type Libraries = BTreeMap<String, Vec<u8>>;

/// A server's answer to the question for its function libraries.
pub enum LibraryList {
    Listed(Libraries),
    /// The server lacks the command.
    Unsupported,
    Refused(Error),
}

pub struct Server {
    pub address: Address,
    access: Access,
    /// The cluster node that each connection must reach. A load balancer can lead to any node, and
    /// an address can be reassigned.
    node_id: Option<String>,
    connection: Option<Connection>,
    /// The connection's selected database.
    database: u32,
}

impl Server {
    pub fn new(address: &Address, access: &Access) -> Server {
        let access = access.clone();
        Server { address: address.clone(), access, node_id: None, connection: None, database: 0 }
    }

    /// Connects to a member of a cluster, by its host name or else its IP address.
    pub fn of_member(member: &Member, access: &Access) -> Result<Server> {
        let mut failure = Error::temporary(format!("the node {} has no address", member.id));
        for address in member.addresses() {
            let node_id = Some(member.id.clone());
            let mut server = Server { node_id, ..Server::new(&address, access) };
            match server.with(|_| Ok(())) {
                Ok(()) => return Ok(server),
                Err(error) if error.is_temporary() => failure = error,
                Err(error) => return Err(error),
            }
        }
        Err(failure)
    }

    /// Hands the connection over to a new value. This one connects again when it is used.
    pub fn split_off(&mut self) -> Server {
        let unconnected = self.with_access(&self.access);
        std::mem::replace(self, unconnected)
    }

    /// Returns the same server, which is reached with `access`, without a connection.
    pub fn with_access(&self, access: &Access) -> Server {
        Server { node_id: self.node_id.clone(), ..Server::new(&self.address, access) }
    }

    pub fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    fn connect(&self) -> Result<Connection, Failure> {
        let mut connection = Connection::open(&self.address, &self.access)?;
        let Some(id) = &self.node_id else { return Ok(connection) };
        let nodes = match connection.pipeline(&[vec![b"CLUSTER", b"NODES"]])?.remove(0) {
            Value::Error(error) if is_unavailable(&error) => {
                Err(Failure::Fatal(error_text(&error)))
            }
            Value::Error(error) => Err(Failure::Refused(error_text(&error))),
            nodes => Ok(nodes),
        };
        match members::parse(&text(&nodes?)) {
            Some(members) if members[0].id == *id => Ok(connection),
            _ => Err(Failure::Fatal(format!("the address does not lead to the node {id}"))),
        }
    }

    /// Uses the connection, and closes it if that fails.
    pub fn with<T>(&mut self, io: impl FnOnce(&mut Connection) -> Result<T, Failure>) -> Result<T> {
        let outcome = match &mut self.connection {
            Some(connection) => io(connection),
            None => self.connect().and_then(|it| io(self.connection.insert(it))),
        };
        outcome.map_err(|failure| {
            (self.connection, self.database) = (None, 0);
            let text = format!("{}: {failure}", self.address);
            if matches!(failure, Failure::Fatal(_)) {
                Error::temporary(text)
            } else {
                Error::new(text)
            }
        })
    }

    /// Runs a command, whose reply may be an error.
    pub fn ask<W: AsRef<[u8]>>(&mut self, words: &[W]) -> Result<Value> {
        let words = words.iter().map(AsRef::as_ref).collect();
        Ok(self.with(|connection| connection.pipeline(&[words]))?.remove(0))
    }

    /// Runs `commands` on keys. If the server `is_importing` their slot, it must be asked for each.
    pub fn ask_all(&mut self, commands: Vec<Vec<&[u8]>>, is_importing: bool) -> Result<Vec<Value>> {
        if !is_importing {
            return self.with(|connection| connection.pipeline(&commands));
        }
        let asking: Vec<_> =
            commands.into_iter().flat_map(|it| [vec![&b"ASKING"[..]], it]).collect();
        let replies = self.with(|connection| connection.pipeline(&asking))?;
        Ok(replies.into_iter().skip(1).step_by(2).collect())
    }

    /// Runs a command, and fails if the reply is an error.
    pub fn call<W: AsRef<[u8]>>(&mut self, words: &[W]) -> Result<Value> {
        match self.ask(words)? {
            Value::Error(error) => {
                let name = String::from_utf8_lossy(words[0].as_ref());
                Err(refusal(&format!("{}: {name}", self.address), &error))
            }
            reply => Ok(reply),
        }
    }

    pub fn select(&mut self, database: u32) -> Result<()> {
        if database != self.database {
            let selected = self.call(&["SELECT", &database.to_string()]);
            selected.map_err(|error| error.and(&format!("Database {database} is needed")))?;
            self.database = database;
        }
        Ok(())
    }

    pub fn info(&mut self, section: &str) -> Result<Info> {
        Ok(Info::of(&self.call(&["INFO", section])?))
    }

    /// Returns the number of keys of each database of a cluster node that has any.
    pub fn keys_by_database(&mut self) -> Result<BTreeMap<u32, u64>> {
        let mut databases = self.listed_databases()?;
        // Some servers and proxies list no database although they have keys.
        if databases.is_empty()
            && let Some(keys @ 1..) = integer(&self.ask(&["DBSIZE"])?)
        {
            databases.insert(self.database, keys as u64);
        }
        Ok(databases)
    }

    /// Returns the number of keys of each database that INFO lists.
    pub fn listed_databases(&mut self) -> Result<BTreeMap<u32, u64>> {
        // A server that is loading would report only a part of its keys.
        if self.info("persistence")?.number("loading") > 0 {
            return Err(Error::in_progress(format!("{} is loading its data", self.address)));
        }
        Ok(self.info("keyspace")?.keys_by_database())
    }

    /// Returns the number of keys in the database `only`, or else in database 0 and in all others
    /// that have keys. Asks for each database if INFO lists none.
    pub fn probe_databases(&mut self, only: Option<u32>) -> Result<BTreeMap<u32, u64>> {
        let mut sizes = self.listed_databases()?;
        // Some servers have no keyspace section, and a proxy leaves out its slow backends.
        if sizes.is_empty() && only.is_none() {
            for database in 1..PROBED_DATABASES_MAX {
                // A proxy may accept a database that its backends lack.
                match self.select(database).and_then(|()| self.selected_size()) {
                    Ok(size) => sizes.insert(database, size),
                    Err(error) if error.is_temporary() => return Err(error),
                    Err(_) => break,
                };
            }
        }
        sizes.retain(|database, keys| *keys > 0 && only.is_none_or(|it| it == *database));
        let default = only.unwrap_or(0);
        self.select(default)?;
        let size = match sizes.get(&default) {
            Some(listed) => *listed,
            None => self.selected_size()?,
        };
        sizes.insert(default, size);
        Ok(sizes)
    }

    fn selected_size(&mut self) -> Result<u64> {
        match self.call(&["DBSIZE"]) {
            Ok(Value::Integer(size @ 0..)) => Ok(size as u64),
            Ok(_) => Err(Error::new(format!("{}: invalid reply to DBSIZE", self.address))),
            // The user may not be allowed to count, but the section lists every database with keys.
            Err(error) if !error.is_temporary() && !self.info("keyspace")?.is_empty() => Ok(0),
            Err(error) => Err(error),
        }
    }

    /// Returns the number of keys without a TTL in the database `only`, or else in all that INFO
    /// lists.
    pub fn persistent_keys(&mut self, only: Option<u32>) -> Result<u64> {
        let count = |stats, name| attribute(stats, name)?.parse::<u64>().ok();
        let of_database = |(name, stats): (&str, _)| {
            let database: u32 = name.strip_prefix("db")?.parse().ok()?;
            let keys = count(stats, "keys")?.saturating_sub(count(stats, "expires")?);
            only.is_none_or(|it| it == database).then_some(keys)
        };
        let keyspace = self.info("keyspace")?;
        Ok(keyspace.fields().filter_map(of_database).sum())
    }

    pub fn libraries(&mut self) -> Result<LibraryList> {
        let subject = format!("{}: FUNCTION LIST", self.address);
        let list = match self.ask(&["FUNCTION", "LIST", "WITHCODE"])? {
            Value::Error(error) if is_unknown_command(&error) => {
                return Ok(LibraryList::Unsupported);
            }
            Value::Error(error) if is_unavailable(&error) => return Err(refusal(&subject, &error)),
            Value::Error(error) => return Ok(LibraryList::Refused(refusal(&subject, &error))),
            list => list,
        };
        let parse = |library: &Value| {
            let name = text(field(library, "library_name")?).into_owned();
            Some((name, field(library, "library_code")?.bytes()?.to_vec()))
        };
        let libraries: Option<Libraries> = list.members().iter().map(parse).collect();
        libraries.map(LibraryList::Listed).ok_or(Error::new(format!("{subject}: invalid reply")))
    }

    /// Returns the versions of the server and its modules, which decide what data it can hold.
    pub fn versions(&mut self) -> Result<BTreeSet<String>> {
        let server = self.info("server")?;
        let mut versions = BTreeSet::new();
        // Ringfort's `redis_version` is a setting, which says nothing about its data.
        let names: &[&str] = match server.field("ringfort_version") {
            Some(_) => &["ringfort_version"],
            None => &["redis_version", "valkey_version"],
        };
        for &name in names {
            versions.extend(server.field(name).map(|version| format!("{name} {version}")));
        }
        let modules = Info::of(&self.ask(&["INFO", "modules"])?);
        for (_, module) in modules.fields().filter(|(name, _)| *name == "module") {
            let facts = ["name", "ver"].map(|name| attribute(module, name).unwrap_or_default());
            versions.insert(facts.join(" "));
        }
        Ok(versions)
    }

    pub fn is_ringfort(&mut self) -> Result<bool> {
        Ok(self.info("server")?.is_ringfort())
    }

    /// Returns the members of the server's cluster as it sees them, with itself first.
    pub fn members(&mut self) -> Result<Vec<Member>> {
        let nodes = self.call(&["CLUSTER", "NODES"])?;
        let invalid = || Error::new(format!("{}: invalid reply to CLUSTER NODES", self.address));
        let mut members = members::parse(&text(&nodes)).ok_or_else(invalid)?;
        // A node does not know its own address until it has met another, or after it has changed.
        let ip = self.with(|connection| Ok(connection.peer_ip()))?;
        if members[0].ip.is_empty() || !ip.is_loopback() {
            members[0].ip = ip.to_string();
        }
        Ok(members)
    }
}

/// Whether a server has refused a command because of a state that usually ends by itself.
pub fn is_unavailable(error: &[u8]) -> bool {
    use RemoteError::*;
    matches!(
        RemoteError::of(error),
        Busy | ClusterDown | Loading | NoPrimaryLink | PrimaryDown | TryAgain
    )
}

pub fn is_unknown_command(error: &[u8]) -> bool {
    RemoteError::of(error) == RemoteError::UnknownCommand
}

/// Converts an error reply. `subject` names the server and the command.
pub fn refusal(subject: &str, error: &[u8]) -> Error {
    let text = format!("{subject}: {}", error_text(error));
    if is_unavailable(error) { Error::temporary(text) } else { Error::new(text) }
}

pub fn integer(reply: &Value) -> Option<i64> {
    if let Value::Integer(number) = reply { Some(*number) } else { None }
}

/// Returns the total calls of the commands `names`, from a reply to `INFO commandstats`.
pub fn calls_of(commands: &Info, names: &[&str]) -> u64 {
    total_of(commands, names, "calls")
}

/// The same for any of their counters. Redis's search has its commands' names in upper case.
pub fn total_of(commands: &Info, names: &[&str], counter: &str) -> u64 {
    let count = |(field, stats): (&str, &str)| {
        let name = field.strip_prefix("cmdstat_")?;
        names.iter().find(|it| it.eq_ignore_ascii_case(name))?;
        attribute(stats, counter)?.parse::<u64>().ok()
    };
    commands.fields().filter_map(count).sum()
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use ringfort_client::{AccessOptions, Endpoint};

    use super::*;

    /// Answers the greeting and CLUSTER NODES on one connection, as the node `id`.
    fn answer_as(listener: &TcpListener, id: &str) {
        let (mut client, _) = listener.accept().unwrap();
        let nodes = format!("{id} 127.0.0.1:7@17 myself,master - 0 0 1 connected\n");
        for reply in ["", &nodes] {
            assert!(client.read(&mut [0; 256]).unwrap() > 0);
            client.write_all(format!("${}\r\n{reply}\r\n", reply.len()).as_bytes()).unwrap();
        }
    }

    /// Regression: behind a load balancer, a backup took its snapshot from another shard's node.
    #[test]
    fn each_connection_must_reach_the_same_node() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let balancer =
            std::thread::spawn(move || ["a", "b", "a"].map(|id| answer_as(&listener, id)));
        let member =
            Member { id: "a".to_owned(), ip: "127.0.0.1".to_owned(), port, ..Member::default() };
        let endpoint = Endpoint::parse("127.0.0.1".as_ref(), &AccessOptions::default()).unwrap();
        let mut server = Server::of_member(&member, &endpoint.access).unwrap();
        assert!(server.split_off().is_connected());
        let error = server.with(|_| Ok(())).unwrap_err();
        assert!(error.is_temporary() && error.to_string().contains("does not lead to the node a"));
        server.with(|_| Ok(())).unwrap();
        balancer.join().unwrap();
    }
}
