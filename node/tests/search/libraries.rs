//! Libraries that need search.

use crate::common::Node;
use crate::common::programs::check_script;
use crate::common::suites::{copy_of, run_in};

#[test]
fn redisvl_searches_and_caches() {
    check_script("/usr/bin/python3", "python/redisvl_example.py");
}

fn check_with_redis_py(protocol: u8) {
    let node = Node::ringfort(4);
    let url = format!("redis://{}/0", node.address());
    let classes = [
        "TestAggregations",
        "TestSearchWithJsonIndex",
        "TestSearchLanguages",
        "TestBaseSearchFunctionality::test_client",
        "TestBaseSearchFunctionality::test_auto_complete",
    ];
    let tests = classes.map(|class| format!("tests/test_search.py::{class}")).join(" ");
    let line = format!(
        "/usr/bin/python3 -m pytest {tests} -q -rsfE --tb=short -o filterwarnings= \
         --protocol={protocol} --redis-url={url} --redis-mod-url={url}"
    );
    let printed = run_in(&copy_of("redis-py"), &line);
    // The skipped tests need a server that reports version 8.
    assert!(printed.contains("26 passed, 12 skipped"), "{printed}");
}

#[test]
fn tests_of_redis_py_pass_in_resp2() {
    check_with_redis_py(2);
}

#[test]
fn tests_of_redis_py_pass_in_resp3() {
    check_with_redis_py(3);
}
