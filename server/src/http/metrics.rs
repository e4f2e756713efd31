//! `/metrics`: the role's INFO, plus the statistics that all roles share: workers, commands, errors
//! and slow events.

use ringfort_web::metrics::MetricKind::{Counter, Gauge, Histogram, Summary};
use ringfort_web::metrics::{Exposition, InfoConverter};

use super::figures::{MonitoringData, WorkerLoad};
use crate::role::tasks::Steps;
use crate::stats::command_stats::CommandCounter;
use crate::stats::waits::{BOUNDS_US, CAUSE_NAMES, WaitHistogram};

/// Renders the node's statistics in the Prometheus text format. The response body is the
/// concatenation of the returned strings.
pub async fn write(figures: MonitoringData) -> Vec<String> {
    let mut out = Exposition::default();
    let mut info = InfoConverter::default();
    let mut steps = Steps::begin();
    for line in figures.description.info.lines() {
        info.read_line(line, &mut out);
        steps.next().await;
    }
    info.finish(figures.databases, &mut out);
    out.metric("redis_start_time_seconds", Gauge, "Start time of the process, in Unix seconds.")
        .add(&[], (figures.started_ms / 1000) as f64);
    for (number, load) in figures.workers.iter().enumerate() {
        steps.next().await;
        add_worker(&mut out, number, load);
    }
    for (spec, counter) in figures.commands.commands() {
        steps.next().await;
        add_command(&mut out, spec.name, counter);
        if !counter.histogram.is_empty() {
            add_latencies(&mut out, spec.name, counter, &figures);
        }
    }
    for (code, count) in &figures.commands.errors {
        steps.next().await;
        out.metric("redis_errors_total", Counter, "Error replies by error code.")
            .add(&[("err", code)], *count as f64);
    }
    add_slow(&mut out, &figures);
    if figures.shows_histograms {
        for (cause, histogram) in CAUSE_NAMES.into_iter().zip(&figures.waits.0) {
            steps.next().await;
            add_waits(&mut out, cause, histogram);
        }
    }
    out.into_parts()
}

fn add_worker(out: &mut Exposition, number: usize, load: &WorkerLoad) {
    let number = number.to_string();
    let stats = &load.stats;
    #[rustfmt::skip]
    let samples = [
        ("busy_ratio", Gauge, "Recent fraction of time spent working.", load.busy),
        ("busy_seconds_total", Counter, "CPU time, excluding spinning.", stats.busy_us as f64 / 1e6),
        ("spin_seconds_total", Counter, "Time spent spinning before sleeping.", stats.spin_us as f64 / 1e6),
        ("rounds_total", Counter, "Event loop iterations.", stats.iterations as f64),
        ("sleeps_total", Counter, "Times the worker went to sleep.", stats.sleeps as f64),
        ("commands_total", Counter, "Commands executed.", stats.commands as f64),
        ("commands_per_round", Gauge, "Recent commands per event loop iteration.", load.commands_per_iteration),
        ("connections", Gauge, "Open connections.", load.connections as f64),
    ];
    for (name, kind, help, value) in samples {
        out.metric(&format!("ringfort_core_{name}"), kind, help).add(&[("core", &number)], value);
    }
}

fn add_command(out: &mut Exposition, command: &str, counter: &CommandCounter) {
    let mut add =
        |name, help, value| out.metric(name, Counter, help).add(&[("cmd", command)], value);
    let seconds = counter.ns as f64 / 1e9;
    let rejected = counter.rejected as f64;
    add("redis_commands_total", "Calls.", counter.calls as f64);
    add("redis_commands_duration_seconds_total", "Total time spent in calls.", seconds);
    add("redis_commands_rejected_calls_total", "Calls rejected before execution.", rejected);
    add("redis_commands_failed_calls_total", "Calls that failed.", counter.failed as f64);
}

fn add_latencies(
    out: &mut Exposition,
    command: &str,
    counter: &CommandCounter,
    figures: &MonitoringData,
) {
    const HELP: &str = "Duration of calls, in microseconds.";
    let command = ("cmd", command);
    let sum_us = (counter.ns / 1000) as f64;
    let mut summary = out.metric("redis_latency_percentiles_usec", Summary, HELP);
    for percent in &figures.percentiles {
        let labels = [command, ("quantile", &percent.to_string())];
        summary.add(&labels, counter.percentile_ns(*percent) as f64 / 1000.0);
    }
    summary.add_as("_sum", &[command], sum_us);
    summary.add_as("_count", &[command], counter.calls as f64);
    if figures.shows_histograms {
        let mut histogram = out.metric("redis_commands_latencies_usec", Histogram, HELP);
        let mut timed = 0.0;
        for (us, calls) in counter.histogram_us() {
            timed = calls as f64;
            histogram.add_as("_bucket", &[command, ("le", &us.to_string())], timed);
        }
        histogram.add_as("_bucket", &[command, ("le", "+Inf")], timed);
        histogram.add_as("_sum", &[command], sum_us);
        histogram.add_as("_count", &[command], timed);
    }
}

fn add_waits(out: &mut Exposition, cause: &str, waits: &WaitHistogram) {
    let help = "Time that commands have waited instead of running.";
    let mut histogram = out.metric("ringfort_wait_seconds", Histogram, help);
    let cause = ("cause", cause);
    let bounds = BOUNDS_US.iter().map(|us| (*us as f64 / 1e6).to_string());
    let mut total = 0.0;
    for (bound, count) in bounds.chain(["+Inf".to_owned()]).zip(waits.buckets) {
        total += count as f64;
        histogram.add_as("_bucket", &[cause, ("le", &bound)], total);
    }
    histogram.add_as("_sum", &[cause], waits.ns as f64 / 1e9);
    histogram.add_as("_count", &[cause], total);
}

fn add_slow(out: &mut Exposition, figures: &MonitoringData) {
    let mut add =
        |name, help, labels: &[_], value| out.metric(name, Gauge, help).add(labels, value);
    if let Some(length) = figures.slow_length {
        add("redis_slowlog_length", "Number of entries in the slow log.", &[], length as f64);
    }
    if let Some(slow) = &figures.slow {
        let (id, seconds) =
            slow.first().map_or((0, 0.0), |entry| (entry.id, entry.value as f64 / 1e6));
        add("redis_slowlog_last_id", "ID of the newest slow log entry.", &[], id as f64);
        let help = "Duration of the newest slow command.";
        add("redis_last_slow_execution_duration_seconds", help, &[], seconds);
    }
    for (name, event) in &figures.latency.events {
        let (at_s, ms) = event.samples.back().copied().unwrap_or_default();
        let labels = &[("event_name", *name)];
        let at_s = at_s as f64;
        let seconds = ms as f64 / 1e3;
        add("redis_latency_spike_last", "Time of the last spike, in Unix seconds.", labels, at_s);
        add("redis_latency_spike_duration_seconds", "Duration of the last spike.", labels, seconds);
    }
}
