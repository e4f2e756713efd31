//! A node in cluster mode accepts and rejects the same commands as Redis 7.0, with the same error
//! text.

use crate::common::ports::free_port;
use crate::common::{Node, Reply, Start, eventually};

/// The commands whose replies in cluster mode are compared with Redis's: one per line, all sent by
/// the same client.
const SCRIPT: &str = r#"
select 1
select 0
copy a{x} b{x} db 1
copy a{x} b{x}
copy a b
swapdb 0 1
replicaof 127.0.0.1 1
replicaof no one
failover
rpush l 3 1 2
sort l store x
cluster foo
cluster
cluster meet a
cluster meet a 1
cluster addslots
cluster addslots 1
cluster addslots x
cluster addslots 99999
cluster addslotsrange 1
cluster addslotsrange 1 2 3
cluster addslotsrange 5 2
cluster delslots 1 1
cluster setslot 1 foo
cluster setslot 1 migrating x
cluster setslot 1 importing x
cluster setslot 1 node x
cluster setslot 1 stable
cluster keyslot foo
cluster countkeysinslot 99999
cluster countkeysinslot x
cluster countkeysinslot 1
cluster getkeysinslot 1 x
cluster getkeysinslot 1 -1
cluster getkeysinslot 99999 1
cluster replicas x
cluster replicate x
cluster forget x
cluster failover
cluster failover x
cluster reset x
cluster set-config-epoch 5
cluster set-config-epoch x
cluster bumpepoch
cluster bumpepoch
cluster count-failure-reports x
cluster slots x
mget a b
mset {a}1 1 {a}2 2
del a b
rename a b
multi
set a 1
set b 1
exec
multi
set {q}a 1
get {q}b
exec
multi
mget a b
exec
watch a b
blpop a b 1
blpop {z}a {z}b 0.1
xread streams a b 0 0
spublish ch m
pubsub shardnumsub ch
readonly
get foo
readwrite
asking
function list
dbsize
keys nosuch*
scan 0 match nosuch
flushall
info cluster
debug reload
object encoding nosuch
pfcount a b
sinterstore d{1} e{2}
geosearchstore a b frommember x byradius 1 m
zunion 2 a b
lmove a b left left
getex a
type a
exists a b
touch a b
unlink a b
xreadgroup group g c streams a b > >
"#;

/// Starts a single-node cluster that owns all slots.
fn alone(start: Start) -> Node {
    let port = free_port().to_string();
    let node = start.words(&["--cluster-enabled", "yes"]).option("--cluster-port", &port).node();
    let mut client = node.connect();
    assert_eq!(client.run("CLUSTER ADDSLOTSRANGE 0 16383"), Reply::ok());
    eventually("the cluster is up", || {
        client.run("CLUSTER INFO").text().contains("cluster_state:ok").then_some(())
    });
    node
}

#[test]
fn commands_in_cluster_mode_match_redis() {
    for workers in [1, 3] {
        let (theirs, ours) = (alone(Start::redis()), alone(Start::ringfort(workers)));
        let (mut theirs, mut ours) = (theirs.connect(), ours.connect());
        for line in SCRIPT.lines().filter(|line| !line.is_empty()) {
            let expected = theirs.run(line);
            assert_eq!(ours.run(line), expected, "{line}, with {workers} workers");
        }
    }
}
