//! Counts the commands of an AOF and finds the first one that a node would reject. Writes are
//! validated by running them on an empty database.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_apply::filter::{lost_index, validate_stored};
use ringfort_commands::handlers::dry_run::DryRun;
use ringfort_commands::table::{Command, Handler, NodeCommand, SearchCommand};
use ringfort_data::check_stored;
use ringfort_resp::args::Args;
use ringfort_resp::error::{Error, ErrorKind};
use ringfort_resp::text::number;
use ringfort_resp::{Batch, Limits, Parser};
use ringfort_search::catalog::{Catalog, Origin};
use ringfort_sort::ColdSort;
use ringfort_store::garbage;

use super::append_only::{AofDamage, DamageCause};
use super::report::{Report, listed, quoted};

/// Buffers AOF bytes and parses them into complete commands.
#[derive(Default)]
pub struct Gatherer {
    parser: Parser,
    batch: Batch,
    /// The buffered bytes of an AOF command that is not complete yet.
    begun: Vec<u8>,
    /// Whether the incomplete AOF command declares a length that extends past the end of the file.
    is_over: bool,
}

#[derive(Default)]
pub struct Commands {
    pub count: u64,
    /// The number of AOF lines read so far, as `redis-check-aof` counts them: one per length header
    /// and one per argument.
    pub lines: u64,
    /// The first well-formed command that a node would reject, which makes its startup fail.
    pub refused: Option<AofDamage>,
    by_name: BTreeMap<&'static str, u64>,
    database: u32,
    highest_database: u32,
    /// A message for each change of an index that a node ignores.
    lost_indexes: BTreeSet<String>,
    dry_run: DryRun,
    /// What this file's commands define for search.
    catalog: Catalog,
    /// The AOF offset of the open transaction's MULTI. `None` outside a transaction.
    transaction_at: Option<u64>,
    /// The name and offset of the last AOF command that remains if the file is truncated at its
    /// first error.
    last_good: Option<(&'static str, u64)>,
}

impl Gatherer {
    /// Parses the next chunk of AOF command `bytes`, and counts and validates each complete command
    /// in `commands`. An incomplete one is buffered. The chunk starts at `offset` in a file of
    /// `file_bytes` bytes.
    pub fn push(&mut self, bytes: &[u8], offset: u64, file_bytes: u64, commands: &mut Commands) {
        let begin = offset - self.begun.len() as u64;
        // A corrupt length would otherwise buffer the whole rest of the file.
        self.is_over |= self.parser.wanted() as u64 > file_bytes - begin;
        if self.is_over {
            return;
        }
        self.begun.extend_from_slice(bytes);
        self.batch.clear();
        // Ignore parse errors: the scanner is stricter than this parser and reports them.
        let (used, _) = self.parser.parse(&self.begun, &Limits::NONE, usize::MAX, &mut self.batch);
        let mut at = begin;
        for index in 0..self.batch.len() {
            commands.note(&self.batch.args(index, &self.begun), at);
            at = begin + self.batch.end(index) as u64;
        }
        self.begun.drain(..used);
    }
}

impl Commands {
    fn note(&mut self, args: &Args, at: u64) {
        self.count += 1;
        self.lines += 1 + 2 * args.len() as u64;
        let name = self.judge(args).unwrap_or_else(|reason| {
            self.refused.get_or_insert_with(|| {
                // Drop the rest of the error message, because it quotes values.
                let reason = reason.split(", with args").next().unwrap_or_default();
                let name = quoted(args.at(0));
                let what = format!("invalid command {name} at offset {at}: {reason}");
                let whole_bytes = self.transaction_at.unwrap_or(at);
                AofDamage { what, whole_bytes, cause: DamageCause::Refused }
            });
            "invalid"
        });
        *self.by_name.entry(name).or_default() += 1;
        match name {
            "multi" => self.transaction_at = Some(at),
            "exec" => self.transaction_at = None,
            _ => {}
        }
        if self.transaction_at.is_none() && self.refused.is_none() {
            self.last_good = Some((name, at));
        }
    }

    /// Validates a command from an AOF, running a write on an empty database, and records the
    /// highest database selected. Returns the command's name, or the reason a node would reject it.
    fn judge(&mut self, args: &Args) -> Result<&'static str, String> {
        let spec = validate_stored(args, self.transaction_at.is_some())?;
        self.lost_indexes.extend(lost_index(args));
        if let Some(spec) = spec {
            let checked = match spec.handler {
                Handler::Node(NodeCommand::Search(which)) => self.define(which, args),
                _ => check_stored(&Command { spec, args: *args }, &mut self.dry_run),
            };
            // Large values are freed incrementally, and there is no event loop here to do that.
            while garbage::free_some(1 << 20) {}
            checked.map_err(|error| format!("it cannot be applied: {}", error.0))?;
        }
        let name = spec.map_or("other", |spec| spec.name);
        if name == "select" {
            let database = number::int32(args.at(1)).ok().and_then(|it| u32::try_from(it).ok());
            self.database = database.ok_or("invalid database number")?;
            self.highest_database = self.highest_database.max(self.database);
        }
        Ok(name)
    }

    fn define(&mut self, which: SearchCommand, args: &Args) -> Result<(), Error> {
        if which == SearchCommand::Install {
            self.catalog = Catalog::decode(args.at(1))?;
        } else if self.database != 0 && args.is(0, "ft.create") {
            self.lost_indexes.insert(format!(
                "Ignoring the index {} in database {}, because only database 0 can have indexes",
                quoted(args.at(1)),
                self.database
            ));
        } else if which == SearchCommand::Define {
            let changed = self.catalog.change(&args.iter().collect::<Vec<_>>(), &Origin::Trusted);
            // The command may refer to an index of an earlier file.
            return changed.err().filter(|it| it.kind() != ErrorKind::State).map_or(Ok(()), Err);
        }
        Ok(())
    }

    pub fn describe(&self, report: &mut Report, is_damaged: bool) {
        let mut names: Vec<_> = self.by_name.iter().collect();
        names.cold_sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        let names = listed(names.iter().map(|(name, count)| format!("{count} {name}")));
        let all = if self.count == 0 { names } else { format!("{}: {names}", self.count) };
        report.add("commands", all);
        report.add_indexes(&self.catalog);
        report.warnings.extend(self.lost_indexes.iter().map(|loss| format!("{loss}.")));
        if self.by_name.keys().any(|name| name.starts_with("json.")) {
            // A node can still refuse one that Valkey or a Redis before 8.8 has written.
            report.add("JSON writes", "checked only for their syntax");
        }
        if let Some((name, at)) = self.last_good.filter(|_| is_damaged) {
            report.add("last valid", format!("{name} at offset {at}"));
        }
        report.warn_of_database(self.highest_database);
    }
}
