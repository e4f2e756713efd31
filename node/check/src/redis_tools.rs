//! Runs the checks with the output of `redis-check-rdb` and `redis-check-aof`, for scripts that
//! parse it.
//!
//! A well-formed command that a node would reject is only a warning here. Scripts confirm `--fix`
//! automatically, and must not lose more data than they would with Redis's tool.
//!
//! Source: the output of the two tools in Redis 7.0.

use std::io;
use std::path::Path;

use super::append_only::{AofReport, DamageCriteria};
use super::arguments::CheckAction;
use super::input::{CheckedFile, failure};
use super::kind::{self, FileKind};
use super::manifest::{self, AofFiles};
use super::rdb::Rdb;
use super::repair;
use super::report::say;

pub fn check_rdb(path: &Path) -> bool {
    match CheckedFile::open(path).and_then(|input| Rdb::read(&input)) {
        Ok(rdb) => show_rdb(&rdb, &path.to_string_lossy()),
        Err(error) => cannot_open(path, &error),
    }
}

pub fn check_aof(path: &Path, action: CheckAction) -> bool {
    let read = manifest::resolve_manifest(path).and_then(|path| {
        let input = CheckedFile::open(&path)?;
        if kind::of(&input).is_ok_and(|kind| kind == FileKind::Manifest) {
            return Ok(check_manifest(&AofFiles::of_manifest(&path, action.until_s())?, action));
        }
        say("Start checking Old-Style AOF");
        let one = AofFiles::of_one(AofReport::read(&input, action.until_s())?);
        Ok(check_file(&one.files[0], "AOF", action))
    });
    read.unwrap_or_else(|error| cannot_open(path, &error))
}

fn cannot_open(path: &Path, error: &io::Error) -> bool {
    say(format!("Cannot open file {}", failure(path, error)));
    false
}

fn show_rdb(rdb: &Rdb, name: &str) -> bool {
    say(format!("[offset 0] Checking RDB file {name}"));
    let at = format!("[offset {}]", rdb.end);
    if let Some(damage) = &rdb.damage {
        say("--- RDB ERROR DETECTED ---");
        say(format!("{at} {}", damage.what));
        rdb.last_key()
            .iter()
            .for_each(|key| say(format!("[additional info] Last good key: {key}")));
        say(format!("[additional info] {}", damage.advice));
    } else {
        say(match rdb.has_checksum {
            true => format!("{at} Checksum OK"),
            false => format!("{at} RDB file was saved with checksum disabled: no check performed."),
        });
        say(format!("{at} \\o/ RDB looks OK! \\o/"));
    }
    say(format!("[info] {} keys read", rdb.keys));
    say(format!("[info] {} expires", rdb.expiring));
    say(format!("[info] {} already expired", rdb.expired));
    rdb.damage.is_none()
}

fn check_manifest(all: &AofFiles, action: CheckAction) -> bool {
    say("Start checking Multi Part AOF");
    if let Some(damage) = &all.damage {
        say("*** FATAL AOF MANIFEST FILE ERROR ***");
        say(&damage.what);
        return false;
    }
    let first_increment = all.files.iter().position(|file| !file.is_base);
    for (at, file) in all.files.iter().enumerate() {
        if file.is_base {
            let format = if file.preamble.is_some() { "RDB" } else { "RESP" };
            say(format!("Start to check BASE AOF ({format} format)."));
        } else if first_increment == Some(at) {
            say("Start to check INCR files.");
        }
        if !check_file(file, if file.is_base { "BASE AOF" } else { "INCR AOF" }, action) {
            return false;
        }
    }
    say("All AOF files and manifest are valid");
    true
}

fn check_file(file: &AofReport, label: &str, action: CheckAction) -> bool {
    let (name, size) = (&file.name, file.bytes);
    if size == 0 {
        say(format!("{label} {name} is empty"));
        return true;
    }
    if let Some(rdb) = &file.preamble {
        if !show_rdb(rdb, name) {
            say("RDB preamble of AOF file is not sane, aborting.");
            return false;
        }
        say("RDB preamble is OK, proceeding with AOF tail...");
    }
    if let Some(refused) = &file.commands.refused {
        say(format!("Warning: {}. Run 'ringfort check' for advice.", refused.what));
    }
    if action.until_s().is_some() {
        match repair::truncate_to_timestamp(file, DamageCriteria::SyntaxOnly) {
            Some(false) => {}
            outcome => return outcome.is_some(),
        }
    } else {
        let harm = file.harm(DamageCriteria::SyntaxOnly);
        harm.iter().for_each(|harm| say(format!("AOF {name} format error: {}", harm.what)));
        let whole = harm.as_ref().map_or(size, |harm| harm.whole_bytes);
        let (line, lost) = (1 + file.commands.lines + file.annotations, size - whole);
        say(format!(
            "AOF analyzed: filename={name}, size={size}, ok_up_to={whole}, ok_up_to_line={line}, diff={lost}"
        ));
        if harm.is_some() && action == CheckAction::Fix {
            return repair::fix(file, DamageCriteria::SyntaxOnly);
        } else if harm.is_some() {
            say(format!("AOF {name} is not valid. Use the --fix option to try fixing it."));
            return false;
        }
    }
    say(format!("{label} {name} is valid"));
    true
}
