//! `ringfort cluster check`: lists the shards, and whatever is wrong with the cluster.

use indicatif::HumanBytes;
use ringfort_client::terminal::{counted, listed};
use ringfort_health::{Check, Problem, Severity};
use ringfort_resp::slot::SLOTS;
use ringfort_sort::ColdSort;

use super::placement::shared_hosts;
use super::session::Session;
use crate::error::{Error, Result, retry};
use crate::members::Member;
use crate::progress::report;
use crate::server::{LibraryList, Server};
use crate::status::node_problems;

pub fn run(session: &mut Session) -> Result<()> {
    let survey = retry(session.wait, || session.survey())?;
    let mut problems: Vec<String> = survey.obstacles.iter().map(Error::to_string).collect();
    problems.extend(
        survey
            .absent
            .iter()
            .filter(|(it, _)| it.slots.is_empty())
            .map(|(_, error)| error.to_string()),
    );
    let mut warnings = shared_hosts(&survey.members);
    let mut primaries: Vec<&Member> = survey.primaries().collect();
    primaries.cold_sort_by_key(|it| it.slots.first().copied().unwrap_or(u16::MAX));
    warnings.extend(other_libraries(session, &primaries)?);
    for primary in primaries {
        let server = session.server(primary)?;
        let keys = counted(server.info("keyspace")?.keys_by_database().values().sum(), "key");
        let memory = HumanBytes(server.info("memory")?.number("used_memory"));
        let replicas = survey.members.iter().filter(|it| it.primary.as_ref() == Some(&primary.id));
        let (slots, names) = (
            counted(primary.slots.len() as u64, "slot"),
            listed(replicas.clone().map(Member::to_string)),
        );
        report(format!("{primary}: {slots}, {keys}, {memory}, replicas: {names}"));
        if primary.slots.is_empty() {
            warnings.push(format!("{primary} has no slots"));
        } else if replicas.count() == 0 {
            warnings.push(format!("{primary} has no replica"));
        }
    }
    for member in &survey.members {
        problems.extend(member.open_slots().map(|slot| format!("slot {slot} is open on {member}")));
        let states = [session.check_synced(member), session.check_serving(member)];
        problems.extend(states.into_iter().filter_map(Result::err).map(|error| error.to_string()));
        for problem in own_problems(session, member) {
            let list =
                if problem.severity == Severity::Outage { &mut problems } else { &mut warnings };
            list.push(format!("{member} {}. {}", problem.text, problem.check.remedy()));
        }
    }
    let unowned = SLOTS.saturating_sub(survey.all().iter().map(|it| it.slots.len()).sum());
    if unowned > 0 {
        problems.push(format!("no node owns {}", counted(unowned as u64, "slot")));
    }
    warnings.iter().for_each(|warning| report(format!("Warning: {warning}")));
    problems.iter().for_each(|problem| report(format!("Problem: {problem}")));
    if !problems.is_empty() {
        return Err(Error::new(format!("found {}", counted(problems.len() as u64, "problem"))));
    }
    report("All slots are served, and all nodes agree");
    Ok(())
}

/// Returns the problems that `ringfort status` finds on a node, without those reported above.
fn own_problems(session: &mut Session, member: &Member) -> Vec<Problem> {
    const REPORTED: [Check; 3] = [Check::ClusterDown, Check::LinkDown, Check::FullSync];
    let found = session.server(member).and_then(|server| server.with(node_problems));
    let mut found = found
        .unwrap_or_else(|error| vec![Check::Unchecked.risk(format!("cannot be checked: {error}"))]);
    found.retain(|problem| !REPORTED.contains(&problem.check));
    found
}

/// Returns a warning for each primary with slots whose function libraries are not the first one's.
fn other_libraries(session: &mut Session, primaries: &[&Member]) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for primary in primaries.iter().filter(|it| !it.slots.is_empty()) {
        match session.server(primary).and_then(Server::libraries) {
            Ok(LibraryList::Listed(libraries)) => found.push((primary, libraries)),
            Ok(LibraryList::Unsupported) => found.push((primary, Default::default())),
            Ok(LibraryList::Refused(error)) => {
                return Ok(vec![format!("functions are not compared: {error}")]);
            }
            // The check of its state reports that.
            Err(error) if error.is_temporary() => {}
            Err(error) => return Err(error),
        }
    }
    let Some(((first, expected), others)) = found.split_first() else { return Ok(Vec::new()) };
    let differing = others.iter().filter(|(_, libraries)| libraries != expected);
    Ok(differing.map(|(it, _)| format!("{it} has other function libraries than {first}")).collect())
}
