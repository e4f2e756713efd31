//! Scatter-gather: commands about all keys, scripts or channels are sent to every node, and the
//! replies are merged.

use std::collections::BTreeMap;

use ringfort_commands::table::{NodeCommand, OwnedCommand, Split};
use ringfort_proxy::cluster_slots::Address;
use ringfort_proxy::groups;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_resp::{Reply, Value};
use ringfort_server::outgoing::{Target, ask};
use ringfort_server::tasks::join_all;
use ringfort_sort::ColdSort;

use super::Client;

/// The multiplier in a proxy's SCAN cursor, and so the most nodes that it can address: the cursor
/// is the node's cursor times this, plus the node's index in address order. With Ringfort's 36-bit
/// cursors that makes 46 bits, which any client can represent.
const NODES_MAX: u64 = 1024;

pub async fn run(
    client: &Client,
    which: NodeCommand,
    command: &OwnedCommand,
) -> Result<Vec<u8>, Error> {
    use NodeCommand::*;
    let (split, args) = (command.spec.split, &command.args);
    match which {
        Scan => return scan(client, args).await,
        Randomkey => return random_key(client, args).await,
        _ => {}
    }
    let nodes = nodes(client)?;
    let asked = if split == Split::Same { &nodes[..1] } else { &nodes[..] };
    let answers = join_all(asked.iter().map(|node| ask_node(client, node, args))).await;
    let mut values = Vec::with_capacity(answers.len());
    let mut first_error = None;
    for answer in answers {
        match answer {
            Ok(value) => values.push(value),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    if let Some(error) = first_error.filter(|_| split != Split::Any || values.is_empty()) {
        return Err(error);
    }
    let whole = match which {
        Dbsize => {
            let own = own_keys(client, &nodes).await;
            Value::Integer(values.iter().map(integer).sum::<i64>() - own)
        }
        PubsubNumpat => Value::Integer(values.iter().map(integer).sum()),
        Keys => {
            Value::Array(values.into_iter().flat_map(into_members).filter(is_clients).collect())
        }
        PubsubChannels | PubsubShardchannels => {
            let mut names: Vec<Value> = values.into_iter().flat_map(into_members).collect();
            names.cold_sort_by(|one, other| one.bytes().cmp(&other.bytes()));
            names.dedup();
            Value::Array(names)
        }
        PubsubNumsub | PubsubShardnumsub => sum_by_name(&values),
        // A script counts as existing only if all nodes have it, because it may run on any of them.
        _ if split == Split::All => {
            let has =
                |at: usize, value: &Value| value.members().get(at) == Some(&Value::Integer(1));
            let exists = |at| Value::Integer(values.iter().all(|value| has(at, value)).into());
            Value::Array((0..args.args().len() - 2).map(exists).collect())
        }
        _ => values.swap_remove(0),
    };
    Ok(client.reply(|reply| write(reply, &whole)))
}

/// Whether `key` is a client's key, not one in which the proxies store their shared state.
fn is_clients(key: &Value) -> bool {
    !key.bytes().is_some_and(|key| key.starts_with(groups::scripts::PREFIX))
}

/// Counts the keys on the backend `nodes` in which the proxies store their own state, so that
/// DBSIZE can exclude them.
async fn own_keys(client: &Client, nodes: &[Address]) -> i64 {
    if client.worker.borrow().shared.connection_name.is_none() || client.database > 0 {
        return 0;
    }
    let names = groups::scripts::KEYS.iter().map(|name| name.as_bytes());
    let ask = OwnedArgs::new(std::iter::once(&b"EXISTS"[..]).chain(names));
    let counts = join_all(nodes.iter().map(|node| ask_node(client, node, &ask))).await;
    counts.iter().flatten().map(integer).sum()
}

/// Returns the nodes that hold keys, sorted by address so that all proxies use the same order.
/// Fails if there are none.
pub fn nodes(client: &Client) -> Result<Vec<Address>, Error> {
    let proxy = client.worker.borrow();
    let numbers = proxy.places.nodes().into_iter();
    let mut nodes: Vec<Address> =
        numbers.map(|number| proxy.nodes[usize::from(number)].address.clone()).collect();
    nodes.cold_sort();
    if nodes.is_empty() {
        return Err(Error::new("ERR none of the nodes behind this proxy can be reached"));
    }
    Ok(nodes)
}

/// Sends a command to one node within `backend timeout`. Fails with the node's error reply or with
/// the connection error.
async fn ask_node(client: &Client, node: &Address, args: &OwnedArgs) -> Result<Value, Error> {
    let timeout_ms = client.worker.borrow().shared.backends.timeout_ms;
    ask_within(client, node, args, timeout_ms).await
}

pub async fn ask_within(
    client: &Client,
    node: &Address,
    args: &OwnedArgs,
    timeout_ms: u64,
) -> Result<Value, Error> {
    let target = client.worker.borrow().shared.target(node, client.database as u64);
    // Use a separate connection, so that a large reply does not delay the proxy's own requests.
    let target = Target { is_for_clients: true, protocol: client.protocol, ..target };
    match ask(&client.worker, &target, args.args().iter(), timeout_ms).await {
        Ok(Value::Error(text)) => Err(Error::text(String::from_utf8_lossy(&text).into_owned())),
        Ok(value) => Ok(value),
        Err(error) => Err(Error::text(format!("ERR the node {node}: {error}"))),
    }
}

/// Implements the proxy's SCAN: each call scans one backend node, and the cursor encodes which.
/// Hides the proxies' internal keys.
async fn scan(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let nodes = nodes(client)?;
    let parse_cursor = |text: &[u8]| str::from_utf8(text).ok()?.parse::<u64>().ok();
    let cursor = parse_cursor(args.args().at(1)).ok_or(Error::INVALID_CURSOR)?;
    let (at, of_node) = ((cursor % NODES_MAX) as usize, (cursor / NODES_MAX).to_string());
    // A node has been removed since the previous call.
    let Some(node) = nodes.get(at) else {
        return Ok(client.reply(|reply| {
            reply.array(2);
            reply.text("0");
            reply.array(0);
        }));
    };
    let words = args.args().iter().enumerate();
    let own =
        OwnedArgs::new(words.map(|(at, word)| if at == 1 { of_node.as_bytes() } else { word }));
    let answer = ask_node(client, node, &own).await?;
    let [next, keys] = answer.members() else {
        return Err(Error::text(format!("ERR the node {node} sent an invalid SCAN reply")));
    };
    let next = match next.bytes().and_then(parse_cursor).ok_or(Error::INVALID_CURSOR)? {
        0 if at + 1 == nodes.len() => 0,
        0 => at as u64 + 1,
        next => next.checked_mul(NODES_MAX).map(|next| next + at as u64).ok_or_else(|| {
            Error::text(format!("ERR the node {node} has cursors that are too long for a proxy"))
        })?,
    };
    Ok(client.reply(|reply| {
        reply.array(2);
        reply.text(&next.to_string());
        let keys: Vec<&Value> = keys.members().iter().filter(|key| is_clients(key)).collect();
        reply.array_of(keys, write);
    }))
}

/// Implements RANDOMKEY, choosing each node with a probability proportional to its key count.
async fn random_key(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    /// How many times the proxy's RANDOMKEY draws before it returns nil, in case the backends hold
    /// only the proxies' internal keys.
    const ATTEMPTS: usize = 20;
    let nodes = nodes(client)?;
    let size = OwnedArgs::new([&b"DBSIZE"[..]]);
    let sizes = join_all(nodes.iter().map(|node| ask_node(client, node, &size))).await;
    let sizes: Vec<i64> =
        sizes.into_iter().map(|size| Ok(integer(&size?))).collect::<Result<_, Error>>()?;
    let all = sizes.iter().sum::<i64>() as u64;
    for _ in 0..ATTEMPTS {
        let drawn = u64::from_ne_bytes(ringfort_process::random::bytes()).checked_rem(all);
        let Some(mut left) = drawn.map(|drawn| drawn as i64) else { break };
        for (node, size) in nodes.iter().zip(&sizes) {
            if left < *size {
                let key = ask_node(client, node, args).await?;
                if is_clients(&key) {
                    return Ok(client.reply(|reply| write(reply, &key)));
                }
                break;
            }
            left -= size;
        }
    }
    Ok(client.reply(|reply| reply.null()))
}

fn integer(value: &Value) -> i64 {
    match value {
        Value::Integer(value) => *value,
        _ => 0,
    }
}

fn into_members(value: Value) -> Vec<Value> {
    match value {
        Value::Array(members) | Value::Map(members) => members,
        _ => Vec::new(),
    }
}

/// Merges the nodes' PUBSUB NUMSUB replies, which consist of alternating channel names and counts,
/// into one such array with the sum per name.
fn sum_by_name(values: &[Value]) -> Value {
    let mut sums: BTreeMap<&[u8], i64> = BTreeMap::new();
    for pair in values.iter().flat_map(|value| value.members().chunks_exact(2)) {
        *sums.entry(pair[0].bytes().unwrap_or_default()).or_default() += integer(&pair[1]);
    }
    let pairs = sums.into_iter();
    Value::Array(
        pairs.flat_map(|(name, sum)| [Value::Bulk(name.to_vec()), Value::Integer(sum)]).collect(),
    )
}

fn write(reply: &mut Reply, value: &Value) {
    match value {
        Value::Simple(text) => reply.simple_line(text),
        Value::Error(text) => reply.error_line(text),
        Value::Integer(value) => reply.int(*value),
        Value::Bulk(bytes) => reply.bulk(bytes),
        Value::Double(value) => reply.double(*value),
        Value::Boolean(value) => reply.boolean(*value),
        Value::Null => reply.null(),
        Value::Array(members) | Value::Push(members) => reply.array_of(members, write),
        Value::Set(members) => {
            reply.set(members.len());
            members.iter().for_each(|member| write(reply, member));
        }
        Value::Map(members) => {
            reply.map(members.len() / 2);
            members.iter().for_each(|member| write(reply, member));
        }
    }
}
