//! Client-side caching works in real client libraries, and the tracking tests of redis-py and
//! Valkey pass. `make tools` downloads those suites.

use std::fs;

use crate::common::cluster::cluster;
use crate::common::node::TemporaryDirectory;
use crate::common::ports::free_port;
use crate::common::programs::check_script;
use crate::common::replication::Server;
use crate::common::suites::{copy_of, run_in};
use crate::common::tls::{CertificateDirectory, showing};
use crate::common::{Node, Start};

#[test]
fn redis_py_cache_sees_writes_on_all_workers() {
    check_script("/usr/bin/python3", "python/cache.py");
}

#[test]
fn node_redis_and_ioredis_caches_see_writes_on_all_workers() {
    check_script("node", "javascript/caches.js");
}

fn run_test_cache(directory: &TemporaryDirectory, node: &Node, options: &str) {
    let url = format!("redis://{}/0", node.address());
    let printed = run_in(
        directory,
        &format!(
            "/usr/bin/python3 -m pytest tests/test_cache.py -q -rsfE --tb=short -o filterwarnings= --protocol=3 --redis-url={url} \
             --redis-mod-url={url} {options}"
        ),
    );
    println!("{printed}");
    // The suite skips every test if the node reports a version before 7.4.
    assert!(printed.contains(" passed") && !printed.contains(" skipped"), "{printed}");
}

/// redis-py's `test_cache.py` passes against a standalone node. Its Sentinel tests are deselected:
/// they only pass if the primary uses port 6379, even with Redis.
#[test]
fn test_cache_of_redis_py_passes_on_a_node_with_tls_and_a_unix_socket() {
    let (directory, certificates, tls_port) =
        (copy_of("redis-py"), CertificateDirectory::create(), free_port());
    let expected = directory.path().join("dockers/standalone");
    fs::create_dir_all(expected.join("tls")).unwrap();
    for file in ["ca.crt", "client.crt", "client.key"] {
        fs::copy(certificates.path(file), expected.join("tls").join(file)).unwrap();
    }
    let node = showing(Start::ringfort(4), &certificates, "node")
        .option("--tls-port", &tls_port.to_string())
        .option("--unixsocket", &expected.join("redis.sock").to_string_lossy())
        .node();
    let options = format!(
        "-m onlynoncluster --redis-ssl-url=rediss://127.0.0.1:{tls_port} --deselect tests/test_cache.py::TestSentinelCache"
    );
    run_test_cache(&directory, &node, &options);
}

#[test]
fn test_cache_of_redis_py_passes_on_a_cluster() {
    let ours = Server::Ours(2);
    let nodes = cluster(&[ours; 3], &[(ours, 0), (ours, 1), (ours, 2)]);
    run_test_cache(&copy_of("redis-py"), &nodes[0], "-m onlycluster");
}

#[test]
fn unit_tracking_of_valkey_passes() {
    let directory = copy_of("valkey");
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        // The suite picks a port below the base port, and our tests use ports above it.
        let line = format!(
            "tclsh tests/test_helper.tcl --host 127.0.0.1 --port {} --baseport 11000 --clients 1 --single unit/tracking",
            node.port()
        );
        let printed = run_in(&directory, &line);
        println!("{printed}");
        assert!(printed.matches("[ok]").count() > 50 && !printed.contains("[ignore]"), "{printed}");
    }
}
