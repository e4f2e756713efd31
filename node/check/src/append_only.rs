//! Reads one AOF: its RDB preamble if it has one, its commands, and any bytes after the last
//! complete command.

use std::io;
use std::path::PathBuf;

use ringfort_replication::append_only::damage::{self, TailDamage};
use ringfort_replication::append_only::{ScannedBytes, Scanner, checkpoints, scan};

use super::commands::{Commands, Gatherer};
use super::input::CheckedFile;
use super::rdb::Rdb;
use super::report::{Damage, Report, counted, moment};

pub struct AofReport {
    pub path: PathBuf,
    /// The name of the checked AOF file, as given in the manifest or on the command line.
    pub name: String,
    pub bytes: u64,
    /// Whether no later AOF file in the manifest depends on this one, so that it may be truncated.
    pub is_last: bool,
    /// Whether this is a base file. The single AOF of a server before Redis 7.0 counts as one.
    pub is_base: bool,
    pub preamble: Option<Rdb>,
    pub commands: Commands,
    pub annotations: u64,
    /// Whether this file or an earlier one has the checkpoints of a synchronous member.
    pub is_of_member: bool,
    /// The Unix time in seconds given to `--truncate-to-timestamp`, or `None` without that option.
    pub until_s: Option<i64>,
    /// The AOF offset of the first write after the `--truncate-to-timestamp` time, if there is one.
    pub later_at: Option<u64>,
    /// The earliest and latest timestamp annotations in the AOF, in Unix seconds. `None` if it has
    /// none.
    pub times_s: Option<(i64, i64)>,
    has_invalid_start: bool,
    /// Why the AOF is damaged, if the file's first bytes reveal a cause.
    head_damage: Option<TailDamage>,
    end: Option<AofDamage>,
}

/// The criteria by which an AOF counts as damaged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DamageCriteria {
    Startup,
    /// Only malformed RESP counts as damage, as in `redis-check-aof`.
    SyntaxOnly,
}

/// The first error in the commands of an AOF.
#[derive(Clone)]
pub struct AofDamage {
    pub what: String,
    /// The length in bytes of the AOF's valid prefix, before the first error.
    pub whole_bytes: u64,
    pub cause: DamageCause,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DamageCause {
    /// The AOF ends in a write that a crash interrupted.
    Unfinished,
    /// The AOF has unparsable bytes that are not an interrupted write. Holds the diagnosis.
    Broken(TailDamage),
    Refused,
}

impl AofReport {
    pub fn read(input: &CheckedFile, until_s: Option<i64>) -> io::Result<AofReport> {
        let has_preamble = scan::begins_with_rdb(&input.piece(0)?);
        let preamble = has_preamble.then(|| Rdb::read(input)).transpose()?;
        AofReport::read_after_preamble(input, preamble, until_s)
    }

    pub fn read_after_preamble(
        input: &CheckedFile,
        preamble: Option<Rdb>,
        until_s: Option<i64>,
    ) -> io::Result<AofReport> {
        let from = preamble.as_ref().map_or(0, |rdb| rdb.end);
        let file_name = input.path.file_name().unwrap_or_default().to_string_lossy();
        let mut file = AofReport {
            path: input.path.clone(),
            name: input.path.display().to_string(),
            bytes: input.bytes,
            is_last: true,
            is_base: !file_name.contains(".incr."),
            preamble,
            commands: Commands::default(),
            annotations: 0,
            is_of_member: false,
            until_s,
            later_at: None,
            times_s: None,
            has_invalid_start: scan::has_invalid_start(&input.piece(0)?),
            head_damage: damage::identify(&input.piece(0)?),
            end: None,
        };
        if !file.has_damaged_preamble() {
            file.scan(input, from)?;
        }
        Ok(file)
    }

    fn scan(&mut self, input: &CheckedFile, mut offset: u64) -> io::Result<()> {
        let (mut scanner, mut gatherer) = (Scanner::new(offset), Gatherer::default());
        let mut fault = None;
        while offset < input.bytes && fault.is_none() {
            let piece = input.piece(offset)?;
            let mut rest = &piece[..];
            while !rest.is_empty() {
                let whole_before = scanner.whole();
                let taken = match scanner.next(rest) {
                    Ok(ScannedBytes::Commands(bytes)) => {
                        gatherer.push(&rest[..bytes], offset, input.bytes, &mut self.commands);
                        bytes
                    }
                    Ok(ScannedBytes::Annotation(bytes, line)) => {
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
                (DamageCause::Unfinished, format!("incomplete {piece} at offset {whole_bytes}"))
            }
            damage => (DamageCause::Broken(damage), format!("at offset {at}: {damage}")),
        };
        self.end = Some(AofDamage { what, whole_bytes, cause });
        Ok(())
    }

    /// Counts an AOF annotation line. If it is a timestamp, updates the file's time range, and
    /// records `whole_before` as the truncation point if it is the first one after the
    /// `--truncate-to-timestamp` time. `whole_before` is the offset of the annotation, or of the
    /// transaction that contains it.
    fn note_annotation(&mut self, line: &[u8], whole_before: u64) {
        self.annotations += 1;
        self.is_of_member |= checkpoints::is_part_of_checkpoint(line);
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

    /// Returns the AOF's first error after the RDB preamble, or `None` if the commands are valid.
    /// `judged` selects whether a well-formed command that startup would reject counts as an error.
    pub fn harm(&self, judged: DamageCriteria) -> Option<AofDamage> {
        if self.is_base && self.has_invalid_start && self.head_damage.is_none() {
            let what = "the file starts with neither an RDB nor a command".to_owned();
            let cause = DamageCause::Broken(TailDamage::Garbage);
            return Some(AofDamage { what, whole_bytes: 0, cause });
        }
        let refused = self.commands.refused.as_ref().filter(|_| judged == DamageCriteria::Startup);
        refused.or(self.end.as_ref()).cloned()
    }

    pub fn report(&self) -> Report {
        let front = if self.preamble.is_some() { " with an RDB preamble" } else { "" };
        let kind = format!("an append-only file{front}, {}", counted(self.bytes, "byte"));
        let mut report = Report::new(&self.path, kind);
        self.preamble.iter().for_each(|rdb| rdb.describe(&mut report));
        if self.has_damaged_preamble() {
            return report;
        }
        let harm = self.harm(DamageCriteria::Startup);
        self.commands.describe(&mut report, harm.is_some());
        if let Some((first, last)) = self.times_s {
            report.add("timestamps", format!("{} to {}", moment(first), moment(last)));
        }
        report.damage = harm.map(|harm| Damage::new(&harm.what, self.advice(&harm)));
        report
    }

    fn advice(&self, harm: &AofDamage) -> String {
        let (at, lost) = (harm.whole_bytes, counted(self.bytes - harm.whole_bytes, "byte"));
        if harm.cause == DamageCause::Unfinished && self.is_last {
            return format!(
                "This is typical after a crash. At startup a node moves these {lost} to a side \
                 file, unless 'aof-load-truncated' is 'no'. Run 'ringfort check --fix' to do \
                 that now."
            );
        }
        if let DamageCause::Broken(damage) = harm.cause
            && let Some(remedy) = damage.remedy()
        {
            return format!("A node does not start with this file. {remedy}.");
        }
        let refusal = match harm.cause {
            DamageCause::Refused => {
                "A node does not start with this file, unless its 'rename-command' defines that \
                 name. If another server wrote the file, run BGREWRITEAOF on that server. \
                 Otherwise keep"
            }
            _ => "A node does not start with this file. Keep",
        };
        let cut = match self.is_last {
            true => {
                format!("run 'ringfort check --fix', which discards the {lost} from offset {at} on")
            }
            false => format!(
                "discard the {lost} from offset {at} on and all later files: truncate this file \
                 (truncate -s {at} FILE) and empty the files that follow it in the manifest"
            ),
        };
        format!("{refusal} a copy. Then restore a backup, repair the damage by hand, or {cut}.")
    }
}
