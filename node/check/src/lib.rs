//! `ringfort check`: reports the contents of a file, any damage, and how to fix it. It also runs
//! under the names of Redis's check tools ([`redis_tools`]). Given a URL, it reports what would
//! not migrate from a running server ([`live`]).
//!
//! Every result comes from the parsers that a node uses at startup; this crate implements no file
//! format itself. It uses no workers, io_uring or clients, and only [`repair`] modifies files.

mod append_only;
mod arguments;
mod commands;
mod configuration;
mod input;
mod kind;
mod late_keys;
mod live;
mod manifest;
mod nodes_conf;
mod quorum_state;
mod rdb;
mod redis_tools;
mod repair;
mod report;
mod reserved_names;

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use append_only::{AofReport, DamageCriteria};
use arguments::{CheckAction, CheckRequest, CheckTool, HELP};
use input::CheckedFile;
use kind::FileKind;
use manifest::AofFiles;
use rdb::Rdb;
use report::{Report, complain, print, say};

/// Runs the file checker (`ringfort check`, `redis-check-rdb` or `redis-check-aof`) and returns its
/// exit code. `args` includes the program name. Returns `None` if the command line does not ask for
/// a check.
pub fn run(args: impl Iterator<Item = OsString>) -> Option<ExitCode> {
    let (tool, request) = arguments::read(args)?;
    // Disable logging, because a function library may write to the log while it is loaded.
    ringfort_server::log::set_level(None);
    let is_sound = match (tool, request) {
        (CheckTool::Own, Ok(CheckRequest::Help)) => {
            print(HELP);
            true
        }
        (_, Ok(CheckRequest::Help)) => {
            say(tool.usage());
            true
        }
        (_, Ok(CheckRequest::Version)) => {
            print(&ringfort_process::version_line());
            true
        }
        (_, Ok(CheckRequest::Server(target))) => return Some(live::run(&target)),
        (CheckTool::Own, Ok(CheckRequest::Check(path, action))) => check(&path, action)
            .unwrap_or_else(|error| {
                complain(format!("ringfort check: {}", input::failure(&path, &error)));
                false
            }),
        (CheckTool::Rdb, Ok(CheckRequest::Check(path, _))) => redis_tools::check_rdb(&path),
        (CheckTool::Aof, Ok(CheckRequest::Check(path, action))) => {
            redis_tools::check_aof(&path, action)
        }
        (_, Err(wrong)) => {
            complain(wrong);
            complain(tool.usage());
            false
        }
    };
    Some(if is_sound { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Checks a file, prints the report, and truncates an AOF if `action` asks for it. Returns whether
/// the file is valid or was repaired.
fn check(path: &Path, action: CheckAction) -> io::Result<bool> {
    let path = &manifest::resolve_manifest(path)?;
    let input = CheckedFile::open(path)?;
    let until_s = action.until_s();
    let report = match reserved_names::kind_of(&input)? {
        FileKind::Manifest => return Ok(check_log(&AofFiles::of_manifest(path, until_s)?, action)),
        FileKind::AppendOnly => {
            return Ok(check_log(&AofFiles::of_one(AofReport::read(&input, until_s)?), action));
        }
        FileKind::Rdb => {
            let rdb = Rdb::read(&input)?;
            if rdb.damage.is_none() && kind::is_command(&input.piece(rdb.end)?) {
                let file = AofReport::read_after_preamble(&input, Some(rdb), until_s)?;
                return Ok(check_log(&AofFiles::of_one(file), action));
            }
            rdb.report(&input)
        }
        FileKind::NodesConf => nodes_conf::report(path)?,
        FileKind::QuorumState => quorum_state::report(path)?,
        FileKind::Configuration => configuration::report(path),
        FileKind::Users => configuration::report_users(path)?,
    };
    let is_sound = Report::show_all(&[report]);
    if action != CheckAction::Look {
        complain("ringfort check: only append-only files can be truncated; nothing was changed");
        return Ok(is_sound && action == CheckAction::Fix);
    }
    Ok(is_sound)
}

fn check_log(files: &AofFiles, action: CheckAction) -> bool {
    let is_sound = Report::show_all(&files.reports());
    if files.damage.is_some() {
        return false;
    }
    let mut files = files.files.iter();
    match action {
        CheckAction::Look => is_sound,
        CheckAction::Fix => files.all(|file| repair::fix(file, DamageCriteria::Startup)),
        CheckAction::TruncateToTimestamp(_) => {
            files.all(|file| repair::truncate_to_timestamp(file, DamageCriteria::Startup).is_some())
        }
    }
}
