//! The CLIENT subcommands that inspect or affect the clients of all workers.

use std::sync::Arc;

use ringfort_core::acl::Users;
use ringfort_core::command_table::NodeCommand;
use ringfort_core::error::Error;
use ringfort_core::resp::args::{Args, OwnedArgs};
use ringfort_core::text::number;

use crate::connection::description::ClientType;
use crate::connection::id::ConnectionId;
use crate::connection::peer_handler::PeerHandler;
use crate::connection::state::{Connection, Unblock};
use crate::features::pause;
use crate::role::client::Client;
use crate::role::close;
use crate::role::operations::Role;
use crate::role::tasks::on_all_workers;
use crate::state::pauses::{PauseBy, PauseMode};

pub async fn run<R: Role>(
    client: &Client<R>,
    which: NodeCommand,
    args: &OwnedArgs,
) -> Result<Vec<u8>, Error> {
    match which {
        NodeCommand::ClientList => list(client, &args.args()).await,
        NodeCommand::ClientKill => kill(client, &args.args()).await,
        NodeCommand::ClientPause => pause(client, &args.args()).await,
        NodeCommand::ClientUnpause => {
            on_all_workers(&client.worker, |role| pause::end(role, PauseBy::Client)).await;
            Ok(client.reply(|reply| reply.ok()))
        }
        NodeCommand::ClientUnblock => unblock(client, &args.args()).await,
        _ => unreachable!("not a CLIENT subcommand for all clients"),
    }
}

/// Returns whether CLIENT LIST and CLIENT KILL include the connection. They skip outgoing
/// connections on which this process is the client, and internal links that the role hides, such as
/// an AOF replay.
fn is_listed<R: PeerHandler>(connection: &Connection<R>) -> bool {
    let purpose = connection.kind();
    !purpose.is_peer() && purpose.link().is_none_or(R::is_listed)
}

fn known_user(users: &Users, name: &[u8]) -> Result<Vec<u8>, Error> {
    let unknown = || Error::text(format!("ERR No such user '{}'", String::from_utf8_lossy(name)));
    users.named(name).map(|_| name.to_vec()).ok_or_else(unknown)
}

fn is_of_user<R: PeerHandler>(connection: &Connection<R>, name: &[u8]) -> bool {
    connection.session().user().is_some_and(|user| user.name() == name)
}

/// Which clients CLIENT LIST shows.
enum ListFilter {
    All,
    Type(ClientType),
    Ids(Vec<u64>),
    User(Vec<u8>),
}

impl ListFilter {
    fn parse(args: &Args, users: &Users) -> Result<Self, Error> {
        match args.len() {
            2 => Ok(ListFilter::All),
            4 if args.is(2, "type") => Ok(ListFilter::Type(ClientType::parse(&args[3])?)),
            4 if args.is(2, "user") => Ok(ListFilter::User(known_user(users, &args[3])?)),
            4.. if args.is(2, "id") => {
                let invalid = Error::new("ERR Invalid client ID");
                let ids = args.from(3);
                let ids = ids.iter().map(|id| number::parse_integer(id).ok_or(invalid.clone()));
                // No client has a negative ID.
                let ids: Vec<i64> = ids.collect::<Result<_, _>>()?;
                Ok(ListFilter::Ids(ids.into_iter().filter_map(|id| id.try_into().ok()).collect()))
            }
            _ => Err(Error::SYNTAX),
        }
    }

    fn takes<R: PeerHandler>(&self, connection: &Connection<R>) -> bool {
        match self {
            _ if !is_listed(connection) => false,
            ListFilter::All => true,
            ListFilter::Type(kind) => ClientType::of(connection) == *kind,
            ListFilter::Ids(ids) => ids.contains(&connection.id()),
            ListFilter::User(name) => is_of_user(connection, name),
        }
    }
}

async fn list<R: Role>(client: &Client<R>, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    let wanted =
        Arc::new(ListFilter::parse(args, &client.worker.borrow().server().settings().users)?);
    let (asking, argument_bytes) = (client.id, args.bytes());
    let on_workers = Arc::clone(&wanted);
    let parts = on_all_workers(&client.worker, move |worker| {
        let shown = worker
            .server()
            .connections()
            .iter()
            .filter(|(_, connection)| on_workers.takes(connection));
        shown
            .map(|(_, connection)| {
                let bytes = if connection.id() == asking { argument_bytes } else { 0 };
                (connection.id(), connection.describe(worker.server().now(), bytes))
            })
            .collect::<Vec<_>>()
    })
    .await;
    let mut lines: Vec<(u64, String)> = parts.into_iter().flatten().collect();
    lines.sort();
    let mut text = String::new();
    let mut add = |line: &str| {
        text.push_str(line);
        text.push('\n');
    };
    match &*wanted {
        // List the clients in the requested order, including repeats.
        ListFilter::Ids(ids) => {
            for id in ids {
                if let Ok(place) = lines.binary_search_by_key(id, |(id, _)| *id) {
                    add(&lines[place].1);
                }
            }
        }
        _ => lines.iter().for_each(|(_, line)| add(line)),
    }
    Ok(client.reply(|reply| reply.verbatim("txt", &text)))
}

/// The conditions that a client must meet to be closed by CLIENT KILL.
#[derive(Debug, Default, PartialEq, Eq)]
struct Filter {
    id: Option<u64>,
    kind: Option<ClientType>,
    address: Option<String>,
    local_address: Option<String>,
    user: Option<Vec<u8>>,
    age_s_min: u64,
    skip_me: bool,
}

impl Filter {
    /// Parses `CLIENT KILL <addr>`, or CLIENT KILL with any number of filters.
    fn parse(args: &Args, users: &Users) -> Result<Self, Error> {
        let text = |arg: &[u8]| Some(String::from_utf8_lossy(arg).into_owned());
        if args.len() == 3 {
            return Ok(Filter { address: text(&args[2]), ..Filter::default() });
        }
        let mut filter = Filter { skip_me: true, ..Filter::default() };
        let mut at = 2;
        while at < args.len() {
            let value = args.get(at + 1).ok_or(Error::SYNTAX)?;
            if args.is(at, "id") {
                let id = number::parse_integer(value).filter(|id| *id > 0);
                let id = id.ok_or(Error::new("ERR client-id should be greater than 0"))?;
                filter.id = Some(id as u64);
            } else if args.is(at, "type") {
                filter.kind = Some(ClientType::parse(value)?);
            } else if args.is(at, "addr") {
                filter.address = text(value);
            } else if args.is(at, "laddr") {
                filter.local_address = text(value);
            } else if args.is(at, "user") {
                filter.user = Some(known_user(users, value)?);
            } else if args.is(at, "maxage") {
                let age_s = number::parse_integer(value)
                    .ok_or(Error::new("ERR maxage is not an integer or out of range"))?;
                if age_s <= 0 {
                    return Err(Error::new("ERR maxage should be greater than 0"));
                }
                filter.age_s_min = age_s as u64;
            } else if args.is(at, "skipme") {
                filter.skip_me = match value.to_ascii_lowercase().as_slice() {
                    b"yes" => true,
                    b"no" => false,
                    _ => return Err(Error::SYNTAX),
                };
            } else {
                return Err(Error::SYNTAX);
            }
            at += 2;
        }
        Ok(filter)
    }

    fn takes<R: PeerHandler>(&self, connection: &Connection<R>, killer: u64, now_ms: u64) -> bool {
        is_listed(connection)
            && self.id.is_none_or(|id| id == connection.id())
            && self.kind.is_none_or(|kind| kind == ClientType::of(connection))
            && self.address.as_ref().is_none_or(|address| *address == connection.peer())
            && self.local_address.as_ref().is_none_or(|address| *address == connection.local())
            && self.user.as_ref().is_none_or(|name| is_of_user(connection, name))
            && now_ms.saturating_sub(connection.created_ms()) / 1000 >= self.age_s_min
            && !(self.skip_me && connection.id() == killer)
    }
}

async fn kill<R: Role>(client: &Client<R>, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    let filter = Arc::new(Filter::parse(args, &client.worker.borrow().server().settings().users)?);
    let killer = client.id;
    let killed: usize = on_all_workers(&client.worker, move |worker| {
        let now_ms = worker.server().now().mono_ms();
        let found = worker
            .server()
            .connections()
            .iter()
            .filter(|(_, connection)| filter.takes(connection, killer, now_ms));
        let found: Vec<ConnectionId> = found.map(|(index, _)| index).collect();
        found.iter().for_each(|index| close::kill(worker, *index, killer));
        found.len()
    })
    .await
    .into_iter()
    .sum();
    let is_old_form = args.len() == 3;
    if is_old_form && killed == 0 {
        return Err(Error::new("ERR No such client"));
    }
    Ok(client.reply(|reply| if is_old_form { reply.ok() } else { reply.int(killed as i64) }))
}

/// `CLIENT PAUSE timeout [WRITE|ALL]`. Replies once every worker has started the pause.
async fn pause<R: Role>(client: &Client<R>, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    let mode = match args.len() {
        3 => PauseMode::All,
        4 if args.is(3, "all") => PauseMode::All,
        4 if args.is(3, "write") => PauseMode::Write,
        4 => return Err(Error::new("ERR CLIENT PAUSE mode must be WRITE or ALL")),
        _ => return Err(wrong_arguments(args)),
    };
    let timeout_ms = number::parse_integer(&args[2])
        .ok_or(Error::new("ERR timeout is not an integer or out of range"))?;
    if timeout_ms < 0 {
        return Err(Error::new("ERR timeout is negative"));
    }
    if timeout_ms > i64::MAX - client.now {
        return Err(Error::new("ERR timeout is out of range"));
    }
    let until_ms = ringfort_net::clock::monotonic_us() / 1000 + timeout_ms as u64;
    let start = move |role: &mut R| pause::start(role, PauseBy::Client, until_ms, mode);
    on_all_workers(&client.worker, start).await;
    Ok(client.reply(|reply| reply.ok()))
}

/// Handles `CLIENT UNBLOCK id [TIMEOUT | ERROR]` for a client on any worker. Replies 1 if it was
/// blocked, and 0 otherwise.
async fn unblock<R: Role>(client: &Client<R>, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    let how = match args.len() {
        3 => Unblock::Timeout,
        4 if args.is(3, "timeout") => Unblock::Timeout,
        4 if args.is(3, "error") => Unblock::Error,
        4 => return Err(Error::new("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        _ => return Err(wrong_arguments(args)),
    };
    let id = number::integer(&args[2])?;
    let ended = on_all_workers(&client.worker, move |worker| {
        let server = worker.server_mut();
        let Some(connection) = server.connections_mut().client(id as u64) else { return false };
        let Some(call) = connection.unblock(how) else { return false };
        server.calls_mut().finish(call, ());
        true
    })
    .await;
    Ok(client.reply(|reply| reply.int(i64::from(ended.contains(&true)))))
}

fn wrong_arguments(args: &Args) -> Error {
    Error::subcommand_arity("CLIENT", &args[1])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Filter, String> {
        let owned = OwnedArgs::new(line.split(' ').map(str::as_bytes));
        Filter::parse(&owned.args(), &Users::new(None)).map_err(|error| error.0.into_owned())
    }

    #[test]
    fn kill_filters_are_parsed_in_any_order() {
        let filter = parse("CLIENT KILL SKIPME no id 7 Type PUBSUB laddr 1.2.3.4:5 user default");
        let expected = Filter {
            id: Some(7),
            user: Some("default".into()),
            kind: Some(ClientType::PubSub),
            local_address: Some("1.2.3.4:5".into()),
            ..Filter::default()
        };
        assert_eq!(filter, Ok(expected));
        let old = parse("CLIENT KILL 1.2.3.4:5").unwrap();
        assert_eq!((old.address.as_deref(), old.skip_me), (Some("1.2.3.4:5"), false));
    }

    #[test]
    fn invalid_kill_filters_are_rejected() {
        #[track_caller]
        fn check(filters: &str, error: &str) {
            assert_eq!(parse(&format!("CLIENT KILL {filters}")), Err(error.to_owned()));
        }
        check("id x", "ERR client-id should be greater than 0");
        check("id 0", "ERR client-id should be greater than 0");
        check("type foo", "ERR Unknown client type 'foo'");
        check("user bob", "ERR No such user 'bob'");
        check("skipme maybe", "ERR syntax error");
        check("addr 1.2.3.4:5 laddr", "ERR syntax error");
        check("maxage 0", "ERR maxage should be greater than 0");
        check("maxage x", "ERR maxage is not an integer or out of range");
    }

    /// A role without peers, for a connection that needs only the type.
    enum Bare {}

    impl PeerHandler for Bare {
        type Link = ();
        type Replica = ();
        type PendingReplies = ();
    }

    #[test]
    fn maxage_spares_younger_clients() {
        let filter = parse("CLIENT KILL maxage 2").unwrap();
        let connection = Connection::<Bare>::for_test();
        assert_eq!([1999, 2000].map(|now_ms| filter.takes(&connection, 9, now_ms)), [false, true]);
    }
}
