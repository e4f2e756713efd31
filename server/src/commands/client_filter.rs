//! The filters of CLIENT LIST and CLIENT KILL: those of Redis, and the further ones of Valkey 9.

use std::collections::BTreeSet;

use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::text::number::parse_integer;

use crate::connection::description::{ClientType, flags};
use crate::connection::id::ConnectionId;
use crate::connection::peer_handler::Peers;
use crate::connection::state::Connection;
use crate::connection::table::Connections;
use crate::state::settings::Settings;

/// The letters that FLAGS accepts. Some name states that a client never has here.
const FLAG_LETTERS: &[u8] = b"OSMPxbtRBdcuAUreTIiEN";

/// The command that a filter belongs to. They differ in their defaults and errors.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FilterUse {
    List,
    Kill,
}

#[derive(Debug, PartialEq, Eq)]
enum Condition {
    /// In the order given, with repeats.
    Ids(Vec<u64>),
    Type(ClientType),
    Address(Vec<u8>),
    LocalAddress(Vec<u8>),
    Ip(Vec<u8>),
    User(Vec<u8>),
    Name(Vec<u8>),
    LibraryName(Vec<u8>),
    LibraryVersion(Vec<u8>),
    Database(usize),
    /// The client has all of these flags.
    Flags(Vec<u8>),
    /// The client has all of these capabilities.
    Capabilities(Vec<u8>),
    AgeSecondsMin(u64),
    IdleSecondsMin(u64),
}

/// The conditions that a client must meet.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ClientFilter {
    /// Each condition, with the result that it must have.
    conditions: Vec<(Condition, bool)>,
    skips_caller: bool,
}

impl ClientFilter {
    /// Parses the arguments of CLIENT LIST or CLIENT KILL. A repeated filter replaces the earlier
    /// one, except that IDs add up.
    pub(super) fn parse(args: &Args, used: FilterUse, settings: &Settings) -> Result<Self, Error> {
        let is_kill = used == FilterUse::Kill;
        if is_kill && args.len() == 3 {
            let conditions = vec![(Condition::Address(args[2].to_vec()), true)];
            return Ok(ClientFilter { conditions, skips_caller: false });
        }
        let mut filter = ClientFilter { conditions: Vec::new(), skips_caller: is_kill };
        let mut at = 2;
        while at < args.len() {
            let word = args[at].to_ascii_lowercase();
            let value = args.get(at + 1);
            let (name, wanted) =
                word.strip_prefix(b"not-").map_or((&word[..], true), |name| (name, false));
            let value = value.ok_or(Error::SYNTAX)?;
            at += 2;
            match name {
                b"skipme" if wanted => filter.skips_caller = parse_yes_or_no(value)?,
                b"id" => {
                    let (ids, count) = parse_ids(&args.from(at - 1), used)?;
                    at += count - 1;
                    filter.add(Condition::Ids(ids), wanted);
                }
                _ => filter.add(Condition::parse(name, value, wanted, settings)?, wanted),
            }
        }
        Ok(filter)
    }

    /// Returns the IDs of an ID filter, in whose order CLIENT LIST replies.
    pub(super) fn ids(&self) -> Option<&[u64]> {
        self.conditions.iter().find_map(|condition| match condition {
            (Condition::Ids(ids), true) => Some(&ids[..]),
            _ => None,
        })
    }

    /// Returns one worker's matching connections.
    pub(super) fn select<R: Peers>(
        &self,
        connections: &Connections<R>,
        caller: u64,
        now_ms: u64,
    ) -> Vec<ConnectionId> {
        let mut found = self.candidates(connections);
        found.retain(|index| {
            connections
                .get(*index)
                .is_some_and(|connection| self.matches(connection, caller, now_ms))
        });
        found
    }

    /// Rules out most connections cheaply, if the filter names its clients.
    fn candidates<R: Peers>(&self, connections: &Connections<R>) -> Vec<ConnectionId> {
        if let Some(ids) = self.ids() {
            let distinct: BTreeSet<_> = ids.iter().collect();
            return distinct.into_iter().filter_map(|id| connections.client_index(*id)).collect();
        }
        let address = self.conditions.iter().find_map(|condition| match condition {
            (Condition::Address(address), true) => Some(address),
            _ => None,
        });
        let may_match = |connection: &Connection<R>| {
            address.is_none_or(|address| connection.peer().as_bytes() == address)
        };
        connections.iter().filter(|(_, it)| may_match(it)).map(|(index, _)| index).collect()
    }

    /// `caller` is the ID of the client that runs the command. No filter matches an outgoing
    /// connection on which this process is the client, or a link that the role hides, such as an AOF
    /// replay.
    fn matches<R: Peers>(&self, connection: &Connection<R>, caller: u64, now_ms: u64) -> bool {
        let kind = connection.kind();
        !kind.is_peer()
            && (R::LISTS_LINKS || kind.link().is_none())
            && !(self.skips_caller && connection.id() == caller)
            && self
                .conditions
                .iter()
                .all(|(condition, wanted)| condition.holds(connection, now_ms) == *wanted)
    }

    fn add(&mut self, condition: Condition, wanted: bool) {
        let kind = (std::mem::discriminant(&condition), wanted);
        let is_same = |(earlier, wanted): &&mut (Condition, bool)| {
            (std::mem::discriminant(earlier), *wanted) == kind
        };
        match (self.conditions.iter_mut().find(is_same), condition) {
            (Some((Condition::Ids(ids), _)), Condition::Ids(more)) => ids.extend(more),
            (Some((earlier, _)), condition) => *earlier = condition,
            (None, condition) => self.conditions.push((condition, wanted)),
        }
    }
}

impl Condition {
    /// `name` is in lower case. `wanted` is false if it had the prefix `not-`.
    fn parse(name: &[u8], value: &[u8], wanted: bool, settings: &Settings) -> Result<Self, Error> {
        let text = String::from_utf8_lossy(value);
        let prefix = if wanted { "" } else { "NOT-" };
        let letters = |what: &str, known: &[u8]| {
            if value.iter().all(|letter| known.contains(letter)) {
                return Ok(value.to_vec());
            }
            let filter =
                if wanted { "provided".into() } else { format!("NOT-{}", what.to_uppercase()) };
            Err(Error::text(format!("ERR Unknown {what} found in the {filter} filter: {text}")))
        };
        Ok(match name {
            b"type" => Condition::Type(ClientType::parse(value)?),
            b"addr" => Condition::Address(value.to_vec()),
            b"laddr" => Condition::LocalAddress(value.to_vec()),
            b"ip" => Condition::Ip(value.to_vec()),
            b"user" if settings.users.named(value).is_some() => Condition::User(value.to_vec()),
            b"user" => return Err(Error::text(format!("ERR No such user '{text}'"))),
            b"name" => Condition::Name(value.to_vec()),
            b"lib-name" => Condition::LibraryName(value.to_vec()),
            b"lib-ver" => Condition::LibraryVersion(value.to_vec()),
            b"db" => {
                let number = parse_integer(value).filter(|number| i32::try_from(*number).is_ok());
                let number = number.ok_or_else(|| not_an_integer(&format!("{prefix}DB")))?;
                let last = settings.databases - 1;
                let outside =
                    || Error::text(format!("ERR {prefix}DB number should be between 0 and {last}"));
                Condition::Database(
                    usize::try_from(number)
                        .ok()
                        .filter(|number| *number <= last)
                        .ok_or_else(outside)?,
                )
            }
            b"flags" => Condition::Flags(letters("flags", FLAG_LETTERS)?),
            b"capa" => Condition::Capabilities(letters("capa", b"r")?),
            b"maxage" if wanted => Condition::AgeSecondsMin(parse_seconds("maxage", value)?),
            b"idle" if wanted => Condition::IdleSecondsMin(parse_seconds("idle", value)?),
            _ => return Err(Error::SYNTAX),
        })
    }

    fn holds<R: Peers>(&self, connection: &Connection<R>, now_ms: u64) -> bool {
        let session = connection.session();
        let seconds_since = |ms: u64| now_ms.saturating_sub(ms) / 1000;
        // An empty name means that there is none.
        let is_named = |name: &str, wanted: &[u8]| !name.is_empty() && name.as_bytes() == wanted;
        match self {
            Condition::Ids(ids) => ids.contains(&connection.id()),
            Condition::Type(kind) => ClientType::of(connection) == *kind,
            Condition::Address(address) => connection.peer().as_bytes() == address,
            Condition::LocalAddress(address) => connection.local().as_bytes() == address,
            Condition::Ip(ip) => {
                if connection.is_unix() {
                    return false;
                }
                let host = connection.peer().rsplit_once(':');
                host.is_some_and(|(host, _)| host.trim_matches(['[', ']']).as_bytes() == ip)
            }
            Condition::User(name) => session.user().is_some_and(|user| user.name() == name),
            Condition::Name(name) => is_named(&session.name, name),
            Condition::LibraryName(name) => is_named(&session.library_name, name),
            Condition::LibraryVersion(version) => is_named(&session.library_version, version),
            Condition::Database(database) => session.database == *database,
            Condition::Flags(letters) => {
                let own = flags(connection);
                letters.iter().all(|letter| own.as_bytes().contains(letter))
            }
            Condition::Capabilities(letters) => letters.is_empty() || session.follows_redirects,
            Condition::AgeSecondsMin(seconds) => seconds_since(connection.created_ms()) >= *seconds,
            Condition::IdleSecondsMin(seconds) => seconds_since(connection.active_ms()) >= *seconds,
        }
    }
}

/// Parses the numbers at the start of `words`, and returns the IDs and the number of words.
fn parse_ids(words: &Args, used: FilterUse) -> Result<(Vec<u64>, usize), Error> {
    let numbers: Vec<i64> = words.iter().map_while(parse_integer).collect();
    let ids: Vec<u64> = numbers.iter().filter_map(|number| (*number).try_into().ok()).collect();
    match used {
        FilterUse::List if numbers.is_empty() => Err(Error::new("ERR Invalid client ID")),
        FilterUse::Kill if numbers.iter().min().is_none_or(|lowest| *lowest < 1) => {
            Err(Error::new("ERR client-id should be greater than 0"))
        }
        _ => Ok((ids, numbers.len())),
    }
}

fn parse_seconds(name: &str, value: &[u8]) -> Result<u64, Error> {
    match parse_integer(value).ok_or_else(|| not_an_integer(name))? {
        seconds @ 1.. => Ok(seconds as u64),
        _ => Err(Error::text(format!("ERR {name} should be greater than 0"))),
    }
}

fn parse_yes_or_no(value: &[u8]) -> Result<bool, Error> {
    match &value.to_ascii_lowercase()[..] {
        b"yes" => Ok(true),
        b"no" => Ok(false),
        _ => Err(Error::SYNTAX),
    }
}

fn not_an_integer(name: &str) -> Error {
    Error::text(format!("ERR {name} is not an integer or out of range"))
}

#[cfg(test)]
mod tests {
    use ringfort_net::{ConnectionSlot, Token};
    use ringfort_resp::args::OwnedArgs;

    use super::*;
    use crate::connection::session::Session;

    /// A role without peers, for a connection that needs only the type.
    enum Bare {}

    impl Peers for Bare {
        type Link = ();
        type Replica = ();
        type PendingReplies = ();
    }

    fn parse(filters: &str) -> Result<ClientFilter, String> {
        let line = format!("CLIENT KILL {filters}");
        let owned = OwnedArgs::new(line.split(' ').map(str::as_bytes));
        ClientFilter::parse(&owned.args(), FilterUse::Kill, &Settings::default())
            .map_err(|error| error.0.into_owned())
    }

    /// Whether the filters match client 7 two seconds after it has connected, for this `caller`.
    #[track_caller]
    fn matches(filters: &str, caller: u64) -> bool {
        let mut session = Session::of_client(Settings::default().users.default_user());
        session.name = "n".into();
        session.library_name = "l".into();
        session.database = 3;
        session.no_evict = true;
        session.caller.no_touch = true;
        let peer = "[::1]:5".into();
        let local = "[::1]:6".into();
        let connection =
            Connection::<Bare>::new(7, Token(0), ConnectionSlot::NONE, session, -1, peer, local, 0);
        parse(filters).unwrap().matches(&connection, caller, 2000)
    }

    #[test]
    fn each_filter_and_its_negation_select_opposite_clients() {
        for (name, matching, other) in [
            ("id", "8 7", "8 9"),
            ("Type", "NORMAL", "pubsub"),
            ("addr", "[::1]:5", "[::1]:6"),
            ("laddr", "[::1]:6", "[::1]:5"),
            ("ip", "::1", ":"),
            ("name", "n", "N"),
            ("lib-name", "l", "n"),
            ("db", "3", "0"),
            ("flags", "Te", "Tx"),
            ("capa", "", "r"),
        ] {
            for (value, expected) in [(matching, true), (other, false)] {
                assert_eq!(matches(&format!("{name} {value}"), 1), expected, "{name} {value}");
                assert_eq!(matches(&format!("not-{name} {value}"), 1), !expected, "{name} {value}");
            }
        }
    }

    #[test]
    fn filters_combine() {
        for (filters, expected) in [
            ("maxage 2 idle 2 user default", true),
            ("maxage 3", false),
            ("idle 3", false),
            ("lib-ver ", false),
            ("id 7 8 name other", false),
            ("id 7 id 8", true),
            ("name other name n", true),
            ("name n not-name n", false),
        ] {
            assert_eq!(matches(filters, 1), expected, "{filters}");
        }
        let own = ["id 7", "id 7 SKIPME no", "[::1]:5"].map(|filters| matches(filters, 7));
        assert_eq!(own, [false, true, true]);
    }

    #[test]
    fn invalid_filters_are_rejected() {
        for (filters, error) in [
            ("id x", "ERR client-id should be greater than 0"),
            ("id 3 0", "ERR client-id should be greater than 0"),
            ("type foo", "ERR Unknown client type 'foo'"),
            ("not-user bob", "ERR No such user 'bob'"),
            ("skipme maybe", "ERR syntax error"),
            ("addr 1.2.3.4:5 laddr", "ERR syntax error"),
            ("not-idle 1", "ERR syntax error"),
            ("maxage 0", "ERR maxage should be greater than 0"),
            ("maxage x", "ERR maxage is not an integer or out of range"),
            ("not-db 16", "ERR NOT-DB number should be between 0 and 15"),
            ("flags NZ", "ERR Unknown flags found in the provided filter: NZ"),
            ("not-capa x", "ERR Unknown capa found in the NOT-CAPA filter: x"),
        ] {
            assert_eq!(parse(filters), Err(error.to_owned()));
        }
    }
}
