//! Sentinel: the write outage when a primary is killed, and the CPU cost of monitoring.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::client::{Client, Reply, ask, expect_ok};
use crate::compare::{Figure, Measurement, Round, Scenario, Setup};
use crate::error::Failure;
use crate::replication::{replicate, wait_for_link, wait_for_members};
use crate::server::{Program, Server};
use crate::wait::{poll_until, wait_until};

const SENTINELS: usize = 3;
const REPLICAS: usize = 2;
/// How many primaries the sentinel monitors while the benchmark measures its CPU usage. They are
/// all the same node, under different loopback addresses.
const MONITORED: usize = 100;
/// The delay before a sentinel's CPU usage is measured. It skips the startup work, but ends before
/// the second INFO refresh (ten seconds after the first), so that the measurement includes one.
const WARM_UP: Duration = Duration::from_secs(7);
/// The longest ping interval of any measured sentinel. Detection time depends on how soon after a
/// ping the primary dies.
const PING_PERIOD: Duration = Duration::from_secs(1);
/// How long the failover benchmark's client waits before it retries a failed write.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(5);

/// Sentinel: failover time, and CPU usage while monitoring 100 primaries.
#[derive(clap::Args)]
pub struct Sentinel {}

impl Scenario for Sentinel {
    const NAME: &str = "sentinel";
    const TITLE: &str = "Sentinel";
    const ROUNDS: (usize, usize) = (10, 2);
    const SECONDS: (f64, f64) = (10.0, 5.0);
    const PARTS: &[&str] = &["failover", "monitoring"];
    const PINS_LOAD: bool = false;

    fn method(&self, setup: &Setup) -> String {
        format!(
            "All processes share both CPUs and are restarted in each round.\n\n\
             - Monitoring: the CPU usage of one sentinel that monitors {MONITORED} primaries, over \
             {} s. The primaries are one node under {MONITORED} loopback addresses.\n\
             - Failover: {SENTINELS} sentinels monitor a primary with {REPLICAS} replicas. The time \
             runs from `kill -9` of the primary to the first write of a client that asks the \
             sentinels and retries every {} ms. Each round kills at a different point between two \
             pings. The sentinels have this configuration:\n\n```\n{}```",
            setup.seconds,
            RETRY_DELAY.as_millis(),
            failover_config("PORT"),
        )
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        let index = round.index;
        if setup.includes("failover") {
            round.interleave("Results", |program| failover(setup, program, index));
        }
        if setup.includes("monitoring") {
            round.interleave("Results", |program| monitoring(setup, program));
        }
        Ok(())
    }
}

fn start_node(setup: &Setup, program: &Program, extra: &[&str]) -> Result<Server, Failure> {
    let options = [&["--repl-diskless-sync-delay", "0"], extra].concat();
    setup.start_on(program, &setup.both_cpus(), 1, &options)
}

fn start_sentinel(setup: &Setup, program: &Program, config: &str) -> Result<Server, Failure> {
    let sentinel = Server::start_sentinel(program, &setup.both_cpus(), config)?;
    setup.log_command(&sentinel.command_line);
    Ok(sentinel)
}

fn failover_config(primary_port: &str) -> String {
    format!(
        "bind 127.0.0.1\n\
         sentinel monitor group 127.0.0.1 {primary_port} 2\n\
         sentinel down-after-milliseconds group 1000\n\
         sentinel failover-timeout group 20000\n"
    )
}

fn failover(setup: &Setup, program: &Program, round: usize) -> Measurement {
    Ok(vec![Figure::cost("failover, s", 2, write_outage(setup, program, round, &[])?)])
}

/// Kills a primary, and returns the seconds until a write succeeds again. The data nodes get the
/// `extra` options.
pub(super) fn write_outage(
    setup: &Setup,
    program: &Program,
    round: usize,
    extra: &[&str],
) -> Result<f64, Failure> {
    let primary = start_node(setup, program, extra)?;
    let mut replicas = Vec::new();
    for _ in 0..REPLICAS {
        let replica = start_node(setup, program, extra)?;
        replicate(&replica, &primary)?;
        replicas.push(replica);
    }
    for replica in &replicas {
        wait_for_link(replica, Instant::now())?;
    }
    wait_for_members(&primary, REPLICAS + 1)?;
    let config = failover_config(&primary.port.to_string());
    let sentinels = (0..SENTINELS).map(|_| start_sentinel(setup, program, &config));
    let sentinels = sentinels.collect::<Result<Vec<_>, _>>()?;
    for sentinel in &sentinels {
        let mut client = sentinel.client()?;
        let known = format!("slaves={REPLICAS},sentinels={SENTINELS}");
        wait_until("a sentinel knows the others and the replicas", || {
            let info = client.info("sentinel")?;
            Ok(info.contains(&known) && info.contains("status=ok"))
        })?;
    }

    // Multiples of the golden ratio cover the ping interval evenly, for any number of rounds.
    let phase = (round as f64 * 0.618_034).fract();
    sleep(PING_PERIOD + PING_PERIOD.mul_f64(phase));
    if !try_write(&sentinels) {
        return Err(Failure::server(&program.name, "a write failed before the failover"));
    }
    let killed = Instant::now();
    primary.kill()?;
    poll_until("a write succeeds again", RETRY_DELAY, || Ok(try_write(&sentinels)))?;
    Ok(killed.elapsed().as_secs_f64())
}

/// Writes a key as described in "Guidelines for Redis clients with support for Redis Sentinel":
/// gets the address from the first reachable sentinel and checks ROLE. Returns whether it worked.
fn try_write(sentinels: &[Server]) -> bool {
    let mut ports = sentinels.iter().filter_map(|it| primary_port(&mut it.client().ok()?));
    let Some(Ok(mut primary)) = ports.next().map(Client::connect) else { return false };
    let role = ask(&mut primary, &["ROLE"]);
    let master = Reply::Bulk(Some(b"master".to_vec()));
    matches!(role, Ok(Reply::Array(role)) if role.first() == Some(&master))
        && expect_ok(&mut primary, &["SET", "key", "value"]).is_ok()
}

fn primary_port(sentinel: &mut Client) -> Option<u16> {
    match ask(sentinel, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "group"]).ok()? {
        Reply::Array(address) => match address.as_slice() {
            [_, Reply::Bulk(Some(port))] => std::str::from_utf8(port).ok()?.parse().ok(),
            _ => None,
        },
        _ => None,
    }
}

fn monitoring(setup: &Setup, program: &Program) -> Measurement {
    let node = start_node(setup, program, &[])?;
    let line = |number| format!("sentinel monitor p{number} 127.0.0.{number} {} 1\n", node.port);
    let sentinel = start_sentinel(setup, program, &(1..=MONITORED).map(line).collect::<String>())?;
    let mut client = node.client()?;
    wait_until("the sentinel has subscribed to all primaries", || {
        let reply = ask(&mut client, &["PUBSUB", "NUMSUB", "__sentinel__:hello"])?;
        let all = Reply::Integer(MONITORED as i64);
        Ok(matches!(reply, Reply::Array(counts) if counts.contains(&all)))
    })?;
    sleep(WARM_UP);
    let (before_ns, began) = (sentinel.cpu_ns()?, Instant::now());
    sleep(setup.window());
    let used_ns = sentinel.cpu_ns()?.saturating_sub(before_ns);
    let percent = used_ns as f64 / began.elapsed().as_nanos() as f64 * 100.0;
    Ok(vec![Figure::cost("monitoring, % of a CPU", 2, percent)])
}
