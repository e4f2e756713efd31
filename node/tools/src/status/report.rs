//! The output of `ringfort status`, for people and as JSON.

use std::fmt::Write;

use indicatif::HumanBytes;
use jiff::Timestamp;
use ringfort_client::terminal::{counted, listed, print, say};
use ringfort_client::{Address, Info};
use ringfort_health::{ProcessKind, Severity};
use ringfort_sort::ColdSort;
use serde::Serialize;
use serde_json::json;

use super::checks::Findings;
use super::fleet::{Fleet, Process};

pub struct Report {
    findings: Findings,
    /// Each primary with its replicas, then the sentinels and proxies.
    members: Vec<MemberRow>,
    /// Oldest first.
    events: Vec<EventRow>,
}

/// The values that are unknown, or that its role lacks, are `None`.
#[derive(Default, Serialize)]
struct MemberRow {
    address: String,
    role: Option<&'static str>,
    status: &'static str,
    primary: Option<String>,
    lag_bytes: Option<u64>,
    memory_bytes: Option<u64>,
    maxmemory_bytes: Option<u64>,
    persistence: Option<&'static str>,
    version: Option<String>,
}

#[derive(Serialize)]
struct EventRow {
    /// By the local clock.
    time_ms: i64,
    member: String,
    kind: String,
    text: String,
}

impl Report {
    pub fn new(fleet: &Fleet, findings: Findings, events_max: usize) -> Report {
        let mut processes: Vec<&Process> = fleet.processes().iter().collect();
        processes.cold_sort_by_key(|process| {
            let primary = primary_of(fleet, process);
            let shard = primary.clone().unwrap_or_else(|| process.address.clone());
            (process.kind.max(Some(ProcessKind::Replica)), shard, primary, process.address.clone())
        });
        let members = processes.iter().map(|it| MemberRow::new(fleet, it, &findings)).collect();
        Report { findings, members, events: timeline(fleet, events_max) }
    }

    pub fn worst(&self) -> Option<Severity> {
        self.findings.keys().next().map(|problem| problem.severity)
    }

    pub fn print(&self) {
        match self.findings.len() {
            0 => say("No problems"),
            count => say(counted(count as u64, "problem")),
        }
        for (problem, addresses) in &self.findings {
            let severity = problem.severity.name().to_ascii_uppercase();
            let addresses = listed(addresses.iter().map(Address::to_string));
            say(format!("{severity:6}  {addresses}: {}", problem.text));
            say(format!("{:6}  {}", "", problem.check.remedy()));
        }
        let headings = ["MEMBER", "ROLE", "STATUS", "LAG", "MEMORY", "PERSISTENCE", "VERSION"];
        print_table(headings, self.members.iter().map(MemberRow::cells));
        if !self.events.is_empty() {
            let headings = ["TIME (UTC)", "MEMBER", "KIND", "EVENT"];
            print_table(headings, self.events.iter().map(EventRow::cells));
        }
    }

    pub fn print_json(&self) {
        let problems = self.findings.iter().map(|(problem, addresses)| {
            json!({
                "severity": problem.severity.name(),
                "check": problem.check.name(),
                "members": Vec::from_iter(addresses.iter().map(Address::to_string)),
                "text": problem.text,
                "remedy": problem.check.remedy(),
            })
        });
        let report = json!({
            "status": self.worst().map_or("ok", Severity::name),
            "problems": Vec::from_iter(problems),
            "members": self.members,
            "events": self.events,
        });
        print(&to_ascii(&format!("{report:#}\n")));
    }
}

impl MemberRow {
    fn new(fleet: &Fleet, process: &Process, findings: &Findings) -> MemberRow {
        let worst = findings.iter().find(|(_, addresses)| addresses.contains(&process.address));
        let mut row = MemberRow {
            address: process.address.to_string(),
            role: process.kind.map(ProcessKind::name),
            status: worst.map_or("ok", |(problem, _)| problem.check.name()),
            ..MemberRow::default()
        };
        let Ok(state) = &process.state else { return row };
        let info = &state.info;
        row.version = version(info);
        if matches!(info.kind(), ProcessKind::Sentinel | ProcessKind::Proxy) {
            return row;
        }
        row.memory_bytes = Some(info.number("used_memory"));
        row.maxmemory_bytes = Some(info.number("maxmemory")).filter(|bytes| *bytes > 0);
        row.persistence = persistence(info);
        let Some(primary) = primary_of(fleet, process) else { return row };
        row.primary = Some(primary.to_string());
        if let Some(primary) = fleet.state_at(&primary)
            && info.has("master_link_status", "up")
        {
            let offset = primary.info.number("master_repl_offset");
            row.lag_bytes = Some(offset.saturating_sub(info.number("slave_repl_offset")));
        }
        row
    }

    fn cells(&self) -> [String; 7] {
        let bytes = |count: Option<u64>| count.map(|count| HumanBytes(count).to_string());
        let indent = if self.primary.is_some() { "  " } else { "" };
        let limit = bytes(self.maxmemory_bytes).map(|it| format!(" of {it}")).unwrap_or_default();
        [
            Some(format!("{indent}{}", self.address)),
            self.role.map(str::to_owned),
            Some(self.status.to_owned()),
            bytes(self.lag_bytes),
            bytes(self.memory_bytes).map(|used| used + &limit),
            self.persistence.map(str::to_owned),
            self.version.clone(),
        ]
        .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
    }
}

impl EventRow {
    fn cells(&self) -> [String; 4] {
        let time = Timestamp::from_millisecond(self.time_ms);
        let time = time.map_or("-".to_owned(), |time| time.strftime("%F %T%.3f").to_string());
        [time, self.member.clone(), self.kind.clone(), self.text.clone()]
    }
}

fn primary_of(fleet: &Fleet, process: &Process) -> Option<Address> {
    let primary = process.state.as_ref().ok()?.primary()?;
    Some(fleet.canonical(&primary).clone())
}

fn version(info: &Info) -> Option<String> {
    let products = [
        ("Ringfort", "ringfort_version"),
        ("Valkey", "valkey_version"),
        ("Redis", "redis_version"),
    ];
    products.iter().find_map(|(product, field)| Some(format!("{product} {}", info.field(field)?)))
}

fn persistence(info: &Info) -> Option<&'static str> {
    let has_save_points = info.field("save").map(|points| !points.is_empty());
    match (info.has("aof_enabled", "1"), has_save_points) {
        (true, Some(true)) => Some("aof+rdb"),
        (true, _) => Some("aof"),
        (false, Some(true)) => Some("rdb"),
        (false, Some(false)) => Some("none"),
        (false, None) => None,
    }
}

/// Merges the members' events, and returns the latest `count`.
fn timeline(fleet: &Fleet, count: usize) -> Vec<EventRow> {
    let mut rows = Vec::new();
    for (address, state) in fleet.states() {
        rows.extend(state.events.iter().map(|event| EventRow {
            time_ms: event.at_ms.saturating_sub(state.clock_skew_ms),
            member: address.to_string(),
            kind: event.kind.clone(),
            text: event.text.clone(),
        }));
    }
    rows.cold_sort_by_key(|row| row.time_ms);
    rows.split_off(rows.len().saturating_sub(count))
}

fn print_table<const N: usize>(headings: [&str; N], rows: impl Iterator<Item = [String; N]>) {
    /// A member chooses its own address and version, and must not widen all rows.
    const WIDTH_MAX: usize = 80;
    let rows: Vec<_> = std::iter::once(headings.map(str::to_owned)).chain(rows).collect();
    let widths: [usize; N] = std::array::from_fn(|column| {
        rows.iter().map(|row| row[column].len()).fold(0, usize::max).min(WIDTH_MAX)
    });
    say("");
    for row in &rows {
        let cells = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}"));
        say(Vec::from_iter(cells).join("  ").trim_end());
    }
}

/// Escapes all other characters of `json`, because a terminal interprets some that JSON allows.
fn to_ascii(json: &str) -> String {
    let mut ascii = String::with_capacity(json.len());
    for unit in json.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ ..0x7f) => ascii.push(byte.into()),
            _ => write!(ascii, "\\u{unit:04x}").expect("a string takes any text"),
        }
    }
    ascii
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_json_has_the_same_meaning() {
        let text = "a\u{1b}\u{7f}\u{9b}\u{202e}\u{1f600}";
        let ascii = to_ascii(&json!(text).to_string());
        assert!(ascii.bytes().all(|byte| byte.is_ascii_graphic()), "{ascii}");
        assert_eq!(serde_json::from_str::<String>(&ascii).unwrap(), text);
    }
}
