//! CLUSTER SLOT-STATS: the number of keys in each slot of this node's shard and, with
//! `cluster-slot-stats-enabled`, its CPU time and network traffic.

use std::cmp::Reverse;

use ringfort_cluster::slots::parse_slot;
use ringfort_config::SlotMetrics;
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::slot::{SLOTS, Slot};
use ringfort_resp::text::number;
use ringfort_server::tasks::on_all_workers;
use ringfort_sort::ColdSort;

use crate::cluster::holds;
use crate::commands::with_all_workers;
use crate::usage::slots::{SlotCounters, SlotUsage};
use crate::worker::{Client, Worker};

/// Which slots CLUSTER SLOT-STATS reports, and in which order.
#[derive(Debug, PartialEq, Eq)]
enum SlotSelection {
    Range(Slot, Slot),
    Most { metric: SlotMetric, limit: usize, ascending: bool },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SlotMetric {
    KeyCount,
    CpuUs,
    BytesIn,
    BytesOut,
}

struct SlotStats {
    slot: Slot,
    keys: usize,
    counters: SlotCounters,
}

pub async fn run(client: &Client, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    let enabled = client.worker.borrow().node().config.valkey.cluster_slot_stats_enabled;
    let metrics = SlotMetric::all_of(enabled);
    let wanted = parse(args, &metrics)?;
    let mut slots = gather(client).await?;
    match wanted {
        SlotSelection::Range(first, last) => slots.retain(|it| (first..=last).contains(&it.slot)),
        SlotSelection::Most { metric, limit, ascending } => {
            match ascending {
                true => slots.cold_sort_by_key(|stats| metric.of(stats)),
                false => slots.cold_sort_by_key(|stats| Reverse(metric.of(stats))),
            }
            slots.truncate(limit);
        }
    }
    Ok(client.reply(|reply| {
        reply.array(slots.len());
        for stats in &slots {
            reply.array(2);
            reply.int(stats.slot.number().into());
            reply.map(metrics.len());
            for metric in &metrics {
                reply.field(metric.name()).int(metric.of(stats) as i64);
            }
        }
    }))
}

/// Returns the statistics of the shard's slots, in slot order.
async fn gather(client: &Client) -> Result<Vec<SlotStats>, Error> {
    let count = |worker: &mut Worker| {
        let own = worker.keyspace().own;
        let own = Slot::all().filter(|slot| own.has(slot.stripe()) && holds(worker, *slot));
        let stats = |slot| {
            let keys = worker.keyspace().slot_len(slot);
            SlotStats { slot, keys, counters: SlotCounters::default() }
        };
        own.map(stats).collect::<Vec<_>>()
    };
    let parts = with_all_workers(client, count).await?;
    let mut slots: Vec<SlotStats> = parts.into_iter().flatten().collect();
    slots.cold_sort_by_key(|stats| stats.slot);
    let copy = |worker: &mut Worker| {
        worker.node().usage.slots.iter().flat_map(SlotUsage::used).collect::<Vec<_>>()
    };
    for (slot, counters) in on_all_workers(&client.worker, copy).await.into_iter().flatten() {
        if let Ok(at) = slots.binary_search_by_key(&slot, |stats| stats.slot) {
            slots[at].counters.add(counters);
        }
    }
    Ok(slots)
}

impl SlotMetric {
    /// Returns the metrics that are reported while `enabled` is configured.
    fn all_of(enabled: SlotMetrics) -> Vec<SlotMetric> {
        use SlotMetric::*;
        let all = [
            (KeyCount, true),
            (CpuUs, enabled.cpu),
            (BytesIn, enabled.net),
            (BytesOut, enabled.net),
        ];
        all.into_iter().filter_map(|(metric, is_on)| is_on.then_some(metric)).collect()
    }

    fn name(self) -> &'static str {
        match self {
            SlotMetric::KeyCount => "key-count",
            SlotMetric::CpuUs => "cpu-usec",
            SlotMetric::BytesIn => "network-bytes-in",
            SlotMetric::BytesOut => "network-bytes-out",
        }
    }

    fn of(self, stats: &SlotStats) -> u64 {
        match self {
            SlotMetric::KeyCount => stats.keys as u64,
            SlotMetric::CpuUs => stats.counters.cpu_ns / 1000,
            SlotMetric::BytesIn => stats.counters.bytes_in,
            SlotMetric::BytesOut => stats.counters.bytes_out,
        }
    }
}

/// Parses the arguments. `metrics` are those that ORDERBY may name.
fn parse(args: &Args, metrics: &[SlotMetric]) -> Result<SlotSelection, Error> {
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
    let metric = metrics.iter().find(|metric| args.is(3, metric.name()));
    let metric = *metric.ok_or(Error::new("ERR Unrecognized sort metric for ORDERBY."))?;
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
        metric,
        limit: limit.unwrap_or(SLOTS),
        ascending: ascending.unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use ringfort_resp::args::OwnedArgs;

    use super::*;

    #[track_caller]
    fn check(line: &str, expected: Result<SlotSelection, &str>) {
        let args = OwnedArgs::new(line.split(' ').map(str::as_bytes));
        let parsed = parse(&args.args(), &[SlotMetric::KeyCount]);
        assert_eq!(parsed.map_err(|it| it.0), expected.map_err(Into::into), "{line}");
    }

    #[test]
    fn parses_slotsrange_and_orderby() {
        let slot = |number| Slot::new(number).unwrap();
        check("CLUSTER SLOT-STATS SLOTSRANGE 1 5", Ok(SlotSelection::Range(slot(1), slot(5))));
        check(
            "CLUSTER SLOT-STATS slotsrange 5 1",
            Err("ERR Start slot number 5 is greater than end slot number 1"),
        );
        let most = |limit, ascending| {
            Ok(SlotSelection::Most { metric: SlotMetric::KeyCount, limit, ascending })
        };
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
