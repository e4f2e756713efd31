//! Sends internal commands to shards, and classifies their failures.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::pin::pin;

use futures_util::future::try_join_all;
use ringfort_resp::error::Error;
use ringfort_resp::{RemoteError, Value};
use ringfort_server::outgoing::{self, Meter, OutgoingError, Target};
use ringfort_server::tasks::{join_all, sleep_ms};
use ringfort_server::{Handle, Role};

use super::received::Received;
use super::{PAUSE_MS, Shards, UNSETTLED};
use crate::Call;
use crate::memory::NO_ROOM;

/// How long a shard may take to answer, beyond the timeout of a query.
pub const ANSWER_MS: u64 = 10_000;

/// The time limit for a command that has none.
pub const NO_TIMEOUT_MS: u64 = 24 * 3600 * 1000;

/// How many connections a worker has to each shard.
const CHANNELS: usize = 16;

/// Returns how long a shard may take for a query with this timeout.
pub fn time_limit_ms(timeout_ms: u64) -> u64 {
    if timeout_ms == 0 { NO_TIMEOUT_MS } else { timeout_ms.min(NO_TIMEOUT_MS) + ANSWER_MS }
}

/// Why a shard has not given the expected reply.
pub enum ShardError {
    /// Its slots or its catalog are changing, so a retry may succeed.
    Unsettled(String),
    /// The query has reached its timeout or its memory limit there.
    OverLimit(String),
    /// This node has no memory for its reply.
    NoRoom,
    Refused {
        address: String,
        reply: String,
    },
    Unreachable {
        address: String,
        reason: String,
    },
}

impl From<ShardError> for Error {
    fn from(error: ShardError) -> Error {
        Error::text(match error {
            ShardError::Unsettled(reply) | ShardError::OverLimit(reply) => reply,
            ShardError::NoRoom => return NO_ROOM,
            ShardError::Refused { address, reply } => {
                format!("ERR the shard {address} has answered: {reply}")
            }
            ShardError::Unreachable { address, reason } => {
                format!("ERR the shard {address} is unreachable: {reason}")
            }
        })
    }
}

impl ShardError {
    fn of_reply(address: &str, reply: &[u8]) -> ShardError {
        let text = String::from_utf8_lossy(reply).into_owned();
        match RemoteError::of(reply) {
            RemoteError::TryAgain => ShardError::Unsettled(text),
            // It has become a replica.
            RemoteError::ReadOnly => {
                ShardError::Unsettled(format!("TRYAGAIN the shard {address} has answered: {text}"))
            }
            RemoteError::QueryTimeout | RemoteError::OutOfMemory => ShardError::OverLimit(text),
            _ => ShardError::Refused { address: address.to_owned(), reply: text },
        }
    }
}

/// The use of one of a worker's connections to each shard. A shard answers a connection's commands
/// in order, so a slow query would delay all others on a single one.
pub struct Channel(usize);

thread_local! {
    static CHANNEL_USERS: RefCell<[usize; CHANNELS]> = RefCell::default();
}

impl Channel {
    pub fn least_used() -> Channel {
        CHANNEL_USERS.with_borrow_mut(|users| {
            let number = (0..CHANNELS).min_by_key(|number| users[*number]).unwrap_or(0);
            users[number] += 1;
            Channel(number)
        })
    }

    /// Sends a command to the shard at `address`, which is `host:port`.
    pub async fn ask<N, R: Shards<N>>(
        &self,
        worker: &Handle<R>,
        address: &str,
        words: &[&[u8]],
        timeout_ms: u64,
        meter: Option<Meter>,
    ) -> Result<Value, ShardError> {
        let unreachable = |reason| ShardError::Unreachable { address: address.to_owned(), reason };
        let Some(target) = self.target(&*worker.borrow(), address) else {
            return Err(unreachable("its address is invalid".to_owned()));
        };
        let command = outgoing::encoded(words.iter().copied());
        match outgoing::ask_metered(worker, &target, command, timeout_ms, meter).await {
            Ok(Value::Error(reply)) => Err(ShardError::of_reply(address, &reply)),
            Ok(value) => Ok(value),
            Err(OutgoingError::TooLarge) => Err(ShardError::NoRoom),
            Err(error) => Err(unreachable(error.to_string())),
        }
    }

    /// Closes the connections to these shards, which ends their queries. Does nothing while another
    /// command uses the channel.
    fn hang_up<N, R: Shards<N>>(&self, role: &mut R, addresses: &BTreeSet<String>) {
        if CHANNEL_USERS.with_borrow(|users| users[self.0] > 1) {
            return;
        }
        for address in addresses {
            if let Some(target) = self.target(role, address) {
                outgoing::hang_up(role, &target);
            }
        }
    }

    fn target<N, R: Shards<N>>(&self, role: &R, address: &str) -> Option<Target> {
        let (host, port) = address.rsplit_once(':')?;
        let target = role.target(host, port.parse().ok()?);
        Some(Target { is_for_clients: true, lane: 1 + self.0, ..target })
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        CHANNEL_USERS.with_borrow_mut(|users| users[self.0] -= 1);
    }
}

/// Sends a command to several shards at once, and returns their answers in the same order.
pub async fn ask_each<'a, N, R: Shards<N>>(
    worker: &Handle<R>,
    addresses: impl IntoIterator<Item = &'a String>,
    words: &[&[u8]],
    timeout_ms: u64,
) -> Vec<Result<Value, ShardError>> {
    let channel = Channel::least_used();
    let ask = |address: &'a String| channel.ask(worker, address, words, timeout_ms, None);
    let mut answers = join_all(addresses.into_iter().map(ask)).await;
    allow_retry_if_replaced(worker, &mut answers).await;
    answers
}

/// Makes the failure of an unreachable shard temporary if another node has taken its place. The
/// request must be one that can be repeated.
async fn allow_retry_if_replaced<N, R: Shards<N>>(
    worker: &Handle<R>,
    answers: &mut [Result<Value, ShardError>],
) {
    let mut waited_ms = 0;
    for answer in answers {
        while let Err(ShardError::Unreachable { address, .. }) = answer {
            let layout = worker.borrow().layout();
            if layout.is_ok_and(|layout| !layout.addresses.contains(address)) {
                *answer = Err(ShardError::Unsettled(UNSETTLED.0.into_owned()));
            } else if waited_ms < R::REFRESH_MS {
                worker.borrow_mut().note_outdated();
                sleep_ms(worker, PAUSE_MS).await;
                waited_ms += PAUSE_MS;
            } else {
                break;
            }
        }
    }
}

/// Like [`ask_each`], for a query, whose replies count as `received`. It can fail early, as
/// [`receive_rows`] says.
pub async fn ask_for_rows<N, R: Shards<N>>(
    call: &Call<'_, R>,
    addresses: &BTreeSet<String>,
    words: &[&[u8]],
    timeout_ms: u64,
    received: &Received,
) -> Result<Vec<Result<Value, ShardError>>, Error> {
    let worker = &call.client.worker;
    let channel = Channel::least_used();
    let requests = addresses
        .iter()
        .map(|address| channel.ask(worker, address, words, timeout_ms, Some(received.meter())));
    match receive_rows(call, requests).await {
        Ok(mut answers) => {
            allow_retry_if_replaced(worker, &mut answers).await;
            Ok(answers)
        }
        Err(reason) => {
            channel.hang_up(&mut *worker.borrow_mut(), addresses);
            Err(reason)
        }
    }
}

/// Awaits all `requests` at once. Fails without waiting for the other shards if one reply does not
/// fit, the query's index is dropped, its client disconnects or its script is killed.
pub async fn receive_rows<R: Role>(
    call: &Call<'_, R>,
    requests: impl Iterator<Item = impl Future<Output = Result<Value, ShardError>>>,
) -> Result<Vec<Result<Value, ShardError>>, Error> {
    let requests = requests.map(|request| async move {
        match request.await {
            Err(ShardError::NoRoom) => Err(NO_ROOM),
            answer => Ok(answer),
        }
    });
    let mut answers = pin!(try_join_all(requests));
    loop {
        if let Some(answers) = call.wait_briefly(&mut answers).await {
            return answers;
        }
        call.update_memory_limit();
        call.check_wanted()?;
    }
}
