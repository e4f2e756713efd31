//! Asks all shards for their parts of a query's reply. [`ringfort_search::shards`] has the rules.

use std::sync::Arc;

use ringfort_commands::table::SearchCommand;
use ringfort_resp::error::Error;
use ringfort_search::catalog::Catalog;
use ringfort_search::shards::{self, Coverage, Header, ShardReply, Slots};

use super::asking::{ANSWER_MS, NO_TIMEOUT_MS, ask_each};
use super::{Layout, Placement, Shards, UNSETTLED};
use crate::Call;

/// Replies that cover all slots.
struct Rounds {
    last: Vec<ShardReply>,
    /// Empty unless some slots are open.
    earlier: Vec<ShardReply>,
}

/// Answers a query or FT.INFO. Fails with TRYAGAIN unless all shards have `catalog`.
pub async fn query<N, R: Shards<N>>(
    call: &mut Call<'_, R>,
    which: SearchCommand,
    catalog: &Arc<Catalog>,
) -> Result<Vec<u8>, Error> {
    let definition = Arc::clone(&catalog.find(call.args.args().at(1))?.definition);
    call.check_access(&definition)?;
    let header = Header {
        stamp: catalog.stamp(),
        defaults: call.defaults,
        open: Slots::new(),
        takes_reduced: true,
    };
    if which == SearchCommand::Info {
        let rounds = gather(call, header, ANSWER_MS).await?;
        let state = shards::merge_info(&rounds.last)?;
        return Ok(call.client.reply(|reply| state.write_info(reply, &definition)));
    }
    let request = call.parse(0, catalog).await?;
    let timeout_ms = match request.timeout_ms {
        0 => NO_TIMEOUT_MS,
        timeout_ms => timeout_ms.min(NO_TIMEOUT_MS) + ANSWER_MS,
    };
    let Rounds { last, earlier } = gather(call, header, timeout_ms).await?;
    let protocol = call.client.protocol;
    let merge = move |budget: &mut _| shards::merge(&request, &last, &earlier, protocol, budget);
    call.reply(call.compute(merge).await?)
}

/// Sends the command to all shards until their replies are complete.
async fn gather<N, R: Shards<N>>(
    call: &Call<'_, R>,
    mut header: Header,
    timeout_ms: u64,
) -> Result<Rounds, Error> {
    let worker = &call.client.worker;
    let Layout { mut addresses, placement } = worker.borrow().layout()?;
    if placement == Placement::Moving {
        header.open = shards::all_slots();
    }
    let mut earlier = None;
    loop {
        let header_words = header.words();
        let mut words = vec![&b"_FT.SHARD"[..]];
        words.extend(header_words.iter().map(String::as_bytes));
        words.extend(call.words());
        let mut replies = Vec::new();
        let mut failure = None;
        for answer in ask_each(worker, &addresses, &words, timeout_ms).await {
            match answer.map_err(Error::from).and_then(ShardReply::parse) {
                Ok(reply) => replies.push(reply),
                Err(error) => failure = Some(error),
            }
        }
        // The target of a migration may have no slots yet, and so be unknown to a proxy.
        addresses.extend(replies.iter().flat_map(|reply| reply.holdings.targets.iter().cloned()));
        let coverage = match placement {
            Placement::Cluster => shards::coverage(&replies, &header.open),
            Placement::Fixed(_) if worker.borrow().layout()?.placement != placement => {
                Coverage::Incomplete
            }
            _ if failure.is_some() => Coverage::Incomplete,
            // A backend that has become a replica answers for no slot.
            _ if replies.iter().any(|reply| reply.holdings.whole != shards::all_slots()) => {
                Coverage::Incomplete
            }
            _ => Coverage::Complete,
        };
        match coverage {
            Coverage::Incomplete => return Err(failure.unwrap_or(UNSETTLED)),
            Coverage::Opened(_) if call.budget.is_over() => return Err(UNSETTLED),
            Coverage::Opened(open) => {
                header.open = open;
                earlier = None;
            }
            Coverage::Complete if header.open.is_empty() || earlier.is_some() => {
                return Ok(Rounds { last: replies, earlier: earlier.unwrap_or_default() });
            }
            Coverage::Complete => earlier = Some(replies),
        }
    }
}
