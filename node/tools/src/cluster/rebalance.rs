//! Plans which slots to move, for `ringfort cluster rebalance` and `remove`.

use std::ffi::OsStr;
use std::time::Duration;

use clap::{Args, ValueEnum};
use ringfort_client::terminal::counted;
use ringfort_client::{AccessOptions, Address, Endpoint};
use ringfort_cluster::balance::{self, SlotLoad, Transfer};
use ringfort_resp::slot::SLOTS;
use ringfort_sort::ColdSort;

use super::measure;
use super::migrate::{self, Migration};
use super::plan::{Plan, Step};
use super::session::{Session, Survey};
use crate::error::{Error, Result};
use crate::members::{Member, named};

#[derive(Args)]
pub struct Goal {
    /// What to balance
    #[arg(long, value_enum, default_value_t = Measure::Slots)]
    by: Measure,
    /// The share of a node's shard, relative to the default of 1; 0 moves all its slots away
    #[arg(long, value_name = "NODE=WEIGHT", value_parser = parse_weight)]
    weight: Vec<(Address, f64)>,
    /// Move nothing if all shards are this close to their shares [default: 0 for slots, else 5]
    #[arg(long, value_name = "PERCENT")]
    threshold: Option<u8>,
    /// How long to measure the load
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    interval: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Measure {
    /// The number of slots
    Slots,
    /// The memory of the keys, estimated from a sample in each slot
    Memory,
    /// The CPU time of commands; needs 'cluster-slot-stats-enabled yes'
    Load,
}

fn parse_weight(text: &str) -> Result<(Address, f64), String> {
    let (node, weight) = text.rsplit_once('=').ok_or("expected NODE=WEIGHT")?;
    let weight = balance::parse_weight(weight).ok_or("a weight is a number from 0 to 1000000")?;
    Ok((Endpoint::parse(OsStr::new(node), &AccessOptions::default())?.address, weight))
}

pub fn plan(session: &mut Session, goal: &Goal) -> Result<Plan> {
    let mut survey = session.settled()?;
    if survey.members.iter().all(|it| it.slots.is_empty()) {
        return Err(Error::new(format!(
            "{} is not in a cluster that has slots",
            survey.members[0]
        )));
    }
    let primaries: Vec<&Member> = survey.primaries().collect();
    let weights = weights(&survey, &primaries, goal)?;
    let bytes = measure::bytes(session, &primaries)?;
    let costs = match goal.by {
        Measure::Slots => vec![1; SLOTS],
        Measure::Memory => bytes.clone(),
        Measure::Load => {
            measure::load(session, &primaries, Duration::from_secs(goal.interval.into()))?
        }
    };
    let threshold = goal.threshold.unwrap_or(if goal.by == Measure::Slots { 0 } else { 5 });
    let mut steps = finish_open_slots(session, &mut survey, &bytes)?;
    let primaries: Vec<&Member> = survey.primaries().collect();
    let transfers = balance::rebalance(
        &loads(&primaries, &costs, &bytes),
        &weights,
        f64::from(threshold) / 100.0,
    );
    steps.extend(migrations(&primaries, transfers, &bytes));
    let warnings = unowned_slots_warning(&survey).into_iter().collect();
    Ok(Plan { steps, warnings, ..Plan::default() })
}

/// Only slots that have an owner are balanced, so a cluster that is down for lack of the others
/// stays down. That is not an error, because partial coverage can be intended.
fn unowned_slots_warning(survey: &Survey) -> Option<String> {
    let owned: usize = survey.members.iter().map(|member| member.slots.len()).sum();
    if owned >= SLOTS {
        return None;
    }
    Some(format!(
        "no node owns {}; to assign all slots, run 'ringfort cluster create' with every shard (as PRIMARY,REPLICA,...) and a new node",
        counted((SLOTS - owned) as u64, "slot")
    ))
}

fn weights(survey: &Survey, primaries: &[&Member], goal: &Goal) -> Result<Vec<f64>> {
    let (members, mut weights) = (survey.all(), vec![1.0; primaries.len()]);
    for (name, weight) in &goal.weight {
        let nodes = named(&members, name);
        let shard =
            primaries.iter().position(|primary| nodes.iter().any(|it| it.shard() == primary.id));
        let unknown = || Error::new(format!("{name} is not in any shard of the cluster"));
        let shard = shard.ok_or_else(unknown)?;
        // A primary that gives away its last slot becomes a replica of the receiver. A second run
        // must not drain that shard too.
        if *weight > 0.0 || nodes.iter().any(|it| it.id == primaries[shard].id) {
            weights[shard] = *weight;
        }
    }
    if weights.iter().all(|weight| *weight == 0.0) {
        return Err(Error::new("at least one shard needs a weight above 0"));
    }
    Ok(weights)
}

/// `costs` and `bytes` are indexed by slot.
pub fn loads(primaries: &[&Member], costs: &[u64], bytes: &[u64]) -> Vec<SlotLoad> {
    let mut loads = Vec::new();
    for (shard, primary) in primaries.iter().enumerate() {
        let load = |slot: &u16| SlotLoad {
            slot: *slot,
            shard,
            cost: costs[usize::from(*slot)],
            bytes: bytes[usize::from(*slot)],
        };
        loads.extend(primary.slots.iter().map(load));
    }
    loads
}

pub fn migrations(
    primaries: &[&Member],
    transfers: Vec<Transfer>,
    bytes: &[u64],
) -> impl Iterator<Item = Step> {
    transfers.into_iter().map(|it| {
        Step::Migrate(Migration::new(primaries[it.from], primaries[it.to], it.slots, bytes))
    })
}

/// Returns the steps that complete interrupted key-by-key migrations, and changes the owners in
/// `survey` accordingly.
pub fn finish_open_slots(
    session: &mut Session,
    survey: &mut Survey,
    bytes: &[u64],
) -> Result<Vec<Step>> {
    let (mut steps, members) = (Vec::new(), survey.members.clone());
    let mut open: Vec<u16> = members.iter().flat_map(Member::open_slots).collect();
    open.cold_sort();
    open.dedup();
    for slot in open {
        let owner = members.iter().position(|it| it.owns(slot));
        let target = owner.and_then(|owner| {
            let (_, id) = members[owner].migrating.iter().find(|(it, _)| *it == slot)?;
            members.iter().position(|it| it.id == *id && it.primary.is_none())
        });
        for (at, node) in
            members.iter().enumerate().filter(|(_, it)| it.open_slots().any(|it| it == slot))
        {
            if target.is_some() && [owner, target].contains(&Some(at)) {
                continue;
            }
            // Only an operator can tell whether such keys are newer than the owner's.
            if owner == Some(at) || migrate::has_keys(session, node, slot)? {
                return Err(Error::new(format!(
                    "slot {slot} is open on {node}, but not as part of a migration that can continue; run 'ringfort cluster move-back'"
                )));
            }
            steps.push(Step::Close { node: node.clone(), slot });
        }
        if let Some((from, to)) = owner.zip(target) {
            steps.push(Step::Migrate(Migration::new(
                &members[from],
                &members[to],
                vec![slot],
                bytes,
            )));
            survey.members[from].slots.retain(|it| *it != slot);
            survey.members[to].slots.push(slot);
            survey.members[to].slots.cold_sort();
        }
    }
    Ok(steps)
}
