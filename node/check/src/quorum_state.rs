//! Reports the member ID, terms and membership stored in a `quorum-state-file`.

use std::io;
use std::path::Path;

use ringfort_config::read_file;
use ringfort_replication::synchronous::{MemberSet, State};

use super::report::{Damage, Report};

const ADVICE: &str = "A node does not start with this file. Delete it, and the node joins its \
                      shard as a new member. If it was the primary, promote another member first. \
                      Never restore a copy, which lacks later promises.";

pub fn report(path: &Path) -> io::Result<Report> {
    let mut report = Report::new(path, "quorum state (quorum-state-file)");
    let bytes = read_file(path)?;
    let text = str::from_utf8(&bytes).map_err(|error| error.to_string());
    match text.and_then(|text| State::from_file(text).map_err(|error| error.to_string())) {
        Ok(state) => describe(&state, &mut report),
        Err(error) => report.damage = Some(Damage::new(error, ADVICE)),
    }
    Ok(report)
}

fn describe(state: &State, report: &mut Report) {
    report.add("this node", state.id);
    let Some(shard) = state.shard else {
        return report.add("shard", "none; the node replicates asynchronously");
    };
    report.add("shard", shard);
    report.add("terms", format!("current {}, log {}", state.term.counter, state.log_term.counter));
    if let Some(membership) = &state.membership {
        report.add_all("members", member_lines(&membership.current));
        report.add_all("changing to", membership.next.iter().flat_map(member_lines));
    }
    let shutdown = state.seal.map(|(_, offset)| format!("clean, at offset {offset}"));
    let shutdown = shutdown.as_deref();
    report.add("shutdown", shutdown.unwrap_or("not recorded; the node runs, or stopped unsaved"));
}

fn member_lines(set: &MemberSet) -> impl Iterator<Item = String> {
    let members = set.members().iter().map(|it| format!("{} at {}", it.id, it.address));
    members.chain([format!("(K = {})", set.k())])
}
