//! Scatter-gather: commands about all keys, functions or channels are sent to every node, and the
//! replies are merged.

use ringfort_commands::table::{NodeCommand, OwnedCommand, Split};
use ringfort_resp::Value;
use ringfort_resp::error::Error;
use ringfort_resp::text::number;
use ringfort_routing::cluster_slots::Address;
use ringfort_routing::groups;
use ringfort_sort::ColdSort;

use super::Client;
use super::queries::{any_of, ask_each, ask_node, ask_primaries, integer, primaries, write};

pub async fn run(
    client: &Client,
    which: NodeCommand,
    command: &OwnedCommand,
) -> Result<Vec<u8>, Error> {
    use NodeCommand::*;
    let (split, nodes) = (command.spec.split, primaries(client)?);
    let words: Vec<&[u8]> = command.args.args().iter().collect();
    if which == Randomkey {
        return random_key(client, &nodes).await;
    } else if which == Dbsize {
        let keys = count_keys(client, &nodes).await?.iter().sum();
        return Ok(client.reply(|reply| reply.int(keys)));
    }
    let answers = match split {
        Split::Same => ask_each(client, &nodes[..1], &words).await,
        _ => ask_primaries(client, &words).await?,
    };
    if command.spec.may_write() {
        client.with_connection(|proxy, connection| proxy.note_write_everywhere(connection));
    }
    let mut values = match split {
        Split::Any => any_of(answers)?,
        _ => answers.into_iter().collect::<Result<_, _>>()?,
    };
    if which == Swapdb && client.worker.borrow().shared.connection_name.is_some() {
        // The proxies' own keys have left database 0, where they will be written again.
        let numbers = words[1..].iter().filter_map(|word| number::parse_integer(word));
        for database in numbers.filter(|number| *number > 0).map(|number| number as usize) {
            ask_each(&Client { database, ..client.clone() }, &nodes, &on_own_keys(&["DEL"])).await;
        }
    }
    let members = || values.iter().flat_map(Value::members);
    let whole = match which {
        // Proxies subscribe to a pattern at every node, or all at the same one.
        PubsubNumpat => Value::Integer(values.iter().map(integer).max().unwrap_or(0)),
        Keys => {
            let keys: Vec<_> = members().filter(|key| is_clients(key)).collect();
            return Ok(client.reply(|reply| reply.array_of(keys, write)));
        }
        PubsubChannels | PubsubShardchannels => {
            let mut names: Vec<Value> = members().cloned().collect();
            names.cold_sort_by(|one, other| one.bytes().cmp(&other.bytes()));
            names.dedup();
            Value::Array(names)
        }
        _ => values.swap_remove(0),
    };
    Ok(client.reply(|reply| write(reply, &whole)))
}

/// Whether `key` is a client's key, not one in which the proxies store their shared state.
pub fn is_clients(key: &Value) -> bool {
    !key.bytes().is_some_and(|key| key.starts_with(groups::scripts::PREFIX))
}

/// Returns the number of clients' keys on each of `nodes`.
pub async fn count_keys(client: &Client, nodes: &[Address]) -> Result<Vec<i64>, Error> {
    // One step, because the proxies' own keys come back at any moment after a flush.
    const SCRIPT: &str = "return redis.call('DBSIZE') - redis.call('EXISTS', unpack(KEYS))";
    let has_own_keys = client.worker.borrow().shared.connection_name.is_some();
    let words =
        if has_own_keys { on_own_keys(&["EVAL", SCRIPT, "3"]) } else { vec![&b"DBSIZE"[..]] };
    ask_each(client, nodes, &words).await.into_iter().map(|count| Ok(integer(&count?))).collect()
}

fn on_own_keys(start: &[&'static str]) -> Vec<&'static [u8]> {
    start.iter().copied().chain(groups::scripts::KEYS).map(str::as_bytes).collect()
}

/// Implements RANDOMKEY, choosing each node with a probability proportional to its key count.
async fn random_key(client: &Client, nodes: &[Address]) -> Result<Vec<u8>, Error> {
    /// How many times to draw before returning nil. At most three of a node's keys are internal, so
    /// all draws miss a client's only key there with a probability below 10^-12.
    const ATTEMPTS: usize = 100;
    let sizes = count_keys(client, nodes).await?;
    let all = sizes.iter().sum::<i64>() as u64;
    for _ in 0..ATTEMPTS {
        let drawn = u64::from_ne_bytes(ringfort_process::random::bytes()).checked_rem(all);
        let Some(mut left) = drawn.map(|drawn| drawn as i64) else { break };
        for (node, size) in nodes.iter().zip(&sizes) {
            if left < *size {
                let key = ask_node(client, node, &[b"RANDOMKEY"]).await?;
                if key != Value::Null && is_clients(&key) {
                    return Ok(client.reply(|reply| write(reply, &key)));
                }
                break;
            }
            left -= size;
        }
    }
    Ok(client.reply(|reply| reply.null()))
}
