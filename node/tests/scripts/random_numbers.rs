//! `math.random` on a node with several interpreters.

use std::collections::BTreeSet;

use crate::common::{Client, Reply, Start};

/// Regression: scripts on different workers must not draw the same numbers, unless they set a seed.
#[test]
fn each_worker_draws_other_numbers() {
    const CLIENTS: usize = 8;
    const DRAW: &str = "return math.random(1e9) .. ' ' .. math.random(1e9)";
    const DRAW_SEEDED: &str = "math.randomseed(0) return math.random(1000000)";
    let node = Start::ringfort(4).option("--connection-balancing", "no").node();
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| node.connect()).collect();
    let draw = |client: &mut Client| client.call(&["EVAL", DRAW, "0"]).text();
    let drawn: BTreeSet<String> = clients.iter_mut().map(draw).collect();
    assert_eq!(drawn.len(), CLIENTS, "{drawn:?}");
    for client in &mut clients {
        assert_eq!(client.call(&["EVAL", DRAW_SEEDED, "0"]), Reply::Integer(170_829));
    }
}
