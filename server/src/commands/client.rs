//! The CLIENT subcommands that concern only the calling client. The replies follow Redis 7.2.

use ringfort_commands::table::SessionCommand;
use ringfort_core::tracking::TrackingMode;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};

use crate::connection::session::Session;
use crate::connection::state::Connection;
use crate::role::operations::Role;
use crate::role::server::Server;

/// Validates a name for CLIENT SETNAME: it must be printable ASCII without spaces.
pub fn checked_name(name: &[u8]) -> Result<Box<str>, Error> {
    printable(name).ok_or(Error::new(
        "ERR Client names cannot contain spaces, newlines or special characters.",
    ))
}

/// Returns `text` as a string if it is printable ASCII without spaces, and so safe in a CLIENT LIST
/// line.
fn printable(text: &[u8]) -> Option<Box<str>> {
    let fits = text.iter().all(|byte| (b'!'..=b'~').contains(byte));
    fits.then(|| String::from_utf8_lossy(text).into())
}

/// Parses argument 2 of a CLIENT subcommand as ON (true) or OFF (false). Anything else is a syntax
/// error.
fn switch(args: &Args) -> Result<bool, Error> {
    args.choice(2, &[("on", true), ("off", false)]).ok_or(Error::SYNTAX)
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
        ClientCapa => {
            // Unknown capabilities are ignored, so that clients can announce newer ones.
            let redirect = (2..args.len()).any(|at| args.is(at, "redirect"));
            connection.session_mut().follows_redirects |= redirect;
            connection.reply().ok();
        }
        ClientInfo => {
            let mut line = connection.list_line(server.now(), args.bytes());
            line.push(b'\n');
            connection.reply().verbatim("txt", &line);
        }
        ClientGetname => {
            let name = std::mem::take(&mut connection.session_mut().name);
            connection.reply().or_null(Some(&*name).filter(|name| !name.is_empty()), Reply::text);
            connection.session_mut().name = name;
        }
        ClientSetname => {
            connection.session_mut().name = checked_name(&args[2])?;
            connection.reply().ok();
        }
        ClientSetinfo => {
            set_info(connection, args)?;
            connection.reply().ok();
        }
        ClientNoEvict => {
            connection.session_mut().no_evict = switch(args)?;
            connection.reply().ok();
        }
        ClientNoTouch => {
            connection.session_mut().caller.no_touch = switch(args)?;
            connection.reply().ok();
        }
        ClientImportSource => {
            if !args.is(2, "off") && !server.settings().import_mode {
                return Err(Error::new("ERR Server is not in import mode"));
            }
            connection.session_mut().caller.is_import_source = switch(args)?;
            connection.reply().ok();
        }
        ClientCaching => {
            set_caching(connection.session_mut(), args)?;
            connection.reply().ok();
        }
        ClientGetredir => {
            let redirect = connection.session().redirect();
            connection.reply().int(redirect);
        }
        ClientTrackinginfo => {
            let session = connection.session();
            let mut info = Vec::new();
            write_tracking_info(session, &mut Reply::new(&mut info, session.protocol));
            connection.reply_buffer().extend(info);
        }
        _ => unreachable!("not a CLIENT subcommand for the calling client"),
    }
    Ok(())
}

/// CLIENT SETINFO: sets the name or version of the client's library.
fn set_info<R: Role>(connection: &mut Connection<R>, args: &Args) -> CommandResult {
    let option = String::from_utf8_lossy(&args[2]);
    let session = connection.session_mut();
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

/// Handles `CLIENT CACHING YES | NO`.
fn set_caching(session: &mut Session, args: &Args) -> CommandResult {
    let mode = session.tracking().map(|options| options.mode).ok_or(Error::new(
        "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
    ))?;
    let (word, needed, name) =
        [("YES", TrackingMode::OptIn, "OPTIN"), ("NO", TrackingMode::OptOut, "OPTOUT")]
            .into_iter()
            .find(|(word, ..)| args[2].eq_ignore_ascii_case(word.as_bytes()))
            .ok_or(Error::SYNTAX)?;
    if mode != needed {
        return Err(Error::text(format!(
            "ERR CLIENT CACHING {word} is only valid when tracking is enabled in {name} mode."
        )));
    }
    session.set_opted(true);
    Ok(())
}

/// Writes the reply to CLIENT TRACKINGINFO.
fn write_tracking_info(session: &Session, reply: &mut Reply) {
    let options = session.tracking();
    let is = |mode| options.is_some_and(|options| options.mode == mode);
    let flags = [
        (options.is_none(), "off"),
        (options.is_some(), "on"),
        (is(TrackingMode::Broadcast), "bcast"),
        (is(TrackingMode::OptIn), "optin"),
        (is(TrackingMode::OptIn) && session.has_opted(), "caching-yes"),
        (is(TrackingMode::OptOut), "optout"),
        (is(TrackingMode::OptOut) && session.has_opted(), "caching-no"),
        (options.is_some_and(|options| options.no_loop), "noloop"),
        (options.is_some_and(|options| options.is_redirect_broken), "broken_redirect"),
    ];
    let flags = flags.iter().filter(|(is_set, _)| *is_set);
    reply.map(3);
    reply.field("flags").set(flags.clone().count());
    flags.for_each(|(_, name)| reply.text(name));
    reply.field("redirect").int(session.redirect());
    reply.field("prefixes").array(options.map_or(0, |options| options.prefixes.len()));
    options.iter().flat_map(|options| &options.prefixes).for_each(|prefix| reply.bulk(prefix));
}
