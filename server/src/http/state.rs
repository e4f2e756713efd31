//! `/state`: the dashboard's data, as JSON. Only the dashboard of the same version reads it.

use ringfort_health::Info;
use ringfort_sort::ColdSort;
use serde_json::{Value, json};

use super::figures::MonitoringData;
use crate::role::tasks::Steps;
use crate::stats::command_log::CommandLogEntry;
use crate::stats::history::Period;

/// The names of clients and indexes are truncated to this many characters.
const NAME_LETTERS_MAX: usize = 128;

/// Renders the dashboard's data as JSON. The response body is the concatenation of the returned
/// strings.
pub async fn write(figures: MonitoringData) -> Vec<String> {
    let mut out = Object { parts: Vec::new(), steps: Steps::begin() };
    out.lines("info", &figures.description.info).await;
    if let Some(nodes) = &figures.description.cluster_nodes {
        out.lines("cluster_nodes", nodes).await;
    }
    let workers = figures.workers.iter().map(|worker| {
        json!({
            "busy": worker.busy,
            "commands_per_second": worker.commands_per_second,
            "commands_per_round": worker.commands_per_iteration,
            "connections": worker.connections,
        })
    });
    out.array("cores", workers).await;
    let commands = figures.commands.commands().map(|(spec, counter)| {
        let percentiles = [50.0, 99.0, 99.9].map(|percent| counter.percentile_ns(percent));
        json!({ "name": spec.name, "calls": counter.calls, "ns": counter.ns, "percentiles_ns": percentiles })
    });
    out.array("commands", commands).await;
    if let Some(slow) = &figures.slow {
        out.array("slow", slow.iter().map(log_entry)).await;
    }
    if let Some(waits) = &figures.long_waits {
        out.array("waits", waits.iter().map(log_entry)).await;
    }
    if let Some(events) = &figures.events {
        let events = events.iter().map(
            |event| json!({ "at_us": event.at_us, "kind": event.kind.name(), "text": event.text }),
        );
        out.array("events", events).await;
    }
    out.array("problems", problems(&figures.description.info)).await;
    out.array("history", figures.history.iter().map(period)).await;
    if let Some(rankings) = &figures.description.hot_keys {
        let rankings = rankings.iter().map(|ranking| {
            let keys = ranking.keys.iter().map(|(name, amount)| json!([readable(name), amount]));
            let keys: Vec<Value> = keys.collect();
            json!({ "metric": ranking.metric, "active": ranking.is_active, "total": ranking.total, "keys": keys })
        });
        out.array("hot_keys", rankings).await;
    }
    if let Some(indexes) = &figures.description.indexes {
        let indexes = indexes.iter().map(|index| {
            json!({
                "name": index.name.chars().take(NAME_LETTERS_MAX).collect::<String>(),
                "documents": index.documents,
                "memory_bytes": index.memory_bytes,
                "scanned": index.scanned,
                "failures": index.failures,
            })
        });
        out.array("indexes", indexes).await;
    }
    out.parts.push("}".to_owned());
    out.parts
}

fn log_entry(entry: &CommandLogEntry) -> Value {
    let args: Vec<_> = entry.args.iter().map(|arg| readable(arg)).collect();
    let name: String = entry.name.chars().take(NAME_LETTERS_MAX).collect();
    json!({ "at_us": entry.at_us, "took_us": entry.value, "args": args, "peer": entry.peer, "name": name })
}

fn problems(info: &str) -> impl Iterator<Item = Value> + use<> {
    let mut problems = ringfort_health::problems(&Info::new(info));
    problems.cold_sort();
    problems.into_iter().map(|problem| {
        json!({ "severity": problem.severity.name(), "text": problem.text, "remedy": problem.check.remedy() })
    })
}

fn period((period, ms): &(Period, u64)) -> Value {
    json!({
        "ms": ms,
        "commands": period.counts.commands,
        "command_ns": period.counts.command_ns,
        "evicted_keys": period.counts.evicted_keys,
        "errors": period.counts.errors,
        "memory_bytes": period.peak_memory_bytes,
    })
}

/// Converts bytes to a string, escaping invalid UTF-8 as redis-cli does.
fn readable(bytes: &[u8]) -> String {
    str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned)
}

/// Builds the dashboard's JSON object of arrays element by element, yielding to the event loop
/// periodically.
struct Object {
    parts: Vec<String>,
    steps: Steps,
}

impl Object {
    async fn lines(&mut self, name: &str, text: &str) {
        self.array(name, text.lines().map(Value::from)).await;
    }

    async fn array(&mut self, name: &str, elements: impl Iterator<Item = Value>) {
        let before = if self.parts.is_empty() { '{' } else { ',' };
        self.parts.push(format!("{before}\"{name}\":["));
        for (at, element) in elements.enumerate() {
            self.parts.push(format!("{}{element}", if at == 0 { "" } else { "," }));
            self.steps.next().await;
        }
        self.parts.push("]".to_owned());
    }
}
