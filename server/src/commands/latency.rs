//! LATENCY LATEST, HISTORY, RESET, GRAPH, DOCTOR and HISTOGRAM, over the merged data of all
//! workers.

use std::fmt::Write;

use ringfort_commands::table::{self, rows};
use ringfort_resp::Reply;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_sort::ColdSort;

use crate::role::client::Client;
use crate::role::operations::Role;
use crate::role::tasks::{on_all_workers, sum_over_workers};
use crate::stats::command_stats::CommandTotals;
use crate::stats::latency::LatencyMonitor;

async fn monitor<R: Role>(client: &Client<R>) -> LatencyMonitor {
    let monitors =
        on_all_workers(&client.worker, |worker: &mut R| worker.server_mut().latency().clone())
            .await;
    let mut whole = LatencyMonitor::default();
    monitors.iter().for_each(|monitor| whole.merge(monitor));
    whole
}

pub async fn latest<R: Role>(client: &Client<R>) -> Vec<u8> {
    let monitor = monitor(client).await;
    client.reply(|reply| {
        reply.array(monitor.events.len());
        for (name, event) in &monitor.events {
            let (at_s, ms) = event.samples.back().copied().unwrap_or_default();
            reply.array(4);
            reply.text(name);
            reply.int(at_s);
            reply.int(ms as i64);
            reply.int(event.worst_ms as i64);
        }
    })
}

pub async fn history<R: Role>(client: &Client<R>, args: &OwnedArgs) -> Vec<u8> {
    let monitor = monitor(client).await;
    let name = String::from_utf8_lossy(args.args().at(2)).into_owned();
    let samples = monitor.events.get(name.as_str()).map(|event| &event.samples);
    client.reply(|reply| {
        reply.array(samples.map_or(0, |samples| samples.len()));
        for (at_s, ms) in samples.into_iter().flatten() {
            reply.array_of([*at_s, *ms as i64], Reply::int);
        }
    })
}

pub async fn reset<R: Role>(client: &Client<R>, args: &OwnedArgs) -> Vec<u8> {
    let names: Vec<String> =
        args.args().from(2).iter().map(|name| String::from_utf8_lossy(name).into_owned()).collect();
    let gone = on_all_workers(&client.worker, move |worker: &mut R| {
        let events = &mut worker.server_mut().latency_mut().events;
        let is_chosen = |name: &str| names.is_empty() || names.iter().any(|asked| asked == name);
        let chosen: Vec<&'static str> =
            events.keys().copied().filter(|name| is_chosen(name)).collect();
        events.retain(|name, _| !is_chosen(name));
        chosen
    })
    .await;
    let mut names: Vec<&str> = gone.into_iter().flatten().collect();
    names.cold_sort();
    names.dedup();
    client.reply(|reply| reply.int(names.len() as i64))
}

/// LATENCY GRAPH: draws one column per sample, scaled between the lowest and the highest.
pub async fn graph<R: Role>(client: &Client<R>, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    const ROWS: usize = 4;
    let monitor = monitor(client).await;
    let name = String::from_utf8_lossy(args.args().at(2)).into_owned();
    let Some(event) = monitor.events.get(name.as_str()) else {
        return Err(Error::text(format!("ERR No samples available for event '{name}'")));
    };
    let samples: Vec<(i64, u64)> = event.samples.iter().copied().collect();
    let high = samples.iter().map(|(_, ms)| *ms).max().unwrap_or(0);
    let low = samples.iter().map(|(_, ms)| *ms).min().unwrap_or(0);
    let worst = event.worst_ms;
    let rule = "-".repeat(80);
    let mut text =
        format!("{name} - high {high} ms, low {low} ms (all time high {worst} ms)\n{rule}\n");
    let height = |ms: u64| {
        if high == low { 1 } else { 1 + ((ms - low) * (ROWS as u64 - 1) / (high - low)) as usize }
    };
    for row in (1..=ROWS).rev() {
        let symbol = |&(_, ms): &(i64, u64)| match height(ms) {
            top if top == row => '_',
            top if top > row => '|',
            _ => ' ',
        };
        let line: String = samples.iter().map(symbol).collect();
        let _ = writeln!(text, "{line}");
    }
    let now = ringfort_net::clock::wall_clock_ms() / 1000;
    let ages: Vec<String> = samples.iter().map(|(at_s, _)| age(now - at_s)).collect();
    for row in 0..ages.iter().map(String::len).max().unwrap_or(0) {
        let line: String = ages.iter().map(|age| age.chars().nth(row).unwrap_or(' ')).collect();
        let _ = writeln!(text, "{line}");
    }
    Ok(client.reply(|reply| reply.verbatim("txt", &text)))
}

/// Formats a number of seconds in the largest whole unit: 5s, 3m, 2h, 1d.
fn age(seconds: i64) -> String {
    match seconds {
        ..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

pub async fn doctor<R: Role>(client: &Client<R>) -> Vec<u8> {
    let monitor = monitor(client).await;
    let mut text = String::new();
    if client.worker.borrow().server().settings().latency_ms == 0 {
        text.push_str(
            "The latency monitor is disabled. Enable it with CONFIG SET latency-monitor-threshold <milliseconds>.\n",
        );
    } else if monitor.events.is_empty() {
        text.push_str("No latency spike was observed while the monitor was enabled.\n");
    } else {
        text.push_str("Latency spikes were observed:\n\n");
        for (at, (name, event)) in monitor.events.iter().enumerate() {
            let count = event.samples.len() as u64;
            let average = event.samples.iter().map(|(_, ms)| ms).sum::<u64>() / count.max(1);
            let _ = writeln!(
                text,
                "{}. {name}: {count} latency spikes (average {average}ms). Worst all time event {}ms.",
                at + 1,
                event.worst_ms
            );
        }
        text.push_str(
            "\nSLOWLOG GET lists the slow commands. INFO ringfort shows how the load is spread over the workers.\n",
        );
    }
    client.reply(|reply| reply.verbatim("txt", &text))
}

/// LATENCY HISTOGRAM: for each command, the number of calls and their cumulative distribution in
/// microseconds.
pub async fn histogram<R: Role>(client: &Client<R>, args: &OwnedArgs) -> Vec<u8> {
    let add = |totals: &mut CommandTotals, worker: &R| {
        totals.add_commands(worker.server().command_stats());
    };
    let totals = sum_over_workers(&client.worker, CommandTotals::default(), add).await;
    let asked = args.args().from(2);
    let mut specs: Vec<&'static table::Spec> = Vec::new();
    if asked.is_empty() {
        specs.extend(rows::ALL.iter());
    }
    for name in asked.iter() {
        match table::lookup::lookup_full(R::AUDIENCE, name) {
            // A container command expands to all its subcommands.
            Some(spec) if spec.is_container() => specs.extend(spec.subcommands()),
            Some(spec) => specs.push(spec),
            None => {}
        }
    }
    let used = specs.into_iter().filter_map(|spec| Some((spec, totals.command(spec)?)));
    let tracked: Vec<_> = used.filter(|(_, counter)| !counter.histogram.is_empty()).collect();
    client.reply(|reply| {
        reply.map(tracked.len());
        for (spec, counter) in &tracked {
            let buckets = counter.histogram_us();
            reply.field(spec.name).map(2);
            reply.field("calls").int(counter.calls as i64);
            reply.field("histogram_usec").map(buckets.len());
            for (us, calls) in buckets {
                reply.int(us as i64);
                reply.int(calls as i64);
            }
        }
    })
}
