//! Every released command, directive, INFO field and metric name still exists.
//!
//! The lists are in `released/names`. A new name fails these tests until it is listed, so the lists
//! stay complete. `RINGFORT_RECORD_NAMES=1 cargo test --workspace --test node released_names` adds
//! new names. Never remove one: keep it working, and document it as deprecated.

use std::collections::BTreeSet;
use std::fs;

use crate::common::append_only::kill;
use crate::common::check::{CheckDirectory, fixture};
use crate::common::cluster::{OURS, member};
use crate::common::http::get;
use crate::common::proxy::{proxy_for_groups, proxy_for_servers};
use crate::common::replication::{config_set, follow, wait_for_link, wait_for_link_down};
use crate::common::sentinel::{Settings, wait_until_met, watch};
use crate::common::tls::CertificateDirectory;
use crate::common::{Node, Reply, Start, eventually};

type Names = BTreeSet<String>;

fn listed(list: &str) -> Names {
    let text = fs::read_to_string(fixture(&format!("released/names/{list}.txt"))).unwrap();
    text.lines().map(str::to_owned).collect()
}

#[track_caller]
fn compare(list: &str, found: &Names) {
    let listed = listed(list);
    let removed: Vec<_> = listed.difference(found).collect();
    assert!(removed.is_empty(), "released names of {list} no longer exist: {removed:?}");
    if std::env::var_os("RINGFORT_RECORD_NAMES").is_some() {
        let text: String = found.iter().map(|name| format!("{name}\n")).collect();
        return fs::write(fixture(&format!("released/names/{list}.txt")), text).unwrap();
    }
    let new: Vec<_> = found.difference(&listed).collect();
    assert!(new.is_empty(), "set RINGFORT_RECORD_NAMES=1 to add these to {list}: {new:?}");
}

/// The command, INFO field and metric names collected from the servers of one role. Many appear
/// only in a certain state.
#[derive(Default)]
struct Seen {
    commands: Names,
    fields: Names,
    metrics: Names,
}

impl Seen {
    fn add(&mut self, node: &Node) {
        let mut client = node.connect();
        assert!(client.run("NO-SUCH-COMMAND").is_error(), "error statistics need an error");
        self.commands.extend(client.run("COMMAND LIST").texts());
        self.add_fields(&client.run("INFO everything").text());
        let metrics = get(node, "/metrics", &[]);
        assert_eq!(metrics.status, 200, "{metrics:?}");
        let typed = metrics.body.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        self.metrics.extend(typed.map(str::to_owned));
    }

    /// Records the field names in the INFO text `info`, each as `section field`. A field with keys,
    /// like `db0:keys=1`, is recorded once per key and with a wildcard for its variable part:
    /// `keyspace db*:keys`.
    fn add_fields(&mut self, info: &str) {
        let mut section = String::new();
        for line in info.lines() {
            if let Some(title) = line.strip_prefix("# ") {
                section = title.to_lowercase();
            }
            let Some((field, value)) = line.split_once(':') else { continue };
            let keys = value.split(',').filter_map(|pair| Some(pair.split_once('=')?.0));
            let keys: Vec<&str> = keys.collect();
            if keys.is_empty() {
                self.fields.insert(format!("{section} {field}"));
            }
            let families = ["cmdstat_", "errorstat_", "latency_percentiles_usec_"];
            let stem = families.into_iter().find(|family| field.starts_with(family));
            let stem = stem.unwrap_or(field.trim_end_matches(|it: char| it.is_ascii_digit()));
            self.fields.extend(keys.iter().map(|key| format!("{section} {stem}*:{key}")));
        }
    }

    #[track_caller]
    fn compare(&self, role: &str) {
        compare(&format!("{role}_commands"), &self.commands);
        compare(&format!("{role}_info"), &self.fields);
        compare(&format!("{role}_metrics"), &self.metrics);
    }
}

/// Every released command, INFO field and metric name of a data node still exists. Regression: this
/// includes `hop_batches` and `parks` in INFO.
#[test]
fn names_of_a_node() {
    let mut seen = Seen::default();
    let mut primary = Start::ringfort(2).option("--appendonly", "yes").node();
    let mut client = primary.connect();
    for command in [
        "CONFIG SET latency-monitor-threshold 1 slowlog-log-slower-than 0",
        "DEBUG SLEEP 0.005",
        "SET key value EX 10000",
        "HSET hash field value",
        "HEXPIRE hash 10000 FIELDS 1 field",
        "SAVE",
        "CONFIG SET min-replicas-to-write 1",
    ] {
        assert!(!client.run(command).is_error(), "{command}");
    }
    let snapshot = fs::read(primary.directory().join("dump.rdb")).unwrap();

    // A replica whose link is up, then down.
    let replica = Node::ringfort(1);
    follow(&replica, &primary);
    wait_for_link(&replica);
    seen.add(&primary);
    seen.add(&replica);

    // A replica in a full sync.
    let syncing = Node::ringfort(1);
    config_set(&primary, "rdb-key-save-delay", "1000000000");
    follow(&syncing, &primary);
    eventually("the sync begins", || {
        (syncing.info("master_sync_in_progress") == "1").then_some(())
    });
    seen.add(&syncing);
    kill(&mut primary);
    wait_for_link_down(&replica);
    seen.add(&replica);

    let loading = Start::ringfort(1).option("--key-load-delay", "1000000000");
    let mut loading =
        loading.with_file("dump.rdb", &snapshot).node_after_log_line("Loading RDB file");
    eventually("it loads", || (loading.info("loading") == "1").then_some(()));
    seen.add(&loading);
    kill(&mut loading);

    let synchronous = Start::ringfort(1).option("--min-sync-replicas", "1").node();
    eventually("it leads", || (synchronous.info("quorum_status") == "no-quorum").then_some(()));
    seen.add(&synchronous);

    let clustered = member(OURS).node();
    seen.add(&clustered);
    seen.add_fields(&format!("# cluster-info\n{}", clustered.connect().run("CLUSTER INFO").text()));
    seen.add(&Start::ringfort(1).with_tls(&CertificateDirectory::create()).node());
    let tiered = Start::ringfort(1).option("--tier-dir", ".").option("--tier-size", "1gb");
    seen.add(&tiered.node());
    seen.compare("node");
}

#[test]
fn names_of_a_sentinel() {
    let primary = Node::ringfort(1);
    let sentinel = watch(OURS, primary.port(), &Settings::with_quorum(1));
    wait_until_met(&[&sentinel], 0);
    let mut seen = Seen::default();
    seen.add(&sentinel);
    seen.compare("sentinel");
}

#[test]
fn names_of_a_proxy() {
    let backend = Node::ringfort(1);
    let mut seen = Seen::default();
    for proxy in [proxy_for_servers(&[&backend], &[]), proxy_for_groups(&[&backend], &[])] {
        let mut client = proxy.connect();
        eventually("the proxy forwards commands", || {
            (client.run("SET key value") == Reply::ok()).then_some(())
        });
        // The proxy omits the keys of a backend that is slow to answer.
        let keyspace = || Some(client.run("INFO keyspace").text()).filter(|it| it.contains("db0:"));
        seen.add_fields(&eventually("the proxy reports key counts", keyspace));
        seen.add(&proxy);
    }
    seen.compare("proxy");
}

/// Every released directive name still exists. `CONFIG GET *` omits hidden directives, so names are
/// also taken from the generated manual.
#[test]
fn names_of_directives() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    let manual = include_str!("../../../docs/configuration.md");
    let quoted = manual.split('`').skip(1).step_by(2).map(str::to_owned);
    let mut found = Names::new();
    for name in quoted.chain(listed("directives")).chain(["*".to_owned()]) {
        let pairs = client.call(&["CONFIG", "GET", &name]).pairs();
        found.extend(pairs.iter().map(|(name, _)| name.text()));
    }
    compare("directives", &found);
}

/// Released directives that CONFIG GET does not know are still accepted in the sample configuration
/// files that use them.
#[test]
fn directives_that_exist_only_in_files() {
    for name in ["node", "sentinel", "proxy_cluster", "proxy_groups", "proxy_servers"] {
        let text = fs::read(fixture(&format!("released/names/{name}.conf"))).unwrap();
        CheckDirectory::new().check("file.conf", text).is(0, &[]);
    }
}
