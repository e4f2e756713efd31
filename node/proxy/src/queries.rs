//! Commands that the proxy's tasks send to particular nodes, rather than by key.

use ringfort_net::clock::monotonic_us;
use ringfort_resp::error::Error;
use ringfort_resp::{RemoteError, Reply, Value};
use ringfort_routing::cluster_slots::Address;
use ringfort_server::outgoing::{Target, ask};
use ringfort_server::tasks::{join_all, sleep_ms};
use ringfort_sort::ColdSort;

use super::Client;

/// Returns the nodes that hold keys, sorted by address so that all proxies use the same order.
/// Fails if there are none.
pub fn primaries(client: &Client) -> Result<Vec<Address>, Error> {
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

pub fn timeout_ms(client: &Client) -> u64 {
    client.worker.borrow().shared.backends.timeout_ms
}

/// Sends a command in the client's database and protocol. Fails only if the node does not reply.
pub async fn ask_within(
    client: &Client,
    node: &Address,
    words: &[&[u8]],
    timeout_ms: u64,
) -> Result<Value, Error> {
    let target = client.worker.borrow().shared.target(node, client.database as u64);
    // Use a separate connection, so that a large reply does not delay the proxy's own requests.
    let target = Target { is_for_clients: true, protocol: client.protocol, ..target };
    let answer = ask(&client.worker, &target, words.iter().copied(), timeout_ms).await;
    answer.map_err(|error| Error::text(format!("ERR the node {node}: {error}")))
}

/// Turns a node's error reply into an error.
pub fn checked(value: Value) -> Result<Value, Error> {
    match value {
        Value::Error(text) => Err(Error::text(String::from_utf8_lossy(&text).into_owned())),
        value => Ok(value),
    }
}

/// Sends a command within `backend timeout`. Also fails if the reply is an error.
pub async fn ask_node(client: &Client, node: &Address, words: &[&[u8]]) -> Result<Value, Error> {
    checked(ask_within(client, node, words, timeout_ms(client)).await?)
}

pub async fn ask_each(
    client: &Client,
    nodes: &[Address],
    words: &[&[u8]],
) -> Vec<Result<Value, Error>> {
    join_all(nodes.iter().map(|node| ask_node(client, node, words))).await
}

/// Sends a command to each primary once. Waits for the successor of one that has become a replica.
pub async fn ask_primaries(
    client: &Client,
    words: &[&[u8]],
) -> Result<Vec<Result<Value, Error>>, Error> {
    let deadline_us = monotonic_us() + timeout_ms(client) * 1000;
    let mut done = Vec::new();
    let mut answers = Vec::new();
    loop {
        let mut nodes = primaries(client)?;
        nodes.retain(|node| !done.contains(node));
        let may_retry =
            client.worker.borrow().shared.backends.has_failovers() && monotonic_us() < deadline_us;
        let mut is_complete = true;
        for (answer, node) in ask_each(client, &nodes, words).await.into_iter().zip(nodes) {
            match &answer {
                Err(error)
                    if may_retry
                        && RemoteError::of(error.0.as_bytes()) == RemoteError::ReadOnly =>
                {
                    is_complete = false
                }
                _ => {
                    done.push(node);
                    answers.push(answer);
                }
            }
        }
        if is_complete {
            return Ok(answers);
        }
        await_refresh(client).await;
    }
}

/// Pauses before another attempt, while the topology is refreshed.
pub async fn await_refresh(client: &Client) {
    const PAUSE_MS: u64 = 50;
    client.worker.borrow_mut().look_again();
    sleep_ms(&client.worker, PAUSE_MS).await;
}

/// Returns the values of the nodes that have answered, or the first error if none has.
pub fn any_of(answers: Vec<Result<Value, Error>>) -> Result<Vec<Value>, Error> {
    match answers.iter().any(Result::is_ok) {
        true => Ok(answers.into_iter().flatten().collect()),
        false => answers.into_iter().collect(),
    }
}

/// A primary's reply to ROLE.
pub struct Replication {
    pub offset: i64,
    /// The connected replicas, each with the offset that it has acknowledged.
    pub replicas: Vec<(Address, i64)>,
}

pub async fn replication(client: &Client, node: &Address) -> Result<Replication, Error> {
    let role = ask_node(client, node, &[b"ROLE"]).await?;
    let [_, Value::Integer(offset), replicas] = role.members() else {
        return Err(Error::text(format!("ERR the node {node} is no longer a primary")));
    };
    let replica = |replica: &Value| {
        let [host, port, offset] = replica.members() else { return None };
        Some((
            Address::parse(&format!("{}:{}", text(host), text(port)))?,
            text(offset).parse().ok()?,
        ))
    };
    Ok(Replication {
        offset: *offset,
        replicas: replicas.members().iter().filter_map(replica).collect(),
    })
}

/// Returns the primaries, followed by the replicas of those that answer.
pub async fn primaries_and_replicas(client: &Client) -> Result<Vec<Address>, Error> {
    let mut nodes = primaries(client)?;
    let roles = join_all(nodes.iter().map(|node| replication(client, node))).await;
    nodes.extend(
        roles.into_iter().flatten().flat_map(|role| role.replicas).map(|(address, _)| address),
    );
    Ok(nodes)
}

pub fn integer(value: &Value) -> i64 {
    match value {
        Value::Integer(value) => *value,
        _ => 0,
    }
}

pub fn text(value: &Value) -> String {
    String::from_utf8_lossy(value.bytes().unwrap_or_default()).into_owned()
}

/// Returns the value of the field `name` in a reply to INFO.
pub fn info_field<'t>(info: &'t str, name: &str) -> Option<&'t str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

pub fn write(reply: &mut Reply, value: &Value) {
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
