//! The CLIENT subcommands that concern only the calling client, and the format of a CLIENT LIST
//! line.
//!
//! The fields and replies follow Redis 7.2.

use ringfort_core::command_table::SessionCommand;
use ringfort_core::error::{CommandResult, Error};
use ringfort_core::resp::args::Args;
use ringfort_core::resp::{Protocol, Reply};
use ringfort_core::tracking::{self, TrackingMode};

use crate::connection::{Connection, ConnectionKind};
use crate::dispatch::reply_to;
use crate::peer_handler::{PeerHandler, PendingReplies};
use crate::role::Role;
use crate::server::Server;

/// Validates a name for CLIENT SETNAME: it must be printable ASCII without spaces.
pub fn checked_name(name: &[u8]) -> Result<String, Error> {
    printable(name).ok_or(Error::new(
        "ERR Client names cannot contain spaces, newlines or special characters.",
    ))
}

/// Returns `text` as a string if it is printable ASCII without spaces, and so safe in a CLIENT LIST
/// line.
fn printable(text: &[u8]) -> Option<String> {
    let fits = text.iter().all(|byte| (b'!'..=b'~').contains(byte));
    fits.then(|| String::from_utf8_lossy(text).into_owned())
}

/// The client types of CLIENT LIST TYPE and CLIENT KILL TYPE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientType {
    Normal,
    PubSub,
    Replica,
    Primary,
}

impl ClientType {
    pub fn parse(name: &[u8]) -> Result<Self, Error> {
        match name.to_ascii_lowercase().as_slice() {
            b"normal" => Ok(ClientType::Normal),
            b"pubsub" => Ok(ClientType::PubSub),
            b"master" => Ok(ClientType::Primary),
            b"replica" | b"slave" => Ok(ClientType::Replica),
            _ => Err(Error::text(format!(
                "ERR Unknown client type '{}'",
                String::from_utf8_lossy(name)
            ))),
        }
    }

    pub fn of<R: PeerHandler>(connection: &Connection<R>) -> Self {
        let session = &connection.session;
        match connection.purpose {
            ConnectionKind::Replica(_) => ClientType::Replica,
            ConnectionKind::Link(_) => ClientType::Primary,
            ConnectionKind::Peer(_) => ClientType::Normal,
            _ if session.subscriptions + session.shard_subscriptions > 0 => ClientType::PubSub,
            _ => ClientType::Normal,
        }
    }
}

/// Parses argument 2 of a CLIENT subcommand as ON (true) or OFF (false). Anything else is a syntax
/// error.
fn switch(args: &Args) -> Result<bool, Error> {
    if args.is(2, "on") {
        Ok(true)
    } else if args.is(2, "off") {
        Ok(false)
    } else {
        Err(Error::SYNTAX)
    }
}

/// Runs a CLIENT subcommand that reads or changes the calling client's own state.
pub fn run<R: Role>(
    server: &Server<R>,
    connection: &mut Connection<R>,
    which: SessionCommand,
    args: &Args,
) -> CommandResult {
    use SessionCommand::*;
    match which {
        ClientInfo => {
            let line = server.describe(connection, args.bytes()) + "\n";
            reply_to(connection).verbatim("txt", &line);
        }
        ClientGetname => {
            let name = std::mem::take(&mut connection.session.name);
            let mut reply = reply_to(connection);
            if name.is_empty() {
                reply.null()
            } else {
                reply.text(&name)
            }
            connection.session.name = name;
        }
        ClientSetname => {
            connection.session.name = checked_name(&args[2])?;
            reply_to(connection).ok();
        }
        ClientSetinfo => {
            set_info(connection, args)?;
            reply_to(connection).ok();
        }
        ClientNoEvict => {
            connection.session.no_evict = switch(args)?;
            reply_to(connection).ok();
        }
        ClientNoTouch => {
            connection.session.caller.no_touch = switch(args)?;
            reply_to(connection).ok();
        }
        ClientImportSource => {
            if !args.is(2, "off") && !server.settings.import_mode {
                return Err(Error::new("ERR Server is not in import mode"));
            }
            connection.session.caller.is_import_source = switch(args)?;
            reply_to(connection).ok();
        }
        ClientCaching => {
            tracking::set_caching(&mut connection.session, args)?;
            reply_to(connection).ok();
        }
        ClientGetredir => {
            let redirect = connection.session.redirect();
            reply_to(connection).int(redirect);
        }
        ClientTrackinginfo => {
            let (session, mut info) = (&connection.session, Vec::new());
            tracking::write_info(session, &mut Reply::new(&mut info, session.protocol));
            connection.reply_buffer().extend(info);
        }
        _ => unreachable!("not a CLIENT subcommand for the calling client"),
    }
    Ok(())
}

impl<R: Role> Server<R> {
    /// Returns the connection's CLIENT LIST line, without the newline. `argument_bytes` is the size
    /// of the command that it is running.
    pub fn describe(&self, connection: &Connection<R>, argument_bytes: usize) -> String {
        let session = &connection.session;
        let now = self.now.mono_ms();
        let seconds_since = |ms: u64| now.saturating_sub(ms) / 1000;
        let queued = session.transaction.as_ref();
        let queued_count = queued.map_or(-1, |transaction| transaction.queued.len() as i64);
        let queued_bytes = queued.map_or(0, |transaction| transaction.memory_bytes());
        // As in Redis, the parsed part of an incomplete command counts as argv-mem, not as qbuf.
        let parsed_bytes = connection.parser.parsed_bytes(&connection.input);
        let input_free = connection.input.capacity() - connection.input.len();
        let output_bytes = connection.output_memory_bytes();
        /// The size of Redis's static reply buffer. CLIENT LIST reports output beyond it as the
        /// reply list (`oll`, `omem`), which operators use to find slow clients.
        const REPLY_BUFFER_BYTES: usize = 16 << 10;
        let buffer_bytes = connection.output.capacity().min(REPLY_BUFFER_BYTES);
        let is_beyond = connection.output.len() > REPLY_BUFFER_BYTES;
        let waiting_bytes = output_bytes - buffer_bytes;
        let total_bytes = connection.memory_bytes() + argument_bytes;
        format!(
            "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={} psub={} ssub={} \
             multi={} watch={} qbuf={} qbuf-free={} argv-mem={} multi-mem={} rbs={} rbp={} obl={} oll={} omem={} \
             tot-mem={} events={} cmd={} user={} redir={} resp={} lib-name={} lib-ver={}",
            connection.id,
            connection.peer,
            connection.local,
            connection.file,
            session.name,
            seconds_since(connection.created_ms),
            seconds_since(connection.active_ms),
            flags(connection),
            session.database,
            session.subscriptions - session.patterns,
            session.patterns,
            session.shard_subscriptions,
            queued_count,
            session.watched.len(),
            connection.input.len() - parsed_bytes,
            input_free,
            argument_bytes + parsed_bytes,
            queued_bytes,
            buffer_bytes,
            buffer_bytes,
            connection.output.len().min(REPLY_BUFFER_BYTES),
            connection.pending_replies.count()
                + usize::from(connection.is_sending)
                + usize::from(is_beyond),
            waiting_bytes,
            total_bytes,
            events(connection),
            connection.last_command,
            String::from_utf8_lossy(session.user().map_or(b"(superuser)", |user| user.name())),
            session.redirect(),
            if session.protocol == Protocol::Resp3 { 3 } else { 2 },
            session.library_name,
            session.library_version,
        )
    }
}

/// CLIENT SETINFO: sets the name or version of the client's library.
fn set_info<R: Role>(connection: &mut Connection<R>, args: &Args) -> CommandResult {
    let option = String::from_utf8_lossy(&args[2]);
    let session = &mut connection.session;
    let place = match option.to_ascii_lowercase().as_str() {
        "lib-name" => &mut session.library_name,
        "lib-ver" => &mut session.library_version,
        _ => return Err(Error::text(format!("ERR Unrecognized option '{option}'"))),
    };
    *place = printable(&args[3]).ok_or_else(|| {
        Error::text(format!("ERR {option} cannot contain spaces, newlines or special characters."))
    })?;
    Ok(())
}

/// Returns the `flags` field of CLIENT LIST: one letter per special state, or N for none.
fn flags<R: Role>(connection: &Connection<R>) -> String {
    let session = &connection.session;
    let letters = [
        (ClientType::of(connection) == ClientType::Replica, 'S'),
        (session.monitor, 'O'),
        (ClientType::of(connection) == ClientType::Primary, 'M'),
        (ClientType::of(connection) == ClientType::PubSub, 'P'),
        (session.in_transaction(), 'x'),
        (connection.is_blocked(), 'b'),
        (session.tracking().is_some(), 't'),
        (session.tracking().is_some_and(|it| it.is_redirect_broken), 'R'),
        (session.tracking().is_some_and(|it| it.mode == TrackingMode::Broadcast), 'B'),
        (connection.close_after_reply, 'c'),
        (connection.is_unix(), 'U'),
        (session.no_evict, 'e'),
        (session.caller.no_touch, 'T'),
        (session.caller.is_import_source, 'I'),
    ];
    let set: String = letters.iter().filter(|(set, _)| *set).map(|(_, letter)| *letter).collect();
    if set.is_empty() { "N".to_owned() } else { set }
}

/// Returns the `events` field of CLIENT LIST: `r` while receiving, `w` while sending.
fn events<R: Role>(connection: &Connection<R>) -> &'static str {
    match (!connection.receiving_paused, connection.is_sending) {
        (true, false) => "r",
        (true, true) => "rw",
        (false, true) => "w",
        (false, false) => "",
    }
}
