//! `ringfort check`: reports the contents of a file, any damage, and how to fix it. It also runs
//! under the names of Redis's check tools ([`redis_tools`]).
//!
//! Every result comes from the parsers that a node uses at startup; this module implements no file
//! format itself. It uses no workers, io_uring or clients, and only [`repair`] modifies files.

mod append_only;
mod arguments;
mod commands;
mod configuration;
mod input;
mod kind;
mod manifest;
mod nodes_conf;
mod rdb;
mod redis_tools;
mod repair;
mod report;
mod reserved_names;

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use append_only::{AppendOnly, Judged};
use arguments::{Action, HELP, Request, Tool};
use input::Input;
use kind::Kind;
use manifest::Files;
use rdb::Rdb;
use report::{Report, complain, print, say};

/// Runs a check and returns its exit code. `args` includes the program name. Returns `None` if the
/// command line does not ask for a check.
pub fn run(args: impl Iterator<Item = OsString>) -> Option<ExitCode> {
    let (tool, request) = arguments::read(args)?;
    // Disable logging, because a function library may write to the log while it is loaded.
    ringfort_server::log::set_level(None);
    let is_sound = match (tool, request) {
        (Tool::Own, Ok(Request::Help)) => {
            print(HELP);
            true
        }
        (_, Ok(Request::Help)) => {
            say(tool.usage());
            true
        }
        (_, Ok(Request::Version)) => {
            print(&crate::startup::version_line());
            true
        }
        (Tool::Own, Ok(Request::Check(path, action))) => {
            check(&path, action).unwrap_or_else(|error| {
                complain(format!("ringfort check: {}", input::failure(&path, &error)));
                false
            })
        }
        (Tool::Rdb, Ok(Request::Check(path, _))) => redis_tools::check_rdb(&path),
        (Tool::Aof, Ok(Request::Check(path, action))) => redis_tools::check_aof(&path, action),
        (_, Err(wrong)) => {
            complain(wrong);
            complain(tool.usage());
            false
        }
    };
    Some(if is_sound { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Checks a file and prints the report. Returns whether the file is valid or was repaired.
fn check(path: &Path, action: Action) -> io::Result<bool> {
    let path = &manifest::in_place_of_folder(path)?;
    let input = Input::open(path)?;
    let until_s = action.until_s();
    let report = match reserved_names::kind_of(&input)? {
        Kind::Manifest => return Ok(check_log(&Files::of_manifest(path, until_s)?, action)),
        Kind::AppendOnly => {
            return Ok(check_log(&Files::of_one(AppendOnly::read(&input, until_s)?), action));
        }
        Kind::Rdb => {
            let rdb = Rdb::read(&input)?;
            if rdb.damage.is_none() && kind::is_command(&input.piece(rdb.end)?) {
                let file = AppendOnly::read_behind(&input, Some(rdb), until_s)?;
                return Ok(check_log(&Files::of_one(file), action));
            }
            rdb.report(&input)
        }
        Kind::NodesConf => nodes_conf::report(path)?,
        Kind::Configuration => configuration::report(path),
        Kind::Users => configuration::report_users(path)?,
    };
    let is_sound = Report::show_all(&[report]);
    if action != Action::Look {
        complain("ringfort check: only append-only files can be truncated; nothing was changed");
        return Ok(is_sound && action == Action::Fix);
    }
    Ok(is_sound)
}

fn check_log(files: &Files, action: Action) -> bool {
    let is_sound = Report::show_all(&files.reports());
    if files.damage.is_some() {
        return false;
    }
    match action {
        Action::Look => is_sound,
        Action::Fix => files.files.iter().all(|file| repair::fix(file, Judged::AsByNode)),
        Action::GoBack(_) => {
            files.files.iter().all(|file| repair::go_back(file, Judged::AsByNode).is_some())
        }
    }
}
