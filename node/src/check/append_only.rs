//! Reads one append-only file: its RDB if it begins with one, its commands, and what is behind the last whole one.

use std::io;
use std::path::PathBuf;

use ringfort_replication::append_only::damage::{self, TailDamage};
use ringfort_replication::append_only::{Found, Scanner, scan};

use super::commands::{Commands, Gatherer};
use super::input::Input;
use super::rdb::Rdb;
use super::report::{Damage, Report, counted, moment};

pub struct AppendOnly {
    pub path: PathBuf,
    /// As its manifest has it, or the command line.
    pub name: String,
    pub bytes: u64,
    /// No file of its manifest builds on it.
    pub is_last: bool,
    /// Also the single file of older servers.
    pub is_base: bool,
    pub preamble: Option<Rdb>,
    pub commands: Commands,
    pub annotations: u64,
    /// The time to go back to, and where what was written later begins, if anything was.
    pub until_s: Option<i64>,
    pub later_at: Option<u64>,
    /// The earliest and the latest of its annotations.
    pub times_s: Option<(i64, i64)>,
    has_lost_beginning: bool,
    /// The cause of damage, if the first bytes reveal one.
    head_damage: Option<TailDamage>,
    end: Option<Harm>,
}

/// What counts as damage.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Judged {
    AsByNode,
    /// Only what is no command, as for Redis's tool.
    ByForm,
}

/// What is wrong with the commands of a file.
#[derive(Clone)]
pub struct Harm {
    pub what: String,
    /// What comes before is sound.
    pub whole_bytes: u64,
    pub cause: Cause,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// A write that a crash interrupted.
    Unfinished,
    /// Any other bytes that cannot be parsed.
    Broken(TailDamage),
    Refused,
}

impl AppendOnly {
    pub fn read(input: &Input, until_s: Option<i64>) -> io::Result<AppendOnly> {
        let has_preamble = scan::begins_with_rdb(&input.piece(0)?);
        let preamble = has_preamble.then(|| Rdb::read(input)).transpose()?;
        AppendOnly::read_behind(input, preamble, until_s)
    }

    pub fn read_behind(
        input: &Input,
        preamble: Option<Rdb>,
        until_s: Option<i64>,
    ) -> io::Result<AppendOnly> {
        let from = preamble.as_ref().map_or(0, |rdb| rdb.end);
        let mut file = AppendOnly {
            path: input.path.clone(),
            name: input.path.display().to_string(),
            bytes: input.bytes,
            is_last: true,
            is_base: !input
                .path
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .contains(".incr."),
            preamble,
            commands: Commands::default(),
            annotations: 0,
            until_s,
            later_at: None,
            times_s: None,
            has_lost_beginning: scan::has_lost_beginning(&input.piece(0)?),
            head_damage: damage::identify(&input.piece(0)?),
            end: None,
        };
        if !file.has_damaged_preamble() {
            file.scan(input, from)?;
        }
        Ok(file)
    }

    fn scan(&mut self, input: &Input, mut offset: u64) -> io::Result<()> {
        let (mut scanner, mut gatherer) = (Scanner::new(offset), Gatherer::default());
        let mut fault = None;
        while offset < input.bytes && fault.is_none() {
            let piece = input.piece(offset)?;
            let mut rest = &piece[..];
            while !rest.is_empty() {
                let whole_before = scanner.whole();
                let taken = match scanner.next(rest) {
                    Ok(Found::Commands(bytes)) => {
                        gatherer.push(&rest[..bytes], offset, input.bytes, &mut self.commands);
                        bytes
                    }
                    Ok(Found::Annotation(bytes, line)) => {
                        line.iter().for_each(|line| self.note_annotation(line, whole_before));
                        bytes
                    }
                    Err(found) => {
                        fault = Some(found.offset);
                        break;
                    }
                };
                rest = &rest[taken..];
                offset += taken as u64;
            }
        }
        let (whole_bytes, at) = (scanner.whole(), fault.unwrap_or(scanner.rest()));
        if whole_bytes == input.bytes {
            return Ok(());
        }
        let (cause, what) = match input.diagnose_tail(at)? {
            TailDamage::Torn => {
                let piece = if scanner.in_transaction() { "transaction" } else { "command" };
                (Cause::Unfinished, format!("from offset {whole_bytes} on it has no whole {piece}"))
            }
            damage => (Cause::Broken(damage), format!("at offset {at}: {damage}")),
        };
        self.end = Some(Harm { what, whole_bytes, cause });
        Ok(())
    }

    /// `whole_before`: where the annotation begins, or the transaction that it stands in.
    fn note_annotation(&mut self, line: &[u8], whole_before: u64) {
        self.annotations += 1;
        let Some(time_s) = scan::parse_stamp(line) else { return };
        let (first, last) = self.times_s.unwrap_or((time_s, time_s));
        self.times_s = Some((first.min(time_s), last.max(time_s)));
        if self.until_s.is_some_and(|until_s| time_s > until_s) {
            self.later_at.get_or_insert(whole_before);
        }
    }

    pub fn has_damaged_preamble(&self) -> bool {
        self.preamble.as_ref().is_some_and(|rdb| rdb.damage.is_some())
    }

    /// The first one behind the preamble.
    pub fn harm(&self, judged: Judged) -> Option<Harm> {
        if self.is_base && self.has_lost_beginning && self.head_damage.is_none() {
            let what = "it begins with neither an RDB nor a command".to_owned();
            return Some(Harm { what, whole_bytes: 0, cause: Cause::Broken(TailDamage::Garbage) });
        }
        let refused = self.commands.refused.as_ref().filter(|_| judged == Judged::AsByNode);
        let refused = refused.map(|refused| Harm {
            what: refused.what.clone(),
            whole_bytes: refused.whole_bytes,
            cause: Cause::Refused,
        });
        refused.or_else(|| self.end.clone())
    }

    pub fn report(&self) -> Report {
        let front = if self.preamble.is_some() { " that begins with an RDB" } else { "" };
        let kind = format!("an append-only file{front}, {}", counted(self.bytes, "byte"));
        let mut report = Report::new(&self.path, kind);
        self.preamble.iter().for_each(|rdb| rdb.describe(&mut report));
        if self.has_damaged_preamble() {
            return report;
        }
        let harm = self.harm(Judged::AsByNode);
        self.commands.describe(&mut report, harm.is_some());
        if let Some((first, last)) = self.times_s {
            report.add("times", format!("{} to {}", moment(first), moment(last)));
        }
        report.damage = harm.map(|harm| Damage::new(&harm.what, self.advice(&harm)));
        report
    }

    fn advice(&self, harm: &Harm) -> String {
        let (at, lost) = (harm.whole_bytes, counted(self.bytes - harm.whole_bytes, "byte"));
        if harm.cause == Cause::Unfinished && self.is_last {
            return format!(
                "That is what a crash leaves. A node moves these {lost} to a side file and starts, unless 'aof-load-truncated' is 'no'; \
                 'ringfort check --fix' does it now."
            );
        }
        if let Cause::Broken(damage) = harm.cause
            && let Some(remedy) = damage.remedy()
        {
            return format!("A node does not start with it. {remedy}.");
        }
        let refusal = match harm.cause {
            Cause::Refused => {
                "A node does not start with it, unless that is a name from its 'rename-command'. If another server wrote the \
                 file, have that one rewrite it (BGREWRITEAOF). Otherwise keep"
            }
            _ => "A node does not start with it. Keep",
        };
        let cut = match self.is_last {
            true => {
                format!("run 'ringfort check --fix', which gives up the {lost} from offset {at} on")
            }
            false => format!(
                "give up the {lost} from offset {at} on and all later files: cut this one (truncate -s {at} FILE), and empty those \
                 that follow it in the manifest"
            ),
        };
        format!(
            "{refusal} a copy. Then put a backup in its place, or mend that spot by hand, or {cut}."
        )
    }
}
