//! `ringfort status`, `cluster`, `import`, `backup`, `restore` and `pod`.
//!
//! These tools are ordinary clients of Ringfort, Redis and Valkey, and use blocking sockets. Their
//! plans and results go to standard output, and their progress and errors to standard error.

// The help texts are doc comments, and their brackets mark optional parts.
#![allow(rustdoc::broken_intra_doc_links)]
#![forbid(unsafe_code)]

mod arguments;
mod backup;
mod cluster;
mod definitions;
mod deployment;
mod error;
mod import;
mod members;
mod pod;
mod progress;
mod replies;
mod server;
mod status;
mod target;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use ringfort_client::terminal::complain;

pub use backup::{Manifest, Shard};

#[derive(Parser)]
#[command(name = "ringfort", bin_name = "ringfort")]
struct CommandLine {
    #[command(subcommand)]
    tool: Tool,
}

#[derive(Subcommand)]
enum Tool {
    Status(status::StatusArguments),
    Cluster(cluster::ClusterArguments),
    Import(import::ImportArguments),
    Backup(backup::BackupArguments),
    Restore(backup::RestoreArguments),
    Pod(pod::PodArguments),
}

/// Runs the tool that the command line names, and returns its exit code. `args` includes the
/// program name. Returns `None` if the command line is for a server.
pub fn run(args: impl Iterator<Item = OsString>) -> Option<ExitCode> {
    let args: Vec<OsString> = args.collect();
    let name = args.get(1)?.to_str().filter(|name| Tool::has_subcommand(name))?;
    let tool = match CommandLine::try_parse_from(&args) {
        Ok(line) => line.tool,
        Err(help) if !help.use_stderr() => {
            let _ = help.print();
            return Some(ExitCode::SUCCESS);
        }
        // A configuration file may have a tool's name. A command line that starts a node with that
        // file is never valid for the tool.
        Err(_) if Path::new(name).metadata().is_ok_and(|file| !file.is_dir()) => return None,
        Err(error) => {
            without_credentials(&error.to_string(), &args).lines().for_each(complain);
            return Some(ExitCode::from(2));
        }
    };
    Some(run_tool(tool).unwrap_or_else(|error| {
        complain(without_credentials(&format!("ringfort {name}: {error}"), &args));
        ExitCode::FAILURE
    }))
}

fn run_tool(tool: Tool) -> error::Result<ExitCode> {
    match tool {
        Tool::Status(arguments) => return status::run(&arguments),
        Tool::Cluster(arguments) => cluster::run(&arguments)?,
        Tool::Import(arguments) => import::run(&arguments)?,
        Tool::Backup(arguments) => backup::take(&arguments)?,
        Tool::Restore(arguments) => backup::restore(&arguments)?,
        Tool::Pod(arguments) => pod::run(&arguments)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Hides the credentials of a URL that a message quotes, because it was given in the wrong place.
fn without_credentials(message: &str, args: &[OsString]) -> String {
    const PASSWORD_OPTION: &str = "password=";
    args.iter().fold(message.to_owned(), |message, arg| {
        let arg = arg.to_string_lossy();
        // Other clients take a password as an option after the host.
        let message = match arg.find(PASSWORD_OPTION).map(|at| &arg[at..]) {
            Some(option) => message.replace(option, &format!("{PASSWORD_OPTION}***")),
            None => message,
        };
        let start = arg.find("://").map_or(0, |at| at + 3);
        match arg.rfind('@').filter(|end| *end > start) {
            Some(end) => message.replace(&arg[start..=end], "***@"),
            None => message,
        }
    })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_definitions_of_the_arguments_are_consistent() {
        CommandLine::command().debug_assert();
    }

    /// Regression: a password after the host was printed.
    #[test]
    fn a_misplaced_url_is_quoted_without_its_password() {
        for url in
            ["redis://user:secret@host", "redis://host?password=secret", "host,password=secret"]
        {
            let message = without_credentials(&format!("unexpected '{url}'"), &[url.into()]);
            assert!(message.contains("host") && !message.contains("secret"), "{message}");
        }
    }
}
