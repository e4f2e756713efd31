//! Asks all shards for their parts of a query's reply. [`ringfort_search::shards`] has the rules.

use std::sync::Arc;

use ringfort_commands::table::SearchCommand;
use ringfort_resp::error::Error;
use ringfort_search::catalog::Catalog;
use ringfort_search::shards::{self, Coverage, Header, ShardReply, Slots, pages};

use super::asking::{ANSWER_MS, ask_for_rows, time_limit_ms};
use super::received::Received;
use super::{Layout, Placement, Shards, UNSETTLED, cursors};
use crate::Call;

/// Replies that cover all slots.
pub struct Rounds {
    pub last: Vec<ShardReply>,
    /// Of the shards that have sent those.
    pub addresses: Vec<String>,
    /// Empty unless some slots are open.
    pub earlier: Vec<ShardReply>,
    /// The memory of both rounds.
    pub received: Received,
}

/// Answers a query or FT.INFO. Fails with TRYAGAIN unless all shards have `catalog`.
pub async fn query<N, R: Shards<N>>(
    call: &mut Call<'_, R>,
    which: SearchCommand,
    catalog: &Arc<Catalog>,
) -> Result<Vec<u8>, Error> {
    let definition = Arc::clone(&catalog.find(call.args.args().at(1))?.definition);
    call.check_access(&definition)?;
    let defaults = call.defaults;
    let header = |open: &Slots| {
        let header = Header { open: open.clone(), ..Header::new(catalog.stamp(), defaults) };
        ["_FT.SHARD".to_owned()].into_iter().chain(header.words()).collect()
    };
    if which == SearchCommand::Info {
        let rounds = gather(call, header, ANSWER_MS).await?;
        let state = shards::merge_info(&rounds.last)?;
        return Ok(call.client.reply(|reply| state.write_info(reply, &definition)));
    }
    let request = call.parse(0, catalog).await?;
    let rounds = gather(call, header, time_limit_ms(request.timeout_ms)).await?;
    let Rounds { last, addresses, earlier, received: _received } = rounds;
    let on_shards = pages::shard_cursors(&last, &addresses);
    if !on_shards.is_empty() {
        let open = move |budget: &mut _| pages::open(&request, &last, &addresses, budget);
        let opened = call.compute(open).await;
        if opened.is_err() {
            cursors::close_on_shards(call, &on_shards).await;
        }
        return cursors::read_first(call, opened?).await;
    }
    let protocol = call.client.protocol;
    let merge = move |budget: &mut _| shards::merge(&request, &last, &earlier, protocol, budget);
    call.reply(call.compute(merge).await?)
}

/// Sends the command to all shards until their replies are complete. `header` returns the words
/// that precede it when these slots are open.
pub async fn gather<N, R: Shards<N>>(
    call: &Call<'_, R>,
    header: impl Fn(&Slots) -> Vec<String>,
    timeout_ms: u64,
) -> Result<Rounds, Error> {
    let worker = &call.client.worker;
    let Layout { mut addresses, placement } = worker.borrow().layout()?;
    let mut open = if placement == Placement::Moving { shards::all_slots() } else { Slots::new() };
    let mut earlier = None;
    let mut received = Received::new(call);
    loop {
        let header_words = header(&open);
        let mut words = Vec::from_iter(header_words.iter().map(String::as_bytes));
        words.extend(call.words());
        let mut replies = Vec::new();
        let mut senders = Vec::new();
        let mut failure = None;
        let answers = ask_for_rows(call, &addresses, &words, timeout_ms, &received).await?;
        for (answer, address) in answers.into_iter().zip(&addresses) {
            match answer.map_err(Error::from).and_then(ShardReply::parse) {
                Ok(reply) => {
                    replies.push(reply);
                    senders.push(address.clone());
                }
                Err(error) => failure = Some(error),
            }
        }
        // The target of a migration may have no slots yet, and so be unknown to a proxy.
        addresses.extend(replies.iter().flat_map(|reply| reply.holdings.targets.iter().cloned()));
        let is_same_layout =
            || worker.borrow().layout().is_ok_and(|now| now.placement == placement);
        let coverage = match placement {
            Placement::Cluster => shards::coverage(&replies, &open),
            Placement::Fixed(_) if !is_same_layout() => Coverage::Incomplete,
            _ if failure.is_some() => Coverage::Incomplete,
            // A backend that has become a replica answers for no slot.
            _ if replies.iter().any(|reply| reply.holdings.whole != shards::all_slots()) => {
                Coverage::Incomplete
            }
            _ => Coverage::Complete,
        };
        if coverage != Coverage::Complete {
            cursors::close_on_shards(call, &pages::shard_cursors(&replies, &senders)).await;
        }
        match coverage {
            Coverage::Incomplete => return Err(failure.unwrap_or(UNSETTLED)),
            Coverage::Opened(_) if call.budget.is_over() => return Err(UNSETTLED),
            Coverage::Opened(wider) => {
                open = wider;
                earlier = None;
                received = Received::new(call);
            }
            Coverage::Complete if open.is_empty() || earlier.is_some() => {
                let earlier = earlier.unwrap_or_default();
                return Ok(Rounds { last: replies, addresses: senders, earlier, received });
            }
            Coverage::Complete => earlier = Some(replies),
        }
    }
}
