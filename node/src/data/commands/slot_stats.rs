//! Valkey's CLUSTER SLOT-STATS: the number of keys in each slot of this node's shard. The
//! additional metrics of `cluster-slot-stats-enabled` are not collected.

use std::cmp::Reverse;

use ringfort_core::error::Error;
use ringfort_core::resp::args::Args;
use ringfort_core::slot::{SLOTS, Slot};
use ringfort_core::text::number;
use ringfort_engine::locks::all_stripes;

use crate::data::cluster::{holds, parse_slot};
use crate::data::worker::{Client, Worker};

/// Which slots CLUSTER SLOT-STATS reports, and in which order.
#[derive(Debug, PartialEq, Eq)]
enum SlotSelection {
    Range(Slot, Slot),
    Most { limit: usize, ascending: bool },
}

pub async fn run(client: &Client, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    let wanted = parse(args)?;
    let locked = client.enter(all_stripes()).await?;
    let count = |worker: &mut Worker| {
        let own = worker.keyspace().own;
        let own = Slot::all().filter(|slot| own.has(slot.stripe()) && holds(worker, *slot));
        own.map(|slot| (slot, worker.keyspace().slot_len(slot))).collect::<Vec<_>>()
    };
    let parts = locked.on_all_workers(&client.worker, count).await;
    client.leave(locked);
    let mut slots: Vec<(Slot, usize)> = parts.into_iter().flatten().collect();
    slots.sort_unstable();
    match wanted {
        SlotSelection::Range(first, last) => {
            slots.retain(|(slot, _)| (first..=last).contains(slot))
        }
        SlotSelection::Most { limit, ascending } => {
            match ascending {
                true => slots.sort_by_key(|(_, keys)| *keys),
                false => slots.sort_by_key(|(_, keys)| Reverse(*keys)),
            }
            slots.truncate(limit);
        }
    }
    Ok(client.reply(|reply| {
        reply.array(slots.len());
        for (slot, keys) in &slots {
            reply.array(2);
            reply.int(slot.number().into());
            reply.map(1);
            reply.text("key-count");
            reply.int(*keys as i64);
        }
    }))
}

fn parse(args: &Args) -> Result<SlotSelection, Error> {
    if args.len() == 5 && args.is(2, "slotsrange") {
        let (first, last) = (parse_slot(args.at(3))?, parse_slot(args.at(4))?);
        if first > last {
            return Err(Error::text(format!(
                "ERR Start slot number {} is greater than end slot number {}",
                first.number(),
                last.number()
            )));
        }
        return Ok(SlotSelection::Range(first, last));
    }
    if !args.is(2, "orderby") {
        return Err(Error::SYNTAX);
    }
    if !args.is(3, "key-count") {
        return Err(Error::new("ERR Unrecognized sort metric for ORDERBY."));
    }
    let (mut limit, mut ascending) = (None, None);
    let mut at = 4;
    while at < args.len() {
        let is_twice = if args.is(at, "limit") && at + 1 < args.len() {
            at += 1;
            let told = number::integer(args.at(at))?;
            let told = usize::try_from(told).ok().filter(|limit| (1..=SLOTS).contains(limit));
            let told = told.ok_or(Error::new(
                "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).",
            ))?;
            limit.replace(told).is_some()
        } else if args.is(at, "asc") || args.is(at, "desc") {
            ascending.replace(args.is(at, "asc")).is_some()
        } else {
            return Err(Error::SYNTAX);
        };
        if is_twice {
            return Err(Error::new("ERR Multiple filters of the same type are disallowed."));
        }
        at += 1;
    }
    Ok(SlotSelection::Most {
        limit: limit.unwrap_or(SLOTS),
        ascending: ascending.unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_core::resp::args::OwnedArgs;

    #[track_caller]
    fn check(line: &str, expected: Result<SlotSelection, &str>) {
        let args = OwnedArgs::new(line.split(' ').map(str::as_bytes));
        let parsed = parse(&args.args());
        assert_eq!(parsed, expected.map_err(|text| Error::text(text.to_owned())), "{line}");
    }

    #[test]
    fn parses_slotsrange_and_orderby() {
        let slot = |number| Slot::new(number).unwrap();
        check("CLUSTER SLOT-STATS SLOTSRANGE 1 5", Ok(SlotSelection::Range(slot(1), slot(5))));
        check(
            "CLUSTER SLOT-STATS slotsrange 5 1",
            Err("ERR Start slot number 5 is greater than end slot number 1"),
        );
        let most = |limit, ascending| Ok(SlotSelection::Most { limit, ascending });
        check("CLUSTER SLOT-STATS ORDERBY key-count", most(SLOTS, false));
        check("CLUSTER SLOT-STATS ORDERBY key-count ASC LIMIT 3", most(3, true));
        check(
            "CLUSTER SLOT-STATS ORDERBY key-count ASC DESC",
            Err("ERR Multiple filters of the same type are disallowed."),
        );
        check("CLUSTER SLOT-STATS ORDERBY key-count LIMIT", Err("ERR syntax error"));
        check(
            "CLUSTER SLOT-STATS ORDERBY cpu-usec",
            Err("ERR Unrecognized sort metric for ORDERBY."),
        );
    }
}
