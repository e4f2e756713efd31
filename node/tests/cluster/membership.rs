//! Nodes join a cluster and leave it while an application writes.

use crate::common::cluster::{
    Application, OURS, address, cluster, id, member, redis_cli_cluster, wait_until_replica_of,
    wait_until_settled,
};
use crate::common::{Node, Reply, eventually};

#[test]
fn nodes_join_and_leave_by_redis_cli_while_an_application_writes() {
    let mut nodes = cluster(&[OURS; 3], &[]);
    let mut application = Application::start(&nodes[0], 0);
    let (existing, followed) = (address(&nodes[0]), id(&nodes[1]));
    let known = |node: &Node| match node.connect().run("CLUSTER NODES") {
        // A replica replies with an error while it is loading.
        Reply::Error(_) => 0,
        answer => answer.text().lines().count(),
    };
    let as_replica = ["--cluster-slave", "--cluster-master-id", &followed];
    for options in [&[][..], &as_replica] {
        let joining = member(OURS).node();
        redis_cli_cluster(&[&["add-node", &address(&joining), &existing], options].concat());
        nodes.push(joining);
        // Until then, redis-cli refuses to add another node.
        eventually("all nodes know the new node", || {
            nodes.iter().all(|node| known(node) == nodes.len()).then_some(())
        });
        application.wait_for_more();
    }
    wait_until_replica_of(&nodes[4], &nodes[1]);

    for leaving in [nodes.pop().unwrap(), nodes.pop().unwrap()] {
        redis_cli_cluster(&["del-node", &existing, &id(&leaving)]);
        application.wait_for_more();
        eventually("the removed node knows only itself", || (known(&leaving) == 1).then_some(()));
    }
    assert!(nodes.iter().all(|node| known(node) == 3));
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    application.assert_confirmed_writes_survive();
}
