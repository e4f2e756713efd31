//! The steps of a change to a cluster, and how each is carried out.
//!
//! A step checks the cluster's state before it acts, so repeating it does no harm.

use std::fmt;
use std::time::{Duration, Instant};

use indicatif::HumanBytes;
use ringfort_client::terminal::{counted, listed, quoted};
use ringfort_cluster::balance::ranges;
use ringfort_resp::Value;

use super::migrate::{self, Migration};
use super::move_back;
use super::session::{Session, refused_for_now};
use crate::error::{Error, Result, retry};
use crate::members::{Member, slot_ranges};
use crate::progress::{Progress, Unit, note, report};

#[derive(Default)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// The nodes that must be synced and serving in the end, even if there are no steps.
    pub awaited: Vec<Member>,
    pub warnings: Vec<String>,
}

pub enum Step {
    /// Introduces a node to some members. Gossip does the rest.
    Join {
        node: Member,
        peers: Vec<Member>,
    },
    Replicate {
        replica: Member,
        primary: Member,
    },
    Assign {
        primary: Member,
        slots: Vec<u16>,
        members_len: usize,
    },
    /// Removes a node's mark that a slot is migrating or importing.
    Close {
        node: Member,
        slot: u16,
    },
    LoadLibrary {
        primary: Member,
        name: String,
        code: Vec<u8>,
    },
    Migrate(Migration),
    /// Returns the keys of a slot that is being imported to its owner.
    MoveBack(Migration),
    /// Lets clients learn from a drained node where its slots are, which it forgets in a reset.
    AwaitClients {
        node: Member,
    },
    FailOver {
        replica: Member,
    },
    /// Makes a node without slots an empty node outside the cluster, with a new ID.
    Reset {
        node: Member,
    },
    /// Takes a node that is down out of the synchronous shard of `primary`, which knows it as `id`.
    ForgetInQuorum {
        node: Member,
        primary: Member,
        id: String,
    },
    Forget {
        node: Member,
    },
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let described = |slots: &[u16]| {
            format!("{} ({})", counted(slots.len() as u64, "slot"), listed(slot_ranges(slots)))
        };
        match self {
            Step::Join { node, .. } => write!(out, "Add {node}"),
            Step::Replicate { replica, primary } => {
                write!(out, "Make {replica} a replica of {primary}")
            }
            Step::Assign { primary, slots, .. } => {
                write!(out, "Assign {} to {primary}", described(slots))
            }
            Step::Close { node, slot } => write!(out, "Close slot {slot} on {node}"),
            Step::LoadLibrary { primary, name, .. } => {
                write!(out, "Load the function library {} on {primary}", quoted(name.as_bytes()))
            }
            Step::Migrate(it) => {
                let (slots, bytes) = (described(&it.slots), HumanBytes(it.bytes.iter().sum()));
                write!(out, "Move {slots} with about {bytes} from {} to {}", it.from, it.to)
            }
            Step::MoveBack(Migration { from, to, slots, .. }) => {
                write!(out, "Move the keys of slot {} back from {from} to {to}", slots[0])
            }
            Step::AwaitClients { node } => write!(out, "Wait for the clients to leave {node}"),
            Step::FailOver { replica } => write!(out, "Fail over to {replica}"),
            Step::Reset { node } => write!(out, "Reset {node}"),
            Step::ForgetInQuorum { node, primary, .. } => {
                write!(out, "Remove {node} from the quorum of {primary}")
            }
            Step::Forget { node } => write!(out, "Forget {node} ({})", node.id),
        }
    }
}

pub fn show(plan: &Plan) {
    plan.steps.iter().for_each(|step| report(step.to_string()));
    plan.warnings.iter().for_each(|warning| report(format!("Warning: {warning}")));
    if plan.steps.is_empty() {
        report("Nothing to change");
    }
}

pub fn carry_out(session: &mut Session, plan: &Plan) -> Result<()> {
    let is_migration = |step: &Step| matches!(step, Step::Migrate(_));
    for steps in plan.steps.chunk_by(|one, next| is_migration(one) == is_migration(next)) {
        let outcome = if is_migration(&steps[0]) {
            migrate_all(session, steps)
        } else {
            change_all(session, steps)
        };
        outcome.map_err(|error| error.and("Run the same command again to continue"))?;
    }
    if plan.steps.is_empty() && plan.awaited.is_empty() {
        return Ok(());
    }
    retry(session.wait, || {
        let survey = session.survey()?.without_obstacles()?;
        plan.awaited.iter().try_for_each(|node| {
            if survey.members.iter().all(|it| it.id != node.id) {
                return Err(Error::temporary(format!("the cluster does not see {node}")));
            }
            session.check_synced(node)?;
            session.check_serving(node)
        })
    })?;
    report("Done");
    Ok(())
}

fn migrate_all(session: &mut Session, steps: &[Step]) -> Result<()> {
    let migrations =
        steps.iter().filter_map(|step| if let Step::Migrate(it) = step { Some(it) } else { None });
    migrate::all(session, &migrations.collect::<Vec<_>>())
}

fn change_all(session: &mut Session, steps: &[Step]) -> Result<()> {
    let progress = Progress::new("Configuring nodes", Unit::Count("steps"), steps.len() as u64);
    for step in steps {
        let mut failover_began = None;
        retry(session.wait, || match step {
            Step::Join { node, peers } => join(session, node, peers),
            Step::Replicate { replica, primary } => {
                order(session, replica, &["CLUSTER", "REPLICATE", &primary.id])
            }
            Step::Assign { primary, slots, members_len } => {
                assign(session, primary, slots, *members_len)
            }
            Step::Close { node, slot } => session.set_slot(node, *slot, &["STABLE"]),
            Step::LoadLibrary { primary, code, .. } => load_library(session, primary, code),
            Step::MoveBack(migration) => move_back::run(session, migration),
            Step::AwaitClients { node } => await_clients(session, node),
            Step::FailOver { replica } => fail_over(session, replica, &mut failover_began),
            Step::Reset { node } => reset(session, node),
            Step::ForgetInQuorum { primary, id, .. } => {
                let view = session.view()?;
                let primary = session.current_primary(&view, primary)?;
                forget_in_quorum(session, &primary, id)
            }
            Step::Forget { node } => forget(session, node),
            Step::Migrate(_) => unreachable!("migrations are carried out together"),
        })?;
        progress.advance(1);
    }
    Ok(())
}

/// Runs a command that a node refuses until gossip has told it of an earlier step.
fn order(session: &mut Session, node: &Member, words: &[&str]) -> Result<()> {
    match session.server(node)?.ask(words)? {
        Value::Error(error) => Err(refused_for_now(node, &words[..2].join(" "), &error)),
        _ => Ok(()),
    }
}

fn join(session: &mut Session, node: &Member, peers: &[Member]) -> Result<()> {
    let known = session.server(node)?.members()?;
    let mut outcome = Ok(());
    for peer in peers.iter().filter(|peer| known.iter().all(|it| it.id != peer.id)) {
        let peer = session.own_view(peer)?;
        let (port, bus_port) = (peer.port.to_string(), peer.bus_port.to_string());
        session.server(node)?.call(&["CLUSTER", "MEET", &peer.ip, &port, &bus_port])?;
        outcome = Err(Error::temporary(format!(
            "{node} has not reached the bus port {bus_port} of {peer}"
        )));
    }
    outcome
}

fn assign(
    session: &mut Session,
    primary: &Member,
    slots: &[u16],
    members_len: usize,
) -> Result<()> {
    let own = session.own_view(primary)?;
    let missing: Vec<u16> = slots.iter().copied().filter(|slot| !own.owns(*slot)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    // A synchronous shard commits its slots like a write.
    let info = session.replication(primary)?;
    if let Some(status) = info.field("quorum_status").filter(|status| *status != "ok") {
        let reason = info.field("quorum_reason").unwrap_or(status);
        let text = format!("{primary} has no quorum: {reason}");
        let is_hopeless = members_len as u64 <= info.number("quorum_sync_replicas");
        return Err(if is_hopeless {
            Error::new(text).and("Give its shard more replicas")
        } else {
            Error::temporary(text)
        });
    }
    let mut words = vec!["CLUSTER".to_owned(), "ADDSLOTSRANGE".to_owned()];
    words.extend(ranges(&missing).flat_map(|(first, last)| [first.to_string(), last.to_string()]));
    session.server(primary)?.call(&words).map(drop)
}

fn load_library(session: &mut Session, primary: &Member, code: &[u8]) -> Result<()> {
    match session.server(primary)?.ask(&[&b"FUNCTION"[..], b"LOAD", b"REPLACE", code])? {
        Value::Error(error) => Err(refused_for_now(primary, "FUNCTION LOAD", &error)),
        _ => Ok(()),
    }
}

fn fail_over(session: &mut Session, replica: &Member, began: &mut Option<Instant>) -> Result<()> {
    /// A manual failover gives up after five seconds.
    const ATTEMPT: Duration = Duration::from_secs(6);
    if session.own_view(replica)?.primary.is_none() {
        return session.survey()?.without_obstacles().map(drop);
    }
    if began.is_none_or(|it| it.elapsed() > ATTEMPT) {
        session.check_synced(replica)?;
        order(session, replica, &["CLUSTER", "FAILOVER"])?;
        *began = Some(Instant::now());
    }
    Err(Error::temporary(format!("{replica} has not taken over")))
}

/// Waits until the node has sent no redirection for a moment.
fn await_clients(session: &mut Session, node: &Member) -> Result<()> {
    const QUIET: Duration = Duration::from_secs(1);
    const INTERVALS_MAX: usize = 10;
    let mut previous = None;
    for _ in 0..INTERVALS_MAX {
        // A node that is down has no clients.
        let Ok(errors) = session.server(node).and_then(|it| it.info("errorstats")) else { break };
        let redirections = Some(errors.field("errorstat_MOVED").map(str::to_owned));
        if redirections == previous {
            break;
        }
        previous = redirections;
        std::thread::sleep(QUIET);
    }
    Ok(())
}

fn reset(session: &mut Session, node: &Member) -> Result<()> {
    let has_failed = |it: &Member| it.id == node.id && it.has_failed && it.slots.is_empty();
    if session.view()?.iter().any(has_failed) {
        note(format!("Warning: {}", not_reset(node)));
        return Ok(());
    }
    let own = session.own_view(node)?;
    if own.id != node.id {
        return Ok(());
    }
    // It may have been promoted since the plan was made.
    if !own.slots.is_empty() {
        return Err(Error::new(format!("{node} has slots again")));
    }
    let (info, view) = (session.replication(node)?, session.view()?);
    let mut serving = view.iter().filter(|it| !it.slots.is_empty());
    let quorum_id = info.field("quorum_member_id");
    // Only a replica can leave a synchronous shard. A primary would keep waiting for its members.
    if quorum_id.is_some()
        && info.field("role") == Some("master")
        && let Some(other) = serving.next()
    {
        order(session, node, &["CLUSTER", "REPLICATE", &other.id])?;
        return Err(Error::temporary(format!("{node} is still a primary")));
    }
    // A primary refuses until it has deleted the keys of its former slots.
    order(session, node, &["CLUSTER", "RESET", "HARD"])?;
    let Some((primary, id)) = serving.find(|it| it.id == own.shard()).zip(quorum_id) else {
        return Ok(());
    };
    retry(session.wait, || forget_in_quorum(session, primary, id))
}

/// Without this, a synchronous shard counts a removed node as one of its members that may fail.
fn forget_in_quorum(session: &mut Session, primary: &Member, id: &str) -> Result<()> {
    let is_member = session.replication(primary)?.fields().any(|(_, value)| value.contains(id));
    if is_member { order(session, primary, &["QUORUM", "FORGET", id]) } else { Ok(()) }
}

pub fn not_reset(node: &Member) -> String {
    format!("{node} is unavailable, so it is not reset; do not start it with its old files")
}

fn forget(session: &mut Session, node: &Member) -> Result<()> {
    // The seed is last, so that a second run still finds the node after an interruption.
    for member in session.survey()?.members.iter().rev().filter(|it| it.id != node.id) {
        if session.server(member)?.members()?.iter().any(|it| it.id == node.id) {
            order(session, member, &["CLUSTER", "FORGET", &node.id])?;
        }
    }
    Ok(())
}
