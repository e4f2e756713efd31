//! PROXY SLOTS, MOVE, KEEP and REBALANCE, which show and change the assignment of slots to groups.

use std::ops::RangeInclusive;

use ringfort_cluster::balance::parse_weight;
use ringfort_commands::table::NodeCommand;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::slot::slot_of;
use ringfort_resp::text::number;
use ringfort_resp::{RemoteError, Value};
use ringfort_routing::groups::{Group, Machine, MoveError};
use ringfort_series::options::DefaultRule;
use ringfort_server::tasks::on_worker;

use super::Client;
use super::queries::{ask_each, primaries, text};

pub async fn run(client: &Client, which: NodeCommand, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let moves_keys = matches!(which, NodeCommand::ProxyMove | NodeCommand::ProxyRebalance);
    if moves_keys && client.worker.borrow().shared.connection_name.is_some() {
        check_databases(client).await?;
        check_default_rules(client).await?;
    }
    let args = args.clone();
    let done = on_worker(&client.worker, 0, move |proxy| {
        let done =
            proxy.with_machine(|machine, now_ms| apply(machine, now_ms, which, &args.args()));
        done.unwrap_or(Err(Error::new("ERR this proxy is not configured with 'backend group'")))
    });
    let lines = done.await?;
    Ok(client.reply(|reply| match &lines {
        Some(lines) => reply.verbatim("txt", &(lines.join("\n") + "\n")),
        None => reply.ok(),
    }))
}

/// Returns the lines of the reply, or `None` for OK.
fn apply(
    machine: &mut Machine,
    now_ms: u64,
    which: NodeCommand,
    args: &Args,
) -> Result<Option<Vec<String>>, Error> {
    match which {
        NodeCommand::ProxyMove => {
            let group = group(args.at(4))?;
            machine.move_slots(now_ms, slots(args)?, group).map(|()| None).map_err(refused)
        }
        NodeCommand::ProxyKeep => {
            machine.keep_slots(now_ms, slots(args)?).map(|()| None).map_err(refused)
        }
        NodeCommand::ProxyRebalance => rebalance(machine, now_ms, args).map(Some),
        _ => Ok(Some(machine.describe(now_ms))),
    }
}

/// `PROXY REBALANCE [WEIGHT group weight …] [DRYRUN]`
fn rebalance(machine: &mut Machine, now_ms: u64, args: &Args) -> Result<Vec<String>, Error> {
    let mut weights = Vec::new();
    let mut is_dry_run = false;
    let mut at = 2;
    while at < args.len() {
        if args.is(at, "dryrun") {
            is_dry_run = true;
            at += 1;
        } else if args.is(at, "weight") && at + 2 < args.len() {
            let weight = str::from_utf8(args.at(at + 2)).ok().and_then(parse_weight);
            let weight = weight.ok_or(Error::new("ERR a weight is a number from 0 to 1000000"))?;
            weights.push((group(args.at(at + 1))?, weight));
            at += 3;
        } else {
            return Err(Error::SYNTAX);
        }
    }
    let mut lines = Vec::new();
    for (slots, from, to) in machine.plan_rebalance(&weights).map_err(refused)? {
        lines.push(format!(
            "slots {}-{}: from group {from} to group {to}",
            slots.start(),
            slots.end()
        ));
        if !is_dry_run {
            machine.move_slots(now_ms, slots, to).map_err(refused)?;
        }
    }
    if lines.is_empty() {
        lines.push("no further slots need to move".to_owned());
    }
    Ok(lines)
}

fn refused(error: MoveError) -> Error {
    Error::text(format!("ERR {error}"))
}

fn group(text: &[u8]) -> Result<Group, Error> {
    let group = u16::try_from(number::int32(text)?).ok().and_then(Group::new);
    group.ok_or(Error::new("ERR there is no such group"))
}

fn slots(args: &Args) -> Result<RangeInclusive<u16>, Error> {
    let slot = |at| u16::try_from(number::int32(args.at(at))?).map_err(|_| Error::OUT_OF_RANGE);
    Ok(slot(2)?..=slot(3)?)
}

/// Fails if `ts-compaction-policy` has created a series in another slot than that of its source. A
/// move would strand it, or delete it as a stale key.
async fn check_default_rules(client: &Client) -> Result<(), Error> {
    let [aggregation, bucket] = DefaultRule::filters();
    let question = [b"TS.QUERYINDEX", aggregation.as_bytes(), bucket.as_bytes()];
    for answer in ask_each(client, &primaries(client)?, &question).await {
        let keys = match answer {
            // This backend has no time series.
            Err(error) if RemoteError::of(error.0.as_bytes()) == RemoteError::UnknownCommand => {
                continue;
            }
            answer => answer?,
        };
        let lacks_tag = |key: &&[u8]| slot_of(key) != slot_of(&[key, &b"_"[..]].concat());
        if let Some(key) = keys.members().iter().filter_map(Value::bytes).find(lacks_tag) {
            return Err(Error::text(format!(
                "ERR the time series '{}' is from ts-compaction-policy and has no hash tag, so a move \
                 could separate it from its source",
                key.escape_ascii()
            )));
        }
    }
    Ok(())
}

/// Fails if a group has keys outside database 0, which a move would leave behind.
async fn check_databases(client: &Client) -> Result<(), Error> {
    for answer in ask_each(client, &primaries(client)?, &[b"INFO", b"keyspace"]).await {
        let info = text(&answer?);
        let mut databases =
            info.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':'));
        if let Some((database, _)) = databases.find(|(database, _)| *database != "0") {
            return Err(Error::text(format!(
                "ERR a move takes only the keys of database 0, but database {database} has keys too"
            )));
        }
    }
    Ok(())
}
