//! Plans `ringfort cluster remove`.
//!
//! A shard that loses all its members is drained. In any other, a remaining replica takes over.
//! Nodes are reset before they are forgotten, because a second run can find only those that the
//! cluster still knows.

use ringfort_client::{Address, attribute};
use ringfort_cluster::balance;
use ringfort_resp::slot::SLOTS;
use ringfort_sort::ColdSort;

use super::measure;
use super::plan::{Plan, Step, not_reset};
use super::rebalance::{finish_open_slots, loads, migrations};
use super::session::{Session, Survey};
use crate::error::{Error, Result, retry};
use crate::members::{Member, named};
use crate::server::{Server, integer};

pub fn plan(
    session: &mut Session,
    names: &[Address],
    keeps_named: bool,
    ignores_unknown: bool,
) -> Result<Plan> {
    let view = find_cluster(session, if keeps_named { names } else { &[] })?;
    let leaving = choose(session, &view, names, keeps_named, ignores_unknown)?;
    if leaving.is_empty() {
        return Ok(Plan::default());
    }
    let leaves = |node: &Member| leaving.contains(&node.id);
    let mut survey = session.settled()?;
    let staying = survey.members.iter().find(|it| !leaves(it)).ok_or_else(no_shard_left)?;
    let seed = session.server(staying)?.address.clone();
    session.use_seed(&seed);

    for primary in survey.primaries().filter(|it| leaves(it)) {
        retry(session.wait, || check_no_stranded_keys(session, primary, &survey.members))?;
    }

    let mut plan = Plan::default();
    // The primary of each shard that stays, by the ID of its current one.
    let mut successors: Vec<(String, Member)> = Vec::new();
    let mut quorum_steps = Vec::new();
    for primary in survey.primaries() {
        let remaining: Vec<&Member> =
            survey.members.iter().filter(|it| it.shard() == primary.id && !leaves(it)).collect();
        if let Some((absent, _)) = survey
            .absent
            .iter()
            .find(|(it, _)| it.shard() == primary.id && !leaves(it) && remaining.is_empty())
        {
            return Err(Error::new(format!(
                "{absent} would have to take over from {primary}, but is unavailable"
            )));
        }
        if remaining.is_empty() {
            continue;
        }
        let mut successor = primary;
        if survey.all().iter().any(|it| it.shard() == primary.id && leaves(it)) {
            let full_copies = with_all_data(session, primary, &remaining)?;
            check_quorum(session, primary, full_copies.len())?;
            if leaves(primary) {
                successor = choose_successor(primary, &full_copies)?;
            }
            if remaining.len() == 1 {
                plan.warnings.push(format!("{successor} will have no replica"));
            }
        }
        for (node, _) in survey.absent.iter().filter(|(node, _)| leaves(node)) {
            if let Some(id) = retry(session.wait, || disconnected_id(session, primary, node))? {
                let node = node.clone();
                quorum_steps.push(Step::ForgetInQuorum { node, primary: successor.clone(), id });
            }
        }
        successors.push((primary.id.clone(), successor.clone()));
    }
    plan.steps =
        drain(session, &mut survey, |primary| successors.iter().all(|(id, _)| *id != primary.id))?;
    let last_drained = plan.steps.iter().rev().find_map(|step| match step {
        Step::Migrate(migration) => Some(migration.from.clone()),
        _ => None,
    });
    plan.steps.extend(last_drained.map(|node| Step::AwaitClients { node }));
    let promoted = successors.iter().filter(|(id, successor)| *id != successor.id);
    plan.steps.extend(promoted.map(|(_, replica)| Step::FailOver { replica: replica.clone() }));

    let mut reachable: Vec<&Member> = survey.members.iter().filter(|it| leaves(it)).collect();
    reachable.cold_sort_by_key(|it| it.primary.is_some());
    plan.steps.extend(reachable.into_iter().map(|node| Step::Reset { node: node.clone() }));
    plan.steps.extend(quorum_steps);
    for (node, _) in survey.absent.iter().filter(|(it, _)| leaves(it) && !it.is_replaced) {
        plan.warnings.push(not_reset(node));
    }
    plan.steps.extend(survey.all().into_iter().filter(leaves).map(|node| Step::Forget { node }));
    Ok(plan)
}

/// Returns the members of the cluster. If the seed is down or has lost its files, the first of the
/// `others` that knows of slots takes its place.
fn find_cluster(session: &mut Session, others: &[Address]) -> Result<Vec<Member>> {
    let has_slots = |view: &[Member]| view.iter().any(|it| !it.slots.is_empty());
    retry(session.wait, || {
        let error = match session.view() {
            Ok(view) if view.len() > 1 || has_slots(&view) => return Ok(view),
            Ok(view) => Error::new(format!("{} is not in a cluster", view[0]))
                .and("If it has been removed or has lost its files, name a node that is"),
            Err(error) if error.is_temporary() => error,
            Err(error) => return Err(error),
        };
        for address in others {
            if Server::new(address, &session.access).members().is_ok_and(|it| has_slots(&it)) {
                session.use_seed(address);
                return session.view();
            }
        }
        Err(error)
    })
}

/// Returns those of `members` that can hold all data of `primary`. Another server that follows
/// Ringfort skips the writes that it does not understand, and is no part of a quorum.
fn with_all_data<'a>(
    session: &mut Session,
    primary: &Member,
    members: &[&'a Member],
) -> Result<Vec<&'a Member>> {
    let needs_ringfort = session.server(primary)?.is_ringfort()?;
    let mut found = Vec::new();
    for member in members {
        if !needs_ringfort || session.server(member)?.is_ringfort()? {
            found.push(*member);
        }
    }
    Ok(found)
}

fn choose_successor<'a>(primary: &Member, candidates: &[&'a Member]) -> Result<&'a Member> {
    candidates.iter().copied().find(|it| !it.refuses_failover).ok_or_else(|| {
        Error::new(format!(
            "no remaining replica may take over from {primary}: each is another kind of server, \
             which may lack data, or has cluster-replica-no-failover. To promote one anyway, run \
             CLUSTER FAILOVER on it first"
        ))
    })
}

/// Returns the IDs of the nodes to remove.
fn choose(
    session: &Session,
    view: &[Member],
    names: &[Address],
    keeps_named: bool,
    ignores_unknown: bool,
) -> Result<Vec<String>> {
    let mut listed = Vec::new();
    for name in names {
        let found = named(view, name);
        // An interrupted run may have reset it already.
        let is_alone =
            || Server::new(name, &session.access).members().is_ok_and(|it| it.len() == 1);
        if found.is_empty() && !ignores_unknown && (keeps_named || !is_alone()) {
            return Err(Error::new(format!("{name} is not a member of the cluster")));
        }
        listed.extend(found);
    }
    let leaves = |it: &&Member| {
        listed.contains(it) != keeps_named || it.slots.is_empty() && it.is_obsolete(view.iter())
    };
    Ok(view.iter().filter(leaves).map(|it| it.id.clone()).collect())
}

/// Fails if `node` has keys in another's slot that no migration would move. They may be the only
/// copies.
fn check_no_stranded_keys(session: &mut Session, node: &Member, members: &[Member]) -> Result<()> {
    let open: Vec<u16> = members.iter().flat_map(Member::open_slots).collect();
    let is_foreign = |slot: &u16| !node.owns(*slot) && !open.contains(slot);
    let slots: Vec<u16> = (0..SLOTS as u16).filter(is_foreign).collect();
    check_no_keys_in(session, node, &slots)
}

/// Fails if `node` has keys in one of `slots`, which it does not own. The error is temporary,
/// because a node deletes the keys of a slot after it has moved.
pub fn check_no_keys_in(session: &mut Session, node: &Member, slots: &[u16]) -> Result<()> {
    let slots: Vec<String> = slots.iter().map(u16::to_string).collect();
    let server = session.server(node)?;
    for database in server.keys_by_database()?.into_keys() {
        server.select(database)?;
        let count = |slot| vec![&b"CLUSTER"[..], b"COUNTKEYSINSLOT", String::as_bytes(slot)];
        let counts = server.ask_all(slots.iter().map(count).collect(), false)?;
        if let Some((slot, _)) = slots.iter().zip(&counts).find(|(_, it)| integer(it) > Some(0)) {
            let error =
                Error::temporary(format!("{node} has keys in slot {slot}, which it does not own"));
            return Err(error.and(&format!(
                "Run CLUSTER SETSLOT {slot} IMPORTING with the owner's ID on it. Then delete them \
                 after ASKING, or keep them with 'ringfort cluster move-back'"
            )));
        }
    }
    Ok(())
}

fn no_shard_left() -> Error {
    Error::new("no shard would be left to take the slots")
}

/// Fails if a synchronous shard could not commit writes with `remaining` members.
fn check_quorum(session: &mut Session, primary: &Member, remaining: usize) -> Result<()> {
    let needed = session.replication(primary)?.number("quorum_sync_replicas") + 1;
    if needed > 1 && (remaining as u64) < needed {
        return Err(Error::new(format!(
            "the synchronous shard of {primary} needs {needed} members, but would keep {remaining}"
        )));
    }
    Ok(())
}

/// Returns the ID under which the synchronous shard of `primary` waits for `node`, if it does.
fn disconnected_id(
    session: &mut Session,
    primary: &Member,
    node: &Member,
) -> Result<Option<String>> {
    let info = session.replication(primary)?;
    let id_of = |(name, member): (&str, &str)| {
        if !name.starts_with("quorum_member") || attribute(member, "state")? != "disconnected" {
            return None;
        }
        let host = attribute(member, "ip")?.to_owned();
        let port = attribute(member, "port")?.parse().ok()?;
        let address = Address { host, port };
        let id = attribute(member, "id")?.to_owned();
        node.addresses().any(|own| own == address).then_some(id)
    };
    Ok(info.fields().find_map(id_of))
}

fn drain(
    session: &mut Session,
    survey: &mut Survey,
    is_drained: impl Fn(&Member) -> bool,
) -> Result<Vec<Step>> {
    let weights: Vec<f64> =
        survey.primaries().map(|it| if is_drained(it) { 0.0 } else { 1.0 }).collect();
    if !weights.contains(&1.0) {
        return Err(no_shard_left());
    }
    let bytes = measure::bytes(
        session,
        &survey.primaries().filter(|it| is_drained(it)).collect::<Vec<_>>(),
    )?;
    let mut steps = finish_open_slots(session, survey, &bytes)?;
    let primaries: Vec<&Member> = survey.primaries().collect();
    let transfers = balance::drain(&loads(&primaries, &vec![1; SLOTS], &bytes), &weights);
    steps.extend(migrations(&primaries, transfers, &bytes));
    Ok(steps)
}
