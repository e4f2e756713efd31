//! `ringfort cluster move-back`: undoes the key-by-key migrations that have not finished.
//!
//! An owner accepts keys only once it has closed the slot, and from then on it no longer redirects
//! clients to the keys that are still away. So this runs only on request, and never overwrites a key.

use ringfort_client::terminal::{counted, listed, quoted};
use ringfort_sort::ColdSort;

use super::migrate::{KeyMover, has_keys};
use super::plan::{Plan, Step};
use super::session::Session;
use crate::error::{Error, Result};
use crate::members::Member;

pub const ADVICE: &str =
    "Its slot stays open. Delete or convert the key, or run 'ringfort cluster move-back'";

pub fn plan(session: &mut Session) -> Result<Plan> {
    let survey = session.settled()?;
    let mut plan = Plan::default();
    for node in &survey.members {
        let migrating = node.migrating.iter().map(|(slot, _)| *slot);
        plan.steps.extend(migrating.map(|slot| Step::Close { node: node.clone(), slot }));
    }
    for node in &survey.members {
        for (slot, _) in &node.importing {
            let owner = survey.members.iter().find(|it| it.owns(*slot));
            let owner = owner.ok_or_else(|| Error::new(format!("slot {slot} has no owner")))?;
            if has_keys(session, node, *slot)? {
                plan.warnings.push(format!(
                    "clients do not find the keys of slot {slot} that {node} has until those arrive"
                ));
            }
            plan.steps.push(Step::MoveBack { from: node.clone(), to: owner.clone(), slot: *slot });
        }
    }
    // Each slot's keys must follow its closing at once.
    plan.steps.cold_sort_by_key(|step| match step {
        Step::Close { slot, .. } => (*slot, 0),
        Step::MoveBack { slot, .. } => (*slot, 1),
        _ => unreachable!("this plan has no other steps"),
    });
    Ok(plan)
}

/// Moves the keys of `slot` from the importing node to the owner, and ends the import.
pub fn run(session: &mut Session, from: &Member, to: &Member, slot: u16) -> Result<()> {
    let conflicts = KeyMover::new(session, to, slot)?.move_unless_present(session.server(from)?)?;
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
    session.server(from)?.call(&["CLUSTER", "SETSLOT", &slot.to_string(), "STABLE"]).map(drop)
}
