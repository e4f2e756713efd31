//! `ringfort status`: finds the members of a deployment, and reports their problems and events.
//!
//! It changes nothing. Whatever goes wrong with a member is a finding, and not an error.

mod checks;
mod fleet;
mod probe;
mod report;
mod shards;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use fleet::Fleet;
use probe::Prober;
pub use probe::node_problems;
use report::Report;
use ringfort_health::Severity;

use crate::arguments::{AccessArguments, password};
use crate::error::Result;

/// Show the problems, members and latest events of a deployment
///
/// It starts at any node, sentinel or proxy of Ringfort, Redis or Valkey, and connects to every
/// address that the members report. The exit status is 0 without problems, 3 if there are only risks,
/// and 4 during an outage.
#[derive(Args)]
#[command(arg_required_else_help = true)]
pub struct StatusArguments {
    /// HOST:PORT, or a redis:// or rediss:// URL, whose credentials apply to all members
    url: OsString,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// How many of the latest events to show
    #[arg(long, value_name = "COUNT", default_value_t = 10)]
    events: u32,
    /// How long to wait for each member
    #[arg(long, value_name = "SECONDS", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
    timeout: u32,
    #[command(flatten)]
    access: AccessArguments,
    /// The sentinels' ACL user, if they have their own password
    #[arg(long, value_name = "NAME")]
    sentinel_user: Option<OsString>,
    /// Read the sentinels' own password from this file [default: $SENTINEL_AUTH]
    #[arg(long, value_name = "FILE")]
    sentinel_password_file: Option<PathBuf>,
}

pub fn run(arguments: &StatusArguments) -> Result<ExitCode> {
    let endpoint = arguments.access.endpoint(&arguments.url)?;
    let timeout = Duration::from_secs(arguments.timeout.into());
    let access = endpoint.access.with_timeout(timeout);
    let user = arguments.sentinel_user.clone().map(OsString::into_vec);
    let password = password(arguments.sentinel_password_file.as_deref(), "SENTINEL_AUTH")?;
    let sentinel_access = password.map(|it| access.with_credentials(user, Some(it.into_vec())));
    let prober = Prober { access, sentinel_access, timeout, events: arguments.events };
    let fleet = Fleet::discover(endpoint.address, prober);
    let report = Report::new(&fleet, checks::findings(&fleet), arguments.events as usize);
    if arguments.json {
        report.print_json();
    } else {
        report.print();
    }
    Ok(match report.worst() {
        None => ExitCode::SUCCESS,
        Some(Severity::Risk) => ExitCode::from(3),
        Some(Severity::Outage) => ExitCode::from(4),
    })
}
