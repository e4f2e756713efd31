//! Progress on standard error: a bar on a terminal, and otherwise a line every few seconds.

use std::sync::{LazyLock, Mutex};
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, HumanCount, HumanDuration, MultiProgress, ProgressBar, ProgressStyle};
use ringfort_client::terminal::{complain, say};
use ringfort_server::lock;

const LINE_INTERVAL: Duration = Duration::from_secs(5);

static TERMINAL: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

/// Prints a line to standard error, above any bar.
pub fn note(line: impl AsRef<str>) {
    TERMINAL.suspend(|| complain(line));
}

/// Prints a line of a plan or a result to standard output, above any bar.
pub fn report(line: impl AsRef<str>) {
    TERMINAL.suspend(|| say(line));
}

#[derive(Clone, Copy)]
pub enum Unit {
    Bytes,
    Count(&'static str),
    /// An amount that means nothing to the user, who sees a percentage.
    Work,
}

pub struct Progress {
    bar: ProgressBar,
    label: &'static str,
    unit: Unit,
    printed: Mutex<Instant>,
}

impl Progress {
    /// `total` may be an estimate.
    pub fn new(label: &'static str, unit: Unit, total: u64) -> Progress {
        let style = ProgressStyle::with_template("{msg} {wide_bar}").expect("a valid template");
        let bar = TERMINAL.add(ProgressBar::new(total).with_style(style));
        Progress { bar, label, unit, printed: Mutex::new(Instant::now()) }
    }

    /// Counts work that an earlier run has done, which says nothing about the speed.
    pub fn skip(&self, done: u64) {
        self.bar.set_position(done);
        self.bar.reset_eta();
    }

    pub fn advance(&self, done: u64) {
        self.bar.inc(done);
        let (done, left) = (self.bar.position(), HumanDuration(self.bar.eta()));
        let total = self.bar.length().unwrap_or(0).max(done);
        let amount = match self.unit {
            Unit::Bytes => format!("{} of {}", HumanBytes(done), HumanBytes(total)),
            Unit::Work => format!("{} %", done * 100 / total.max(1)),
            Unit::Count(things) => {
                format!("{} of {} {things}", HumanCount(done), HumanCount(total))
            }
        };
        self.show(&format!("{amount}, about {left} left"));
    }

    pub fn show(&self, status: &str) {
        let (line, mut printed) = (format!("{}: {status}", self.label), lock(&self.printed));
        if !TERMINAL.is_hidden() {
            self.bar.set_message(line);
        } else if printed.elapsed() >= LINE_INTERVAL {
            complain(line);
            *printed = Instant::now();
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
        TERMINAL.remove(&self.bar);
    }
}
