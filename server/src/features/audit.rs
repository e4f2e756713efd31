//! Records administrative commands in the [event log](crate::events), with their clients.

use std::pin::Pin;

use ringfort_commands::table::{Command, Handler, NodeCommand};

use crate::connection::state::Connection;
use crate::role::client::Client;
use crate::role::operations::Role;
use crate::support::events::{self, EventKind};

/// REPLICAOF is missing, because its change of role is an event that names the client.
const AUDITED: [(EventKind, &[&str]); 5] = [
    (EventKind::Flush, &["flushall", "flushdb", "swapdb", "function|flush", "cluster|flushslot"]),
    (
        EventKind::Config,
        &[
            "config|set",
            "proxy|move",
            "proxy|keep",
            "proxy|rebalance",
            "sentinel|set",
            "sentinel|remove",
            "sentinel|reset",
        ],
    ),
    (EventKind::Acl, &["acl|setuser", "acl|deluser", "acl|load"]),
    (EventKind::Hold, &["client|pause", "client|unpause"]),
    (
        EventKind::Role,
        &[
            "failover",
            "cluster|failover",
            "cluster|forget",
            "cluster|replicate",
            "cluster|reset",
            "quorum|force",
            "quorum|forget",
            "quorum|leave",
            "sentinel|failover",
        ],
    ),
];

const WORDS_MAX: usize = 12;
const WORD_BYTES_MAX: usize = 64;

/// Awaits the result of `command`, and records an event if it is administrative and has succeeded.
pub async fn run<R: Role, T, E>(
    client: &Client<R>,
    command: &Command<'_>,
    running: Pin<&mut impl Future<Output = Result<T, E>>>,
) -> Result<T, E> {
    if client.caller.is_primary {
        return running.await;
    }
    let Some(kind) = kind_of(command) else {
        return running.await;
    };
    // The command may close its own connection.
    let sender = client.with_connection(|_, connection| sender(connection));
    let sender = sender.unwrap_or_else(|| format!("id={}", client.id));
    running.await.inspect(|_| add(kind, &sender, client.database, command))
}

/// Like [`run`], for a command that has succeeded without a task.
pub fn record<R: Role>(connection: &Connection<R>, command: &Command) {
    if let Some(kind) = kind_of(command) {
        add(kind, &sender(connection), connection.session().database, command);
    }
}

fn kind_of(command: &Command) -> Option<EventKind> {
    let found = AUDITED.iter().find(|(_, names)| names.contains(&command.spec.name));
    found.map(|(kind, _)| *kind)
}

fn add(kind: EventKind, sender: &str, database: usize, command: &Command) {
    let command = shown(command);
    events::record_limited(kind, format_args!("{command}, by the client {sender} db={database}"));
}

/// Identifies a client in an event, with the fields of CLIENT LIST.
pub fn sender<R: Role>(connection: &Connection<R>) -> String {
    let session = connection.session();
    let name = word(session.name.as_bytes());
    let user = word(session.user().map_or(&b""[..], |user| user.name()));
    format!("id={} addr={} name={name} user={user}", connection.id(), connection.peer())
}

/// Returns the start of a command, without its secrets.
fn shown(command: &Command) -> String {
    let mut words = vec![command.spec.name.replace('|', " ").to_ascii_uppercase()];
    let name_len = command.spec.name.split('|').count();
    // A command whose user name was forgotten has a password's rule in that place.
    let is_name = |word: &&[u8]| !matches!(word.first(), Some(b'>' | b'<' | b'#' | b'!'));
    match command.spec.handler {
        // Their further arguments may be passwords.
        Handler::Node(NodeCommand::AclSetuser | NodeCommand::Sentinel) => {
            words.extend(command.args.get(name_len).filter(is_name).map(word));
        }
        Handler::Node(NodeCommand::AclDeluser) => {
            let names = command.args.iter().skip(name_len).filter(is_name);
            words.extend(names.take(WORDS_MAX).map(word));
        }
        _ => words.extend(command.shown_args().skip(name_len).take(WORDS_MAX).map(word)),
    }
    if command.args.len() > name_len + WORDS_MAX {
        words.push("...".to_owned());
    }
    words.join(" ")
}

fn word(bytes: &[u8]) -> String {
    match bytes.split_at_checked(WORD_BYTES_MAX) {
        Some((start, [_, ..])) => format!("{}...", start.escape_ascii()),
        _ => bytes.escape_ascii().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use ringfort_commands::table::lookup::{resolve, resolve_for};
    use ringfort_commands::table::{ProcessRole, rows};
    use ringfort_resp::args::OwnedArgs;

    use super::*;

    #[track_caller]
    fn check(line: &str, expected: &str) {
        let words = OwnedArgs::new(line.split(' ').map(str::as_bytes));
        let args = words.args();
        let spec = resolve_for(ProcessRole::OfSentinel, &args).or_else(|_| resolve(&args)).unwrap();
        assert_eq!(shown(&Command { spec, args }), expected);
    }

    #[test]
    fn every_audited_command_exists() {
        for name in AUDITED.iter().flat_map(|(_, names)| *names) {
            let handler = rows::named(name.as_bytes()).map(|spec| spec.handler);
            assert!(matches!(handler, Some(Handler::Node(_))), "{name}");
        }
    }

    #[test]
    fn secrets_are_left_out() {
        check("config set hz 5 RequirePass secret", "CONFIG SET hz 5 RequirePass (redacted)");
        check("acl setuser ann on >secret", "ACL SETUSER ann");
        check("acl setuser >secret", "ACL SETUSER");
        check("sentinel set main auth-pass secret", "SENTINEL SET main");
        check("acl deluser ann bob\x1b", "ACL DELUSER ann bob\\x1b");
    }
}
