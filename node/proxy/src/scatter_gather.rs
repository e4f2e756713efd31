//! Scatter-gather: commands about all databases, functions or channels are sent to every node, and the
//! replies are merged.

use ringfort_commands::table::{NodeCommand, OwnedCommand, Split};
use ringfort_resp::Value;
use ringfort_resp::error::Error;
use ringfort_resp::text::number;
use ringfort_sort::ColdSort;

use super::Client;
use super::all_keys::{KeyHolders, on_own_keys};
use super::queries::{any_of, ask_each, ask_primaries, integer, primaries, write};

pub async fn run(
    client: &Client,
    which: NodeCommand,
    command: &OwnedCommand,
) -> Result<Vec<u8>, Error> {
    use NodeCommand::*;
    let split = command.spec.split;
    let nodes = primaries(client)?;
    let words: Vec<&[u8]> = command.args.args().iter().collect();
    let importers = match which {
        Flushall | Flushdb => KeyHolders::find(client).await?.importers,
        _ => Vec::new(),
    };
    let mut answers = match split {
        Split::Same => ask_each(client, &nodes[..1], &words).await,
        _ => ask_primaries(client, &words).await?,
    };
    answers.extend(ask_each(client, &importers, &words).await);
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
    let whole = match which {
        // Proxies subscribe to a pattern at every node, or all at the same one.
        PubsubNumpat => Value::Integer(values.iter().map(integer).max().unwrap_or(0)),
        PubsubChannels | PubsubShardchannels => {
            let mut names: Vec<Value> = values.iter().flat_map(Value::members).cloned().collect();
            names.cold_sort_by(|one, other| one.bytes().cmp(&other.bytes()));
            names.dedup();
            Value::Array(names)
        }
        _ => values.swap_remove(0),
    };
    Ok(client.reply(|reply| write(reply, &whole)))
}
