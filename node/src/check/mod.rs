//! `ringfort check`: what is in a file, what is damaged, and what to do. Also under the names of Redis's tools ([`redis_tools`]).
//!
//! Every verdict is that of the code with which a node reads the file at its start; nothing here knows a format by itself.
//! Absent: workers, rings, clients, and any change to a file but in [`repair`].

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

/// Takes the command line, the program's name first. `None`: it asks for something else than a check.
pub fn run(args: impl Iterator<Item = OsString>) -> Option<ExitCode> {
    let (tool, request) = arguments::read(args)?;
    // A library of functions may write to the log when it is loaded.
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

/// Whether the file is sound, or has been made so.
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
        complain("ringfort check: only append-only files can be cut; nothing was changed");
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
