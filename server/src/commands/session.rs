//! Commands that need only their own connection.

use ringfort_acl::DEFAULT_NAME;
use ringfort_commands::modules;
use ringfort_commands::table::{Command, SessionCommand, help, introspect};
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_resp::{Protocol, Reply};

use super::{client, lolwut};
use crate::access::log_in;
use crate::connection::session::{ReplyMode, Session};
use crate::connection::state::Connection;
use crate::role::close::forget_session;
use crate::role::operations::Role;
use crate::role::service::Flow;

/// Runs a session command that all roles share, such as PING or AUTH. Returns `None` for commands
/// that the role must handle.
pub fn run<R: Role>(
    role: &mut R,
    connection: &mut Connection<R>,
    which: SessionCommand,
    command: &Command,
) -> Option<Result<Flow, Error>> {
    use SessionCommand::*;
    let args = &command.args;
    let result = match which {
        Quit => {
            connection.reply().ok();
            return Some(Ok(Flow::Close));
        }
        Reset => {
            reset(role, connection);
            Ok(())
        }
        Auth => auth(role, connection, args),
        Hello => hello(role, connection, args),
        Ping => ping(connection, args),
        Echo => {
            connection.reply().bulk(&args[1]);
            Ok(())
        }
        Time => {
            write_time(&mut connection.reply(), ringfort_net::clock::wall_clock_us());
            Ok(())
        }
        ClientId => {
            let id = connection.id() as i64;
            connection.reply().int(id);
            Ok(())
        }
        ClientReply => set_reply_mode(connection, args),
        Command
        | CommandCount
        | CommandInfo
        | CommandDocs
        | CommandList
        | CommandGetkeys
        | CommandGetkeysandflags => {
            introspect::run(which, R::AUDIENCE, &mut connection.reply(), args)
        }
        Help => {
            help::write_help(&mut connection.reply(), command.spec);
            Ok(())
        }
        ModuleList => {
            modules::write_list(&mut connection.reply(), R::AUDIENCE);
            Ok(())
        }
        Lolwut => lolwut::lolwut(&mut connection.reply(), args),
        ClientCapa | ClientInfo | ClientGetname | ClientSetname | ClientSetinfo | ClientNoEvict
        | ClientNoTouch | ClientImportSource | ClientCaching | ClientGetredir
        | ClientTrackinginfo => client::run(role.server(), connection, which, args),
        Select | Multi | Exec | Discard | Watch | Unwatch | Readonly | Readwrite | Asking
        | Replconf | Psync | Sync => return None,
    };
    Some(result.map(|()| Flow::Next))
}

fn reset<R: Role>(role: &mut R, connection: &mut Connection<R>) {
    forget_session(role, connection);
    let new = Session::of_client(role.server().settings().users.default_user());
    let old = std::mem::replace(connection.session_mut(), new);
    // RESET keeps the library's name, version and capabilities, and the kind of connection.
    connection.session_mut().follows_redirects = old.follows_redirects;
    connection.session_mut().caller.is_tls = old.caller.is_tls;
    connection.session_mut().caller.is_ipv6 = old.caller.is_ipv6;
    connection.session_mut().library_name = old.library_name;
    connection.session_mut().library_version = old.library_version;
    connection.reply().simple("RESET");
}

fn set_reply_mode<R: Role>(connection: &mut Connection<R>, args: &Args) -> CommandResult {
    use ReplyMode::{Off, On, Skip};
    let skip = if connection.session().reply_mode == Off { Off } else { Skip };
    let mode = args.choice(2, &[("on", On), ("off", Off), ("skip", skip)]).ok_or(Error::SYNTAX)?;
    connection.session_mut().reply_mode = mode;
    if mode == ReplyMode::On {
        connection.reply().ok();
    }
    Ok(())
}

fn auth<R: Role>(role: &mut R, connection: &mut Connection<R>, args: &Args) -> CommandResult {
    let (user, password) = match args.len() {
        2 => (DEFAULT_NAME, args.at(1)),
        3 => (args.at(1), args.at(2)),
        _ => return Err(Error::SYNTAX),
    };
    if args.len() == 2 && role.server().settings().users.default_user().takes_any_password() {
        return Err(Error::new(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure \
             your configuration is correct?",
        ));
    }
    log_in(role, connection, args, user, password)?;
    connection.reply().ok();
    Ok(())
}

/// Handles `HELLO [version [AUTH user password] [SETNAME name]]`: authenticates, sets the client's
/// name and protocol version, and replies with the server's details.
fn hello<R: Role>(role: &mut R, connection: &mut Connection<R>, args: &Args) -> CommandResult {
    let mut protocol = connection.session().protocol;
    if let Some(version) = args.get(1) {
        let version = number::parse_integer(version)
            .ok_or(Error::new("ERR Protocol version is not an integer or out of range"))?;
        protocol = match version {
            2 => Protocol::Resp2,
            3 => Protocol::Resp3,
            _ => return Err(Error::new("NOPROTO unsupported protocol version")),
        };
    }
    let mut at = 2;
    let mut name = None;
    let mut credentials = None;
    while at < args.len() {
        let left = args.len() - at - 1;
        if args.is(at, "auth") && left >= 2 {
            credentials = Some((args.at(at + 1), args.at(at + 2)));
            at += 3;
        } else if args.is(at, "setname") && left >= 1 {
            name = Some(client::checked_name(args.at(at + 1))?);
            at += 2;
        } else {
            let option = String::from_utf8_lossy(args.at(at)).into_owned();
            return Err(Error::text(format!("ERR Syntax error in HELLO option '{option}'")));
        }
    }
    if let Some((user, password)) = credentials {
        log_in(role, connection, args, user, password)?;
    }
    if !connection.session().authenticated {
        return Err(Error::new(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> \
             AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol \
             version at the same time",
        ));
    }
    if let Some(name) = name {
        connection.session_mut().name = name;
    }
    connection.session_mut().protocol = protocol;
    let id = connection.id() as i64;
    let (mode, part) = role.mode();
    let mut reply = connection.reply();
    let zone = &role.server().settings().availability_zone;
    reply.map(6 + usize::from(part.is_some()) + usize::from(!zone.is_empty()));
    reply.field("server").text("redis");
    reply.field("version").text(crate::support::reported_version::text());
    reply.field("proto").int(if protocol == Protocol::Resp3 { 3 } else { 2 });
    reply.field("id").int(id);
    reply.field("mode").text(mode);
    if let Some(part) = part {
        reply.field("role").text(part);
    }
    modules::write_list(reply.field("modules"), R::AUDIENCE);
    if !zone.is_empty() {
        reply.field("availability_zone").text(zone);
    }
    Ok(())
}

fn ping<R: Role>(connection: &mut Connection<R>, args: &Args) -> CommandResult {
    if args.len() > 2 {
        return Err(Error::arity("ping"));
    }
    let subscriber = connection.session().is_subscriber_only();
    let mut reply = connection.reply();
    match args.get(1) {
        text if subscriber => reply.array_of([b"pong", text.unwrap_or_default()], Reply::bulk),
        None => reply.simple("PONG"),
        Some(text) => reply.bulk(text),
    }
    Ok(())
}

/// Writes the reply to TIME: Unix seconds and microseconds.
pub fn write_time(reply: &mut Reply, wall_us: i64) {
    reply.array_of([wall_us / 1_000_000, wall_us % 1_000_000], Reply::bulk_int);
}
