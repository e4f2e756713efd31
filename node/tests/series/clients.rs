//! What client libraries and monitoring programs send.

use crate::common::client::transcript;
use crate::common::suites::{copy_of, run_in};
use crate::common::{Node, Start};

/// `test_uncompressed` is left out, because it expects ENCODING UNCOMPRESSED to take more memory.
fn check_with_redis_py(protocol: u8) {
    let node = Start::ringfort(4).option("--reported-redis-version", "8.10.0").node();
    let url = format!("redis://{}/0", node.address());
    let line = format!(
        "/usr/bin/python3 -m pytest tests/test_timeseries.py -q -rsfE --tb=short \
         --deselect tests/test_timeseries.py::test_uncompressed \
         -o filterwarnings= --protocol={protocol} --redis-url={url} --redis-mod-url={url}"
    );
    let printed = run_in(&copy_of("redis-py"), &line);
    println!("{printed}");
    // The skipped tests are for servers before Redis 8.
    assert!(printed.contains("93 passed, 2 skipped"), "{printed}");
}

#[test]
fn tests_of_redis_py_pass_in_resp2() {
    check_with_redis_py(2);
}

#[test]
fn tests_of_redis_py_pass_in_resp3() {
    check_with_redis_py(3);
}

/// Telegraf sends its labels with every sample. Without an aggregation, Grafana's TS.MRANGE has a
/// stray number.
#[test]
fn the_requests_of_telegraf_and_grafana_work() {
    let node = Node::ringfort(2);
    transcript(
        &mut node.connect(),
        r#"
        > TS.ADD cpu_idle 1000 97.5 LABELS host web1
        :1000
        > EXPIRE cpu_idle 3600
        :1
        > TS.ADD cpu_idle 2000 98.5 LABELS host web1
        :2000
        > TS.RANGE cpu_idle 0 5000 AGGREGATION avg 5000
        [[:0, +98]]
        > TS.MRANGE 0 1500 0 WITHLABELS FILTER host=web1
        [["cpu_idle", [["host", "web1"]], [[:1000, +97.5]]]]
        > TS.MRANGE 0 5000 AGGREGATION max 5000 WITHLABELS FILTER host=web1 GROUPBY host REDUCE max
        [["host=web1", [["host", "web1"], ["__reducer__", "max"], ["__source__", "cpu_idle"]], [[:0, +98.5]]]]
        > TS.GET cpu_idle
        [:2000, +98.5]
        > TS.MGET WITHLABELS FILTER host=web1
        [["cpu_idle", [["host", "web1"]], [:2000, +98.5]]]
        > TS.QUERYINDEX host=web1
        ["cpu_idle"]
        > TS.INFO cpu_idle
        [+totalSamples, :2, +memoryUsage, ...
        "#,
    );
}
