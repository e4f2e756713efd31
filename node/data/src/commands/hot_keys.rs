//! HOTKEYS START, STOP, GET and RESET. Source: the behaviour of Redis 8.8.

use std::ops::RangeInclusive;
use std::sync::Arc;

use ringfort_cluster::slots::{SlotSet, parse_slot};
use ringfort_commands::table::NodeCommand;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::slot::{SLOTS, Slot};
use ringfort_resp::text::number;
use ringfort_server::http::KeyRanking;
use ringfort_server::lock;
use ringfort_server::tasks::on_all_workers;

use crate::cluster::holds;
use crate::usage::hot_keys::{self, COUNT_MAX, HotKeyOptions, HotKeyReport, HotKeySession};
use crate::usage::update_measuring;
use crate::worker::{Client, Worker, WorkerHandle};

const COUNT_DEFAULT: usize = 10;
const DURATION_S_MAX: u64 = 1_000_000;

pub async fn run(client: &Client, which: NodeCommand, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    if which == NodeCommand::HotkeysGet {
        let report = hot_keys::report(&client.worker).await;
        return Ok(client.reply(|reply| match &report {
            Some(report) => write_report(reply, report, &client.worker.borrow()),
            None => reply.null(),
        }));
    }
    if !change_session(&client.worker.borrow(), which, args)? {
        return Ok(client.reply(|reply| reply.null()));
    }
    on_all_workers(&client.worker, update_measuring).await;
    Ok(client.reply(|reply| reply.ok()))
}

/// Returns the hot keys of each tracked metric, for the dashboard.
pub async fn rankings(worker: &WorkerHandle) -> Vec<KeyRanking> {
    let Some(report) = hot_keys::report(worker).await else { return Vec::new() };
    let (options, sampled) = (&report.session.options, report.totals.sampled);
    let is_active = report.session.is_active();
    let metrics = [
        options.tracks_cpu.then_some(("cpu", sampled.cpu_ns / 1000, report.by_cpu_us)),
        options.tracks_net.then_some(("net", sampled.net_bytes, report.by_net_bytes)),
    ];
    let ranking = |(metric, total, keys)| KeyRanking { metric, is_active, total, keys };
    metrics.into_iter().flatten().map(ranking).collect()
}

/// Runs START, STOP or RESET on the node's session. Returns false if there was nothing to stop.
fn change_session(worker: &Worker, which: NodeCommand, args: &Args) -> Result<bool, Error> {
    let mut session = lock(&worker.node().shared.hot_keys);
    let active = session.clone().filter(|session| session.is_active());
    match (which, active) {
        (NodeCommand::HotkeysStop, Some(active)) => active.stop(),
        (NodeCommand::HotkeysStop, None) => return Ok(false),
        (NodeCommand::HotkeysStart, Some(_)) => {
            return Err(Error::new("ERR hotkey tracking session already in progress"));
        }
        (NodeCommand::HotkeysStart, None) => {
            let options = parse_start(args, worker.node().cluster.is_some())?;
            let is_foreign = |slot: &Slot| !holds(worker, *slot);
            if let Some(slot) = options.slots.iter().flat_map(SlotSet::iter).find(is_foreign) {
                let text = format!("ERR slot {} not handled by this node", slot.number());
                return Err(Error::text(text));
            }
            *session = Some(Arc::new(HotKeySession::start(options)));
        }
        (_, Some(_)) => {
            return Err(Error::new("ERR hotkey tracking session in progress, stop tracking first"));
        }
        (_, None) => *session = None,
    }
    Ok(true)
}

/// Parses `HOTKEYS START METRICS n [CPU] [NET] [COUNT k] [DURATION s] [SAMPLE r] [SLOTS n slot…]`.
fn parse_start(args: &Args, is_clustered: bool) -> Result<HotKeyOptions, Error> {
    if args.len() < 4 || !args.is(2, "metrics") {
        return Err(Error::new("ERR METRICS parameter is required"));
    }
    let metrics = bounded(args.at(3), 1..=2, "ERR METRICS count must be > 0 and <= 2")?;
    let mut at = 4 + metrics as usize;
    if args.len() < at {
        return Err(Error::new("ERR METRICS count does not match number of metric types provided"));
    }
    let mut options = HotKeyOptions {
        tracks_cpu: false,
        tracks_net: false,
        count: COUNT_DEFAULT,
        duration_s: None,
        sample_ratio: 1,
        slots: None,
    };
    for metric in 4..at {
        let known = [("CPU", &mut options.tracks_cpu), ("NET", &mut options.tracks_net)];
        let named = known.into_iter().find(|(name, _)| args.is(metric, name));
        let (name, tracks) =
            named.ok_or(Error::new("ERR METRICS no valid metrics passed. Supported: CPU|NET"))?;
        if std::mem::replace(tracks, true) {
            return Err(Error::text(format!("ERR METRICS {name} defined more than once!")));
        }
    }
    while at < args.len() {
        let value = args.get(at + 1).ok_or(Error::SYNTAX)?;
        if args.is(at, "count") {
            let error = "ERR COUNT must be between 1 and 64";
            options.count = bounded(value, 1..=COUNT_MAX as u64, error)? as usize;
        } else if args.is(at, "duration") {
            let error = "ERR DURATION must be between 1 and 1000000";
            options.duration_s = Some(bounded(value, 1..=DURATION_S_MAX, error)?);
        } else if args.is(at, "sample") {
            let error = "ERR SAMPLE ratio must be positive";
            options.sample_ratio = bounded(value, 1..=i32::MAX as u64, error)?;
        } else if !args.is(at, "slots") {
            return Err(Error::SYNTAX);
        } else if !is_clustered {
            return Err(Error::new("ERR SLOTS parameter cannot be used in non-cluster mode"));
        } else if options.slots.is_some() {
            return Err(Error::new("ERR SLOTS parameter already specified"));
        } else {
            at += options.slots.insert(parse_slots(&args.from(at + 1))?).len();
        }
        at += 2;
    }
    Ok(options)
}

/// Parses a count and that many different slots from the start of `args`.
fn parse_slots(args: &Args) -> Result<SlotSet, Error> {
    let error = "ERR SLOTS count must be between 1 and 16384";
    let count = bounded(args.at(0), 1..=SLOTS as u64, error)? as usize;
    if args.len() <= count {
        return Err(Error::new("ERR not enough slot numbers provided"));
    }
    let slots = args.from(1).first(count).iter().map(parse_slot).collect::<Result<SlotSet, _>>()?;
    if slots.len() < count {
        return Err(Error::new("ERR duplicate slot number"));
    }
    Ok(slots)
}

fn bounded(text: &[u8], range: RangeInclusive<u64>, error: &'static str) -> Result<u64, Error> {
    let number = number::parse_integer(text).and_then(|number| u64::try_from(number).ok());
    number.filter(|number| range.contains(number)).ok_or(Error::new(error))
}

/// Writes the reply to HOTKEYS GET: an array with one map, so that a client can concatenate the
/// replies of several nodes.
fn write_report(reply: &mut Reply, report: &HotKeyReport, worker: &Worker) {
    let HotKeyReport { session, totals, by_cpu_us, by_net_bytes } = report;
    let HotKeyOptions { tracks_cpu, tracks_net, sample_ratio, ref slots, .. } = session.options;
    let is_active = session.is_active();
    let (duration_ms, cpu) = session.elapsed();
    let (selects, samples) = (slots.is_some(), slots.is_some() && sample_ratio > 1);
    let (all, selected, sampled) = (totals.all_slots, totals.selected_slots, totals.sampled);
    let numbers = [
        (samples, "sampled-commands-selected-slots-us", sampled.cpu_ns / 1000),
        (selects, "all-commands-selected-slots-us", selected.cpu_ns / 1000),
        (true, "all-commands-all-slots-us", all.cpu_ns / 1000),
        (samples, "net-bytes-sampled-commands-selected-slots", sampled.net_bytes),
        (selects, "net-bytes-all-commands-selected-slots", selected.net_bytes),
        (true, "net-bytes-all-commands-all-slots", all.net_bytes),
        (true, "collection-start-time-unix-ms", session.started_unix_ms as u64),
        (true, "collection-duration-ms", duration_ms),
        (tracks_cpu, "total-cpu-time-user-ms", (cpu.user * 1e3) as u64),
        (tracks_cpu, "total-cpu-time-sys-ms", (cpu.system * 1e3) as u64),
        (tracks_net, "total-net-bytes", sampled.net_bytes),
    ];
    let numbers = numbers.iter().filter(|(is_shown, ..)| *is_shown);
    let lists =
        [(tracks_cpu, "by-cpu-time-us", by_cpu_us), (tracks_net, "by-net-bytes", by_net_bytes)];
    let lists = lists.iter().filter(|(is_shown, ..)| *is_shown);
    reply.array(1);
    reply.map(3 + numbers.clone().count() + lists.clone().count());
    reply.field("tracking-active").int(is_active.into());
    reply.field("sample-ratio").int(sample_ratio as i64);
    reply.text("selected-slots");
    let is_held = |slot: &Slot| worker.node().cluster.is_none() || holds(worker, *slot);
    write_ranges(reply, &slots.clone().unwrap_or_else(|| Slot::all().filter(is_held).collect()));
    for (_, name, number) in numbers {
        reply.field(name).int(*number as i64);
    }
    for (_, name, keys) in lists {
        reply.field(name).array(2 * keys.len());
        for (key, amount) in *keys {
            reply.bulk(key);
            reply.int(*amount as i64);
        }
    }
}

/// Writes each range of slots as its first and last slot, or as its only one.
fn write_ranges(reply: &mut Reply, slots: &SlotSet) {
    reply.array(slots.ranges().count());
    for (first, last) in slots.ranges() {
        let bounds = if first == last { &[first][..] } else { &[first, last] };
        reply.array_of(bounds, |reply, slot| reply.int(slot.number().into()));
    }
}

#[cfg(test)]
mod tests {
    use ringfort_resp::args::OwnedArgs;

    use super::*;

    fn parse(options: &str) -> Result<HotKeyOptions, Error> {
        let line = format!("HOTKEYS START {options}");
        parse_start(&OwnedArgs::new(line.split(' ').map(str::as_bytes)).args(), true)
    }

    #[test]
    fn options_may_follow_the_slots() {
        let expected = HotKeyOptions {
            tracks_cpu: false,
            tracks_net: true,
            count: 3,
            duration_s: Some(9),
            sample_ratio: 5,
            slots: Some([1, 7].into_iter().filter_map(Slot::new).collect()),
        };
        assert_eq!(parse("metrics 1 net SLOTS 2 7 1 COUNT 3 DURATION 9 SAMPLE 5"), Ok(expected));
    }

    #[test]
    fn invalid_options_are_named() {
        for (options, error) in [
            ("COUNT 1", "METRICS parameter is required"),
            ("METRICS 3 CPU NET CPU", "METRICS count must be > 0"),
            ("METRICS 2 CPU", "does not match"),
            ("METRICS 2 CPU CPU", "CPU defined more than once"),
            ("METRICS 2 CPU DISK", "Supported: CPU|NET"),
            ("METRICS 1 CPU COUNT", "syntax error"),
            ("METRICS 1 CPU COUNT 65", "COUNT must be between"),
            ("METRICS 1 CPU DURATION 0", "DURATION must be between"),
            ("METRICS 1 CPU SAMPLE 0", "SAMPLE ratio must be positive"),
            ("METRICS 1 CPU SLOTS 0", "SLOTS count must be between"),
            ("METRICS 1 CPU SLOTS 2 1", "not enough slot numbers"),
            ("METRICS 1 CPU SLOTS 2 1 1", "duplicate slot number"),
            ("METRICS 1 CPU SLOTS 1 16384", "out of range slot"),
            ("METRICS 1 CPU SLOTS 1 1 SLOTS 1 2", "already specified"),
        ] {
            let found = parse(options).expect_err(options);
            assert!(found.0.contains(error), "{options}: {found:?}");
        }
    }
}
