//! Asks all shards for the time series with matching labels, with `_TS.SHARD`.

use ringfort_resp::error::Error;

use super::gathering::{Rounds, gather};
use super::{Patience, Shards, is_temporary};
use crate::series::LabelQuery;

/// How long a shard may take. The query has no timeout, but a shard that hangs must not keep the
/// client forever.
const SHARD_TIMEOUT_MS: u64 = 60_000;

/// The words after `_TS.SHARD` and the database. With `ANY`, a shard may leave out the series that
/// add nothing to the reply. A client with restricted keys might have needed just those.
pub const EVERY: &str = "every";
pub const ANY: &str = "any";

/// Answers a `query` that has no rows yet.
pub async fn run<N, R: Shards<N>>(mut query: LabelQuery<'_, R>) -> Result<Vec<u8>, Error> {
    let call = query.call.clone();
    let extent = if call.client.restricted_user().is_some() { EVERY } else { ANY };
    let header = ["_TS.SHARD".to_owned(), call.client.database.to_string(), extent.to_owned()];
    let patience = Patience::begin();
    let rounds = loop {
        match gather(&call, |_| header.to_vec(), SHARD_TIMEOUT_MS).await {
            Err(error) if is_temporary(&error) => patience.pause(&call, error).await?,
            result => break result?,
        }
    };
    let Rounds { last, earlier, received, .. } = rounds;
    for reply in last.into_iter().chain(earlier) {
        query.receive(reply).await?;
    }
    drop(received);
    query.reply().await
}
