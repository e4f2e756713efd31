//! `ringfort cluster move-back`: undoes the key-by-key migrations that have not finished.
//!
//! An owner accepts keys only once it has closed the slot, and from then on it no longer redirects
//! clients to the keys that are still away. So this runs only on request, refuses while clients are
//! being redirected, and overwrites no key.

use std::collections::BTreeSet;
use std::time::Duration;

use ringfort_client::terminal::{counted, listed, quoted};

use super::measure;
use super::migrate::{KeyMover, Migration, has_keys};
use super::plan::{Plan, Step};
use super::session::Session;
use crate::error::{Error, Result};
use crate::members::Member;

pub const ADVICE: &str =
    "Its slot stays open. Delete or convert the key, or run 'ringfort cluster move-back'";

/// How long the owners must have redirected no client.
const QUIET: Duration = Duration::from_secs(2);

pub fn plan(session: &mut Session, is_dry_run: bool, ignores_clients: bool) -> Result<Plan> {
    let survey = session.settled()?;
    let mut plan = Plan::default();
    for owner in &survey.members {
        for (slot, target) in &owner.migrating {
            if successor(target, &survey.members).is_none_or(|it| it.id == owner.id) {
                plan.warnings.push(format!(
                    "the node that slot {slot} was moving to is gone, with any keys that it had"
                ));
                plan.steps.push(Step::Close { node: owner.clone(), slot: *slot });
            }
        }
    }
    // The owners of the slots that have keys elsewhere.
    let mut owners = Vec::new();
    for node in survey.primaries() {
        for slot in received_slots(node, &survey.members) {
            let owner = survey.members.iter().find(|it| it.owns(slot));
            let owner = owner.ok_or_else(|| Error::new(format!("slot {slot} has no owner")))?;
            let importing = vec![(slot, owner.id.clone())];
            let from = Member { slots: vec![slot], importing, ..node.clone() };
            // It may have lost its mark in a restart, and shows the keys only with it.
            if node.open_slots().all(|it| it != slot) && !is_dry_run {
                session.set_slot(node, slot, &["IMPORTING", &owner.id])?;
            }
            if has_keys(session, node, slot)? {
                owners.push(owner);
                plan.warnings.push(format!(
                    "clients do not find the keys of slot {slot} that {node} has until those arrive"
                ));
            }
            let bytes = measure::bytes(session, &[&from])?;
            plan.steps.push(Step::MoveBack(Migration::new(&from, owner, vec![slot], &bytes)));
        }
    }
    if !owners.is_empty() && !is_dry_run && !ignores_clients {
        check_no_clients(session, &owners)?;
    }
    Ok(plan)
}

/// Fails if one of `owners` is redirecting clients to keys that have moved.
fn check_no_clients(session: &mut Session, owners: &[&Member]) -> Result<()> {
    let mut redirections = || -> Result<Vec<Option<String>>> {
        let mut counts = Vec::new();
        for owner in owners {
            let errors = session.server(owner)?.info("errorstats")?;
            counts.push(errors.field("errorstat_ASK").map(str::to_owned));
        }
        Ok(counts)
    };
    let before = redirections()?;
    std::thread::sleep(QUIET);
    if redirections()? == before {
        return Ok(());
    }
    let error = Error::new(
        "clients are using an open slot, and would miss its keys until those have returned",
    );
    Err(error.and("Stop them, finish the migration with 'ringfort cluster rebalance', or use --ignore-clients"))
}

/// Returns the node `id`, or its primary if it has failed over.
fn successor<'a>(id: &str, members: &'a [Member]) -> Option<&'a Member> {
    let node = members.iter().find(|it| it.id == id)?;
    members.iter().find(|it| it.id == node.shard())
}

/// Returns the slots that `node` is importing, in its own view or in that of their owners.
fn received_slots(node: &Member, members: &[Member]) -> BTreeSet<u16> {
    let is_own = |id: &str| successor(id, members).is_some_and(|it| it.id == node.id);
    let sent = members.iter().flat_map(|it| &it.migrating).filter(|(_, id)| is_own(id));
    sent.chain(&node.importing).map(|(slot, _)| *slot).filter(|slot| !node.owns(*slot)).collect()
}

/// Moves the keys of the migration's one slot from the importing node to the owner.
pub fn run(session: &mut Session, migration: &Migration) -> Result<()> {
    let Migration { from, to, slots, .. } = migration;
    let slot = slots[0];
    let mover = KeyMover::new(session, to, slot)?;
    let was_open = session.own_view(to)?.open_slots().any(|it| it == slot);
    session.set_slot(to, slot, &["STABLE"])?;
    let conflicts = match mover.move_unless_present(session.server(from)?) {
        Err(error) if was_open && !error.is_temporary() => {
            session.set_slot(to, slot, &["MIGRATING", &from.id])?;
            return Err(error.and("The slot is open again, so clients find all its keys"));
        }
        outcome => outcome?,
    };
    if !conflicts.is_empty() {
        let error = Error::new(format!(
            "{from} and {to} both have {} of slot {slot}: {}",
            counted(conflicts.len() as u64, "key"),
            listed(conflicts.iter().map(|key| quoted(key)))
        ));
        return Err(error.and(&format!(
            "Clients get those of {to}. Delete one copy of each; on {from}, send ASKING first"
        )));
    }
    session.set_slot(from, slot, &["STABLE"])
}
