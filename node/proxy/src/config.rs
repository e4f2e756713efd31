//! CONFIG GET and CONFIG SET, for the directives that concern the backends and not the proxy.

use ringfort_commands::table::{NodeCommand, SECRET_DIRECTIVES};
use ringfort_config::is_for_data_nodes;
use ringfort_process::reconfigure;
use ringfort_resp::Value;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;

use super::Client;
use super::queries::{any_of, ask_each, primaries, primaries_and_replicas};

/// The only directive of data nodes that applications set themselves.
pub const EVENTS: &[u8] = b"notify-keyspace-events";

pub async fn set(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let words: Vec<&[u8]> = args.args().iter().collect();
    let Some(name) = words[2..].iter().step_by(2).find(|name| is_for_data_nodes(name)) else {
        return reconfigure::run(client, NodeCommand::ConfigSet, args).await;
    };
    let name = String::from_utf8_lossy(name);
    if !name.as_bytes().eq_ignore_ascii_case(EVENTS) {
        return Err(Error::text(format!(
            "ERR CONFIG SET '{name}' is not available through a proxy: send it to each node directly"
        )));
    } else if words.len() != 4 {
        return Err(Error::text(format!("ERR '{name}' must be set on its own through a proxy")));
    }
    // The setting must survive a failover.
    let has_failovers = client.worker.borrow().shared.backends.has_failovers();
    let nodes =
        if has_failovers { primaries_and_replicas(client).await } else { primaries(client) }?;
    ask_each(client, &nodes, &words).await.into_iter().try_for_each(|answer| answer.map(drop))?;
    Ok(client.reply(|reply| reply.ok()))
}

/// Returns whether the backends' value is shown. Clients must not take the proxy for a cluster node.
fn is_shown(name: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    is_for_data_nodes(&name)
        && !name.starts_with(b"cluster-")
        && !SECRET_DIRECTIVES.iter().any(|secret| secret.as_bytes() == name)
}

pub async fn get(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let words: Vec<&[u8]> = args.args().iter().collect();
    let own = client.worker.borrow().shared.config.current().get(&words[2..]);
    let replies = match own.iter().any(|(name, _)| is_shown(name)) {
        true => any_of(ask_each(client, &primaries(client)?, &words).await)?,
        false => Vec::new(),
    };
    let mut found = Vec::new();
    for (name, own_value) in &own {
        let mut values = replies.iter().map(|reply| value_in(reply, name));
        let first = values.next().flatten();
        let value = if !is_shown(name) {
            Some(&own_value[..])
        } else if values.all(|value| value == first) {
            first
        } else if name.eq_ignore_ascii_case(EVENTS) {
            // The application will set it again.
            Some(&b""[..])
        } else if words[2..].contains(&&name[..]) {
            let name = String::from_utf8_lossy(name);
            return Err(Error::text(format!(
                "ERR '{name}' differs between the nodes behind this proxy"
            )));
        } else {
            None
        };
        found.extend(value.map(|value| (name, value)));
    }
    Ok(client.reply(|reply| {
        reply.map(found.len());
        for (name, value) in found {
            reply.bulk(name);
            reply.bulk(value);
        }
    }))
}

fn value_in<'r>(reply: &'r Value, name: &[u8]) -> Option<&'r [u8]> {
    let is_named =
        |pair: &&[Value]| pair[0].bytes().is_some_and(|own| own.eq_ignore_ascii_case(name));
    reply.members().chunks_exact(2).find(is_named)?[1].bytes()
}
