//! Each kind of role change, during each kind of long activity, with Redis 8.8 as the control.
//!
//! A client writes to the primary until it is refused, which must happen while the activity is
//! still running. No write that the former primary acknowledges from then on may be lost. A planned
//! change may lose no write at all.

use std::io::ErrorKind;
use std::thread;

use crate::common::append_only::{run_all, wait_for_info};
use crate::common::client::{frame, words};
use crate::common::cluster::{fail_over_to, in_cluster_mode, is_primary, join};
use crate::common::long_running::{
    HeldMigrate, first_error, kill_script, start_blocked_client, start_endless_script,
};
use crate::common::newer_peers::NewerPeer;
use crate::common::replication::{
    Server, config_set, follow, number, promote, wait_until_caught_up,
};
use crate::common::sentinel::{Settings, ask, wait_until_follows, wait_until_met, watch};
use crate::common::{Client, Node, Reply, Start, eventually, field_in};

const WORKERS: usize = 4;

/// With this many keys and this delay for each, a snapshot outlasts the test.
const SNAPSHOT_KEYS: usize = 2000;
const SNAPSHOT_KEY_DELAY_US: &str = "100000";

/// The room for evictable keys below `maxmemory`, and the size of each.
const CACHE_BYTES: i64 = 2 << 20;
const CACHED_VALUE_BYTES: usize = 10_000;

/// The activities of each test. They run concurrently, each on its own pair of nodes.
const CASES: [Case; 7] = [
    Case { activity: Activity::Script, is_at_maxmemory: false },
    Case { activity: Activity::Script, is_at_maxmemory: true },
    Case { activity: Activity::BusyScript, is_at_maxmemory: false },
    Case { activity: Activity::LongWrite, is_at_maxmemory: false },
    Case { activity: Activity::Snapshot, is_at_maxmemory: false },
    Case { activity: Activity::Snapshot, is_at_maxmemory: true },
    Case { activity: Activity::BlockedClient, is_at_maxmemory: false },
];

#[derive(Clone, Copy, Debug)]
struct Case {
    activity: Activity,
    is_at_maxmemory: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Activity {
    /// A script below `busy-reply-threshold`. Redis can only kill a busy script, so it skips this.
    Script,
    BusyScript,
    LongWrite,
    Snapshot,
    BlockedClient,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoleChange {
    Replicaof,
    ReplicaofInTransaction,
    Failover,
    SentinelFailover,
    /// CLUSTER FAILOVER with this option.
    ClusterFailover(&'static str),
}

#[test]
fn replicaof_loses_no_later_write() {
    check(RoleChange::Replicaof);
}

#[test]
fn replicaof_in_a_transaction_loses_no_later_write() {
    check(RoleChange::ReplicaofInTransaction);
}

#[test]
fn failover_loses_no_write() {
    check(RoleChange::Failover);
}

#[test]
fn sentinel_failover_loses_no_later_write() {
    check(RoleChange::SentinelFailover);
}

#[test]
fn cluster_failover_loses_no_write() {
    check(RoleChange::ClusterFailover(""));
}

#[test]
fn cluster_failover_force_loses_no_later_write() {
    check(RoleChange::ClusterFailover("FORCE"));
}

#[test]
fn cluster_failover_takeover_loses_no_later_write() {
    check(RoleChange::ClusterFailover("TAKEOVER"));
}

fn check(change: RoleChange) {
    let mut servers = vec![("Ringfort", Server::Ours(WORKERS).start())];
    servers.extend(NewerPeer::Redis.start().map(|start| ("Redis", start)));
    thread::scope(|scope| {
        for (server, start) in &servers {
            for case in CASES {
                if *server == "Redis" && case.activity == Activity::Script {
                    continue;
                }
                // A failure prints the thread's name.
                let builder =
                    thread::Builder::new().name(format!("{server}, {change:?}, {case:?}"));
                builder.spawn_scoped(scope, move || check_case(start, change, case)).unwrap();
            }
        }
    });
}

fn check_case(start: &Start, change: RoleChange, case: Case) {
    let [old, new] = &start_pair(start, change, case);
    let sentinel = (change == RoleChange::SentinelFailover).then(|| start_sentinel(old));
    let client = old.connect();
    let writer = thread::spawn(move || write_until_refused(client));
    let mut running = Some(RunningActivity::start(old, case.activity));
    let mut end_activity = || running.take().and_then(|running| running.end(old));
    let mut admin = change.request(old, new, sentinel.as_ref());

    let refuses_failover = change == RoleChange::Failover && case.activity == Activity::BusyScript;
    let mut activity_client = None;
    if old.is_redis() && case.activity == Activity::LongWrite {
        // Redis does nothing else during a long write, so it learns of the change only afterwards.
        activity_client = end_activity();
    } else if change.is_planned() && !refuses_failover {
        wait_for_planned_failover(old, change);
        activity_client = end_activity();
    }
    if change == RoleChange::ClusterFailover("") {
        repeat_after_timeout(new);
    }
    let refusal = writer.join().expect("the writer is refused");
    let late_keys = write_late(old);
    let activity_client = activity_client.or_else(end_activity);

    if is_refused_as_busy(&mut admin) {
        admin = change.request(old, new, sentinel.as_ref());
        assert!(!is_refused_as_busy(&mut admin));
    }
    wait_until_follows(old, new.port());
    let activity_reply = activity_client.and_then(|mut client| client.try_read().ok());
    let name = thread::current().name().expect("a name").to_owned();
    println!("{name}: {refusal:?}, late writes {late_keys:?}, activity {activity_reply:?}");

    let mut successor = new.connect();
    for key in late_keys {
        assert_eq!(successor.call(&["EXISTS", &key]), Reply::Integer(1), "{key} is lost");
    }
    if change.is_planned() {
        assert_eq!(successor.run("INCRBY {a}count 0"), Reply::Integer(refusal.acknowledged));
    }
    if change.is_in_cluster() && !old.is_redis() {
        assert!(refusal.error.starts_with("MOVED"), "{refusal:?}");
    }
    let is_acknowledged = activity_reply.is_some_and(|reply| !reply.is_error());
    if case.activity != Activity::LongWrite {
        assert!(!is_acknowledged, "the activity has succeeded");
    } else if is_acknowledged && (change.is_planned() || !old.is_redis()) {
        assert_eq!(successor.run("EXISTS {b}key"), Reply::Integer(0), "the long write is lost");
    }
}

/// Starts a primary with the data that the activities need, and its replica.
fn start_pair(start: &Start, change: RoleChange, case: Case) -> [Node; 2] {
    let nodes = [(); 2].map(|()| {
        // Sentinels send CONFIG REWRITE, which needs a file.
        let start = start.clone().configuration("save \"\"");
        if change.is_in_cluster() { in_cluster_mode(start) } else { start.in_memory() }.node()
    });
    let [old, new] = &nodes;
    if change.is_in_cluster() {
        join(&nodes, &[0]);
    } else {
        follow(new, old);
    }
    let mut client = old.connect();
    let keys: String = (0..SNAPSHOT_KEYS).map(|number| format!(" {{c}}{number} 1")).collect();
    run_all(&mut client, &["SET {b}key value", &format!("MSET{keys}")]);
    wait_until_caught_up(old, new);
    if case.is_at_maxmemory {
        config_set(old, "maxmemory-policy", "volatile-lru");
        config_set(old, "maxmemory", &(number(old, "used_memory") + CACHE_BYTES).to_string());
        let mut next = 0..;
        eventually("the primary evicts, or its tier takes values instead", || {
            let batch: Vec<_> = next.by_ref().take(20).map(cache_write).collect();
            client.pipeline(&batch);
            let info = client.run("INFO stats tier").text();
            let has_counted = |name| field_in(&info, name).is_some_and(|count| count != "0");
            (has_counted("evicted_keys") || has_counted("tier_demotions")).then_some(())
        });
        wait_until_caught_up(old, new);
    }
    nodes
}

/// Returns a command that sets an evictable key.
fn cache_write(number: i64) -> Vec<Vec<u8>> {
    words(&format!("SET cached:{number} {} EX 3600", "v".repeat(CACHED_VALUE_BYTES)))
}

fn start_sentinel(primary: &Node) -> Node {
    let settings = Settings { down_after_ms: 600_000, ..Settings::with_quorum(1) };
    let sentinel = watch(Server::Ours(1), primary.port(), &settings);
    // With the default periods, a sentinel takes up to 30 s to demote the former primary.
    run_all(&mut sentinel.connect(), &["SENTINEL DEBUG info-period 200 publish-period 100"]);
    wait_until_met(&[&sentinel], 1);
    sentinel
}

impl RoleChange {
    fn is_planned(self) -> bool {
        matches!(self, RoleChange::Failover | RoleChange::ClusterFailover(""))
    }

    fn is_in_cluster(self) -> bool {
        matches!(self, RoleChange::ClusterFailover(_))
    }

    /// Starts the change, and returns the connection with its replies unread.
    fn request(self, old: &Node, new: &Node, sentinel: Option<&Node>) -> Client {
        let send = |node: &Node, line: &str| {
            let mut client = node.connect();
            client.send_command(&words(line));
            client
        };
        let replicaof = format!("REPLICAOF 127.0.0.1 {}", new.port());
        match self {
            RoleChange::Replicaof => {
                promote(new);
                send(old, &replicaof)
            }
            RoleChange::ReplicaofInTransaction => {
                promote(new);
                let mut client = old.connect();
                let lines = ["MULTI", &replicaof, "CONFIG REWRITE", "EXEC"];
                client.send(&lines.map(|line| frame(&words(line))).concat());
                client
            }
            RoleChange::Failover => send(old, "FAILOVER"),
            RoleChange::SentinelFailover => {
                let sentinel = sentinel.expect("a sentinel");
                eventually("the sentinel starts a failover", || {
                    (ask(sentinel, "FAILOVER") == Reply::ok()).then_some(())
                });
                send(sentinel, "PING")
            }
            RoleChange::ClusterFailover(how) => send(new, &format!("CLUSTER FAILOVER {how}")),
        }
    }
}

/// Reads all replies to a request for a role change, and returns whether one of them is BUSY.
fn is_refused_as_busy(admin: &mut Client) -> bool {
    admin.send_command(&["QUIT"]);
    String::from_utf8_lossy(&admin.read_to_close()).contains("BUSY")
}

fn wait_for_planned_failover(old: &Node, change: RoleChange) {
    let line =
        if change.is_in_cluster() { "Manual failover requested" } else { "FAILOVER requested" };
    eventually("the primary learns of the failover", || old.log().contains(line).then_some(()));
}

/// Waits for the end of a manual cluster failover, which can time out on a busy machine.
fn repeat_after_timeout(new: &Node) {
    let has_timed_out = || new.log().contains("Manual failover timed out");
    eventually("the failover ends", || (is_primary(new) || has_timed_out()).then_some(()));
    if !is_primary(new) {
        fail_over_to(new);
    }
}

enum RunningActivity {
    Script(Client),
    LongWrite(HeldMigrate),
    Snapshot,
    BlockedClient(Client),
}

impl RunningActivity {
    fn start(node: &Node, activity: Activity) -> RunningActivity {
        match activity {
            Activity::Script => {
                config_set(node, "busy-reply-threshold", "0");
                RunningActivity::Script(start_endless_script(node, &["{b}key"]))
            }
            Activity::BusyScript => {
                config_set(node, "busy-reply-threshold", "10");
                let script = start_endless_script(node, &["{b}key"]);
                first_error(&mut node.connect(), "PING");
                RunningActivity::Script(script)
            }
            Activity::LongWrite => RunningActivity::LongWrite(HeldMigrate::start(node, "{b}key")),
            Activity::Snapshot => {
                config_set(node, "rdb-key-save-delay", SNAPSHOT_KEY_DELAY_US);
                // The snapshot of the replica's full sync may not have ended yet.
                eventually("BGSAVE starts", || {
                    (!node.connect().run("BGSAVE").is_error()).then_some(())
                });
                wait_for_info(node, "rdb_bgsave_in_progress", "1");
                RunningActivity::Snapshot
            }
            Activity::BlockedClient => {
                RunningActivity::BlockedClient(start_blocked_client(node, "{b}queue"))
            }
        }
    }

    /// Ends a script or a long write, and returns the connection that awaits the activity's reply.
    /// The role change must complete without an end of the other activities.
    fn end(self, node: &Node) -> Option<Client> {
        match self {
            RunningActivity::Script(client) => {
                kill_script(node);
                Some(client)
            }
            RunningActivity::LongWrite(migrate) => Some(migrate.release()),
            RunningActivity::Snapshot => None,
            RunningActivity::BlockedClient(client) => Some(client),
        }
    }
}

/// The end of the writer's work.
#[derive(Debug)]
struct Refusal {
    /// The last acknowledged value of `{a}count`.
    acknowledged: i64,
    error: String,
}

/// Increments `{a}count` until an error. It also adds evictable keys, to stay at `maxmemory`.
fn write_until_refused(mut client: Client) -> Refusal {
    let mut acknowledged = 0;
    let error = eventually("the former primary refuses a write", || {
        let _ = client.try_call(&cache_write(-acknowledged % 1000));
        match client.try_call(&["INCR", "{a}count"]) {
            Ok(Reply::Error(text)) if text.starts_with("OOM") => None,
            Ok(Reply::Error(text)) => Some(text),
            Ok(reply) => {
                acknowledged = reply.integer();
                None
            }
            // A sentinel disconnects the clients of a node that it demotes.
            Err(error) if error.kind() != ErrorKind::WouldBlock => Some(error.to_string()),
            Err(error) => panic!("the former primary does not answer: {error}"),
        }
    });
    Refusal { acknowledged, error }
}

/// Writes on new connections, which reach all workers. Returns the keys that were acknowledged.
fn write_late(node: &Node) -> Vec<String> {
    let mut clients: Vec<Client> = (0..2 * WORKERS).map(|_| node.connect()).collect();
    let mut acknowledged = Vec::new();
    for (number, client) in clients.iter_mut().enumerate() {
        let key = format!("late:{number}");
        if client.try_call(&["SET", &key, "1"]).is_ok_and(|reply| !reply.is_error()) {
            acknowledged.push(key);
        }
    }
    acknowledged
}
