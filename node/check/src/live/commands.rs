//! Reports the commands that the server has run and that the command table lacks.

use ringfort_client::{Connection, Failure, attribute, text};
use ringfort_commands::table::ProcessRole;
use ringfort_commands::table::lookup::lookup_full;
use ringfort_sort::ColdSort;

use super::findings::Findings;
use crate::report::counted;

pub fn check(server: &mut Connection, findings: &mut Findings) -> Result<(), Failure> {
    let info = server.info("commandstats")?;
    let calls_of = |(field, stats): (&str, &str)| {
        let calls: u64 = attribute(stats, "calls")?.parse().ok()?;
        // A command whose calls were all rejected is listed too.
        (calls > 0).then_some((field.strip_prefix("cmdstat_")?.to_lowercase(), calls))
    };
    let mut used: Vec<(String, u64)> = info.fields().filter_map(calls_of).collect();
    used.cold_sort();
    let lacking: Vec<_> = used.iter().filter(|(name, _)| is_lacking(name)).collect();
    findings.add("commands", format!("{} in use, {} unsupported", used.len(), lacking.len()));
    for (name, calls) in lacking {
        let shown =
            format!("{} ({})", name.to_uppercase().replace('|', " "), counted(*calls, "call"));
        if is_administrative(server, name)? {
            findings.warn(format!("The administrative command {shown} is not supported."));
        } else {
            findings.block(format!("The command {shown} is not supported."));
        }
    }
    Ok(())
}

fn is_lacking(name: &str) -> bool {
    // Redis has subcommands where Ringfort's FT.CURSOR and FT.CONFIG have arguments.
    let name = name.split_once('|').filter(|_| name.starts_with("ft.")).map_or(name, |it| it.0);
    // Only the nodes of a cluster send these to each other.
    let is_internal = name.starts_with("_ft.") || name.starts_with("search.cluster");
    !is_internal && lookup_full(ProcessRole::OfData, name.as_bytes()).is_none()
}

/// Whether the command is for operators and other nodes, not for applications. If the server does
/// not say, the command counts as an application's.
fn is_administrative(server: &mut Connection, name: &str) -> Result<bool, Failure> {
    if name.ends_with("|help") {
        return Ok(true);
    }
    let replies = server.pipeline(&[vec![b"COMMAND", b"INFO", name.as_bytes()]])?;
    let flags = replies[0].members().first().and_then(|command| command.members().get(2));
    Ok(flags.is_some_and(|flags| flags.members().iter().any(|flag| text(flag) == "admin")))
}
