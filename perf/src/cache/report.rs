//! The cache figures as a markdown page with their goals, and their names in the CSV file.

use std::fmt::Write;

use super::connection::KEY_BYTES;
use super::hit_rate::{self, Case, KEY_SPACE, MEASURED, WARM_UP, WORKERS};
use super::resident::{
    self, PEAK_WORKERS, RECOVERED, RECOVERY_SECONDS_GOAL, SHIFT_MEGABYTES, SHIFT_SIZES,
    SHIFT_WORKERS,
};
use super::{Figure, Part, Results, ladder, zipf};
use crate::figures::{OURS, Row};
use crate::goals::{self, Goal, Verdict};
use crate::report;
use crate::spread::Spread;

/// The goal for bytes per key relative to the raw data applies from this value size up.
const RAW_GOAL_FROM_BYTES: usize = 500;

pub fn markdown(results: &Results) -> String {
    let Results { date, machine, plan, .. } = results;
    let mut page = Page { results, text: String::new(), verdicts: Vec::new() };
    page.paragraph(&format!(
        "# Cache, {date}\n\n{machine}.\n\nRounds: {}; tables show the median. Every case starts new \
         servers. Keys have {KEY_BYTES} bytes. 1 MB is 1,048,576 bytes.",
        plan.rounds
    ));
    for part in &plan.parts {
        match part {
            Part::HitRate => page.hit_rates(),
            Part::BytesPerKey => page.bytes_per_key(),
            Part::Rss => {
                page.peaks();
                page.shifts();
            }
        }
    }
    let Page { mut text, verdicts, .. } = page;
    goals::write_verdicts(&mut text, "Goals", &verdicts);
    report::failures(&mut text, &results.failures);
    report::commands(&mut text, &results.command_lines);
    text
}

pub fn csv(results: &Results) -> String {
    let figures = results.samples.iter().map(|sample| sample.value.0);
    let rows: Vec<Row<Figure>> = figures.map(|figure| (figure, figure_name(figure), 0)).collect();
    results.csv(&rows)
}

fn figure_name(figure: Figure) -> String {
    let (name, workers) = match figure {
        Figure::HitRate { case, workers } => (format!("hit rate, %: {}", case_name(case)), workers),
        Figure::CachedKeys { case, workers } => (format!("keys: {}", case_name(case)), workers),
        Figure::RequestRate(case) => return format!("GETs per second: {}", case_name(case)),
        Figure::BytesPerKey { value_bytes } => {
            (format!("bytes per key: {value_bytes}-byte values"), 1)
        }
        Figure::PeakMegabytes { value_bytes, workers } => {
            (format!("peak RSS, MB: {value_bytes}-byte values"), workers)
        }
        Figure::ShiftPeak { workers } => ("size shift, peak RSS / maxmemory".to_owned(), workers),
        Figure::ShiftRecovery { workers } => ("size shift, seconds to recover".to_owned(), workers),
    };
    format!("{name}, {}", workers_name(workers))
}

fn case_name(Case { megabytes, policy, value_bytes }: Case) -> String {
    format!("{megabytes} MB, {policy}, {value_bytes}-byte values")
}

fn workers_name(workers: usize) -> String {
    format!("{workers} worker{}", if workers == 1 { "" } else { "s" })
}

fn number(value: Option<f64>, digits: usize) -> String {
    value.map_or("-".to_owned(), |value| format!("{value:.digits$}"))
}

struct Page<'a> {
    results: &'a Results,
    text: String,
    verdicts: Vec<Verdict>,
}

impl Page<'_> {
    fn hit_rates(&mut self) {
        let results = self.results;
        self.paragraph(&format!(
            "## Hit rate\n\nA cache-aside client (GET, then SET after a miss) draws keys from a \
             seeded Zipf distribution with exponent {}. The key space is about {KEY_SPACE} times \
             the cache's capacity in keys, the warm-up {WARM_UP} times, and the measured requests \
             {MEASURED} times. All servers receive the same requests at the same time, over \
             connections on all workers. Cells show the hit rate in percent, and the cached keys.",
            zipf::EXPONENT
        ));
        let cases = hit_rate::cases(&results.plan);
        let rate = |server, case, workers| self.median(server, Figure::HitRate { case, workers });
        let peers: Vec<usize> = (1..results.servers.len())
            .filter(|peer| cases.iter().any(|case| rate(*peer, *case, 1).is_some()))
            .collect();
        let mut head = vec!["case".to_owned(), "GETs/s".to_owned()];
        head.extend(WORKERS.map(|it| format!("{}, {}", results.label(OURS), workers_name(it))));
        head.extend(peers.iter().map(|peer| results.label(*peer)));

        let (mut rows, mut leads) = (Vec::new(), Vec::new());
        for case in cases {
            let cell = |server, workers| {
                let keys = self.median(server, Figure::CachedKeys { case, workers });
                format!("{} ({})", number(rate(server, case, workers), 2), number(keys, 0))
            };
            let mut row = vec![case_name(case)];
            row.push(number(self.median(OURS, Figure::RequestRate(case)), 0));
            row.extend(WORKERS.map(|workers| cell(OURS, workers)));
            row.extend(peers.iter().map(|peer| cell(*peer, 1)));
            rows.push(row);
            let best = peers.iter().filter_map(|peer| rate(*peer, case, 1)).reduce(f64::max);
            for workers in WORKERS {
                let lead = rate(OURS, case, workers).zip(best).map(|(ours, best)| ours - best);
                leads.push((format!("{}, {}", case_name(case), workers_name(workers)), lead));
            }
        }
        self.table(&head, &rows);
        for (name, lead) in leads {
            let what = format!("hit rate minus the best peer's, points: {name}");
            self.judge(what, Goal::AtLeast(0.0), lead);
        }
    }

    fn bytes_per_key(&mut self) {
        let results = self.results;
        self.paragraph(
            "## Bytes per key\n\nThe growth of RSS divided by the number of keys, with one worker, \
             after MEMORY PURGE. Raw data is the key and the value. Sizes marked * fill a size \
             class of jemalloc exactly, which is the peers' best case.",
        );
        let servers = 0..results.servers.len();
        let mut head = vec!["value bytes".to_owned()];
        head.extend(servers.clone().map(|server| results.label(server)));
        head.extend(["ours / best peer", "ours / raw data"].map(str::to_owned));

        let (mut rows, mut to_peers, mut to_raws) = (Vec::new(), Vec::new(), Vec::new());
        for (value_bytes, fills_class) in ladder::sizes(&results.plan) {
            let bytes = |server| self.median(server, Figure::BytesPerKey { value_bytes });
            let best = servers.clone().skip(1).filter_map(bytes).reduce(f64::min);
            let to_peer = bytes(OURS).zip(best).map(|(ours, best)| ours / best);
            let to_raw = bytes(OURS).map(|ours| ours / (KEY_BYTES + value_bytes) as f64);
            let mut row = vec![format!("{value_bytes}{}", if fills_class { " *" } else { "" })];
            row.extend(servers.clone().map(|server| number(bytes(server), 1)));
            row.extend([number(to_peer, 3), number(to_raw, 3)]);
            rows.push(row);
            to_peers.extend(to_peer.map(|ratio| (value_bytes, ratio)));
            if value_bytes >= RAW_GOAL_FROM_BYTES {
                to_raws.extend(to_raw.map(|ratio| (value_bytes, ratio)));
            }
        }
        self.table(&head, &rows);
        self.judge_worst_size("bytes per key / the best peer's", 1.0, &to_peers);
        let what = format!("bytes per key / raw data, from {RAW_GOAL_FROM_BYTES} bytes");
        self.judge_worst_size(&what, 1.12, &to_raws);
    }

    fn peaks(&mut self) {
        let plan = &self.results.plan;
        let maxmemory = resident::peak_maxmemory_megabytes(plan);
        let allowed = (1.1 * maxmemory as f64 * 10.0).round() / 10.0 + 16.0;
        self.paragraph(&format!(
            "## Peak RSS of a full cache\n\nIn MB (VmHWM), with `maxmemory {maxmemory}mb` and \
             allkeys-lru. The workers write twice that amount, one worker after the other. The \
             goal is 1.1 × maxmemory + 16 MB = {allowed} MB."
        ));
        let sizes = resident::peak_sizes(plan);
        let peaks = PEAK_WORKERS.map(|workers| {
            let peak =
                |&value_bytes| self.median(OURS, Figure::PeakMegabytes { value_bytes, workers });
            sizes.iter().map(peak).collect::<Vec<_>>()
        });
        let mut head = vec!["value bytes".to_owned()];
        head.extend(PEAK_WORKERS.map(workers_name));
        let row = |(index, size): (usize, &usize)| {
            let cells = peaks.iter().map(|column| number(column[index], 1));
            std::iter::once(size.to_string()).chain(cells).collect()
        };
        self.table(&head, &sizes.iter().enumerate().map(row).collect::<Vec<_>>());
        for (workers, column) in PEAK_WORKERS.into_iter().zip(peaks) {
            let by_size: Vec<_> =
                sizes.iter().zip(column).filter_map(|(size, peak)| Some((*size, peak?))).collect();
            let what = format!("peak RSS in MB, {}", workers_name(workers));
            self.judge_worst_size(&what, allowed, &by_size);
        }
    }

    fn shifts(&mut self) {
        self.paragraph(&format!(
            "## RSS after value sizes shift\n\nWith `maxmemory {SHIFT_MEGABYTES}mb` and \
             allkeys-random, the cache receives {SHIFT_MEGABYTES} MB of each of the value sizes \
             {SHIFT_SIZES:?} in turn, and is then idle. \"inf\" means no recovery within {} s.",
            resident::recovery_patience(&self.results.plan).as_secs()
        ));
        let recovery = format!("seconds until RSS ≤ {RECOVERED} × maxmemory");
        let mut rows = Vec::new();
        for workers in SHIFT_WORKERS {
            let peak = self.median(OURS, Figure::ShiftPeak { workers });
            let seconds = self.median(OURS, Figure::ShiftRecovery { workers });
            rows.push(vec![workers_name(workers), number(peak, 2), number(seconds, 1)]);
            let what = format!("{recovery}, {}", workers_name(workers));
            self.judge(what, Goal::AtMost(RECOVERY_SECONDS_GOAL), seconds);
        }
        self.table(&[String::new(), "peak RSS / maxmemory".to_owned(), recovery], &rows);
    }

    fn median(&self, server: usize, figure: Figure) -> Option<f64> {
        Some(Spread::of_rounds(&self.results.figure(server, figure))?.median)
    }

    /// One verdict for a goal that must hold at every value size.
    fn judge_worst_size(&mut self, what: &str, limit: f64, by_size: &[(usize, f64)]) {
        let Some((size, worst)) = by_size.iter().max_by(|a, b| a.1.total_cmp(&b.1)) else { return };
        let over = by_size.iter().filter(|(_, value)| *value > limit).count();
        let what = format!("{what}: worst at {size} bytes, {over} of {} sizes over", by_size.len());
        self.judge(what, Goal::AtMost(limit), Some(*worst));
    }

    fn judge(&mut self, what: String, goal: Goal, value: Option<f64>) {
        let measured = value.and_then(|value| Spread::of(&[value]));
        self.verdicts.extend(measured.map(|measured| Verdict { what, goal, measured }));
    }

    fn paragraph(&mut self, text: &str) {
        let _ = writeln!(self.text, "{text}\n");
    }

    fn table(&mut self, head: &[String], rows: &[Vec<String>]) {
        let _ = writeln!(self.text, "| {} |", head.join(" | "));
        let _ = writeln!(self.text, "| --- |{}", " ---: |".repeat(head.len() - 1));
        for row in rows {
            let _ = writeln!(self.text, "| {} |", row.join(" | "));
        }
        self.text.push('\n');
    }
}
