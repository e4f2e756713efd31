//! EVENTLOG, which lists the process's latest [`events`].

use ringfort_resp::args::Args;
use ringfort_resp::error::Error;

use super::command_log::parse_count;
use crate::role::client::Client;
use crate::role::operations::Role;
use crate::support::events;

/// Replies with the Unix time in milliseconds, the kind and the text of each event, newest first.
pub fn list<R: Role>(client: &Client<R>, args: &Args) -> Result<Vec<u8>, Error> {
    if args.len() > 2 {
        return Err(Error::SYNTAX);
    }
    let count = args.get(1).map_or(Ok(usize::MAX), parse_count)?;
    Ok(client.reply(|reply| {
        reply.array_of(&events::latest(count), |reply, event| {
            reply.array(3);
            reply.int(event.at_us / 1000);
            reply.text(event.kind.name());
            reply.text(&event.text);
        });
    }))
}
