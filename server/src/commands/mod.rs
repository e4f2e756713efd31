//! Commands that all roles share, because they concern clients rather than data.

mod client;
mod client_filter;
mod clients;
mod command_log;
mod event_log;
mod latency;
mod lolwut;
mod session;
pub mod subscribe;

use ringfort_commands::table::NodeCommand;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
pub use session::{run as run_session_command, write_time};

use crate::access;
pub use crate::connection::description::ClientType;
use crate::features::{monitor, tracking};
use crate::role::client::Client;
use crate::role::operations::Role;

/// Runs a command that concerns the clients of all workers: CLIENT LIST, KILL, PAUSE, UNPAUSE,
/// UNBLOCK and TRACKING, SLOWLOG, COMMANDLOG, EVENTLOG, LATENCY or MONITOR. Returns `None` if `which` is not
/// such a command.
pub async fn run<R: Role>(
    client: &Client<R>,
    which: NodeCommand,
    args: &OwnedArgs,
) -> Option<Result<Vec<u8>, Error>> {
    use NodeCommand::*;
    let answer = match which {
        ClientList => clients::list(client, &args.args()).await,
        ClientKill => clients::kill(client, &args.args()).await,
        ClientPause => clients::pause(client, &args.args()).await,
        ClientUnpause => Ok(clients::unpause(client).await),
        ClientUnblock => clients::unblock(client, &args.args()).await,
        SlowlogGet | SlowlogLen | SlowlogReset | CommandlogGet | CommandlogLen
        | CommandlogReset => command_log::run(client, which, args).await,
        Eventlog => event_log::list(client, &args.args()),
        LatencyLatest => Ok(latency::latest(client).await),
        LatencyHistory => Ok(latency::history(client, args).await),
        LatencyReset => Ok(latency::reset(client, args).await),
        LatencyGraph => latency::graph(client, args).await,
        LatencyDoctor => Ok(latency::doctor(client).await),
        LatencyHistogram => Ok(latency::histogram(client, args).await),
        ClientTracking if client.worker.borrow_mut().tracking().is_some() => {
            tracking::switch(client, &args.args()).await
        }
        Monitor => begin_monitor(client),
        _ => return None,
    };
    Some(answer)
}

fn begin_monitor<R: Role>(client: &Client<R>) -> Result<Vec<u8>, Error> {
    if client.inside {
        return Err(Error::new("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    let begun = client.with_connection(|role, connection| {
        // The user may have lost its permission since the command was admitted, and would then see
        // every command. Close the connection in that case.
        if !access::may_run(connection.session(), "monitor") {
            connection.close_after_reply();
        }
        // A repeated MONITOR gets no reply.
        let begins = !connection.session().monitor && !connection.is_closing();
        if begins {
            monitor::begin(role, connection);
        }
        begins
    });
    Ok(if begun == Some(true) { client.reply(|reply| reply.ok()) } else { Vec::new() })
}
