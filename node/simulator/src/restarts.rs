//! A simulation of one node that starts and shuts down repeatedly, while a new client increments a
//! counter at every step. The shutdown may begin at any step, also during the load.
//!
//! No two clients may get the same value, which would mean that an increment was lost.

use std::collections::BTreeSet;

use ringfort_net::simulation;

use super::Random;
use super::client::Client;
use super::host::Host;
use super::node::now_us;
use super::resp::{Frame, words};
use super::workload::Operation;

/// The number of starts in a run that must acknowledge an increment.
const SERVING_STARTS: usize = 8;

const RUN_US_MAX: u64 = 600_000_000;
const CLIENTS_MAX: usize = 20;

/// Runs and checks one seed on the current thread, in an empty current directory.
pub fn run(mut random: Random) {
    ringfort_server::log::set_level(None);
    let mut host = Host::new(0, None, Default::default(), random.fork());
    let (mut values, mut serving_starts) = (BTreeSet::new(), 0);
    let deadline_us = now_us() + RUN_US_MAX;
    while serving_starts < SERVING_STARTS {
        let replies = run_process(&mut host, &mut random, deadline_us);
        serving_starts += usize::from(replies.iter().any(|it| matches!(it, Frame::Integer(_))));
        for reply in replies {
            match reply {
                Frame::Integer(value) => assert!(values.insert(value), "{value} is returned twice"),
                other => assert!(other.is_error_with("LOADING"), "INCR replies {other:?}"),
            }
        }
    }
}

/// Runs the node from its start to its shutdown, and returns the replies to the increments.
fn run_process(host: &mut Host, random: &mut Random, deadline_us: u64) -> Vec<Frame> {
    host.start();
    let node = host.node.clone().expect("it has started");
    let steps_max = random.pick(&[20, 60, 300]);
    let shutdown_step = random.within(0..=steps_max);
    let mut connect = || Client::over(node.connect_to_any_worker(), 0, random.fork()).patient();
    let (mut administrator, mut clients, mut replies) = (connect(), Vec::new(), Vec::new());
    for step in (0..).take_while(|_| !node.has_stopped()) {
        assert!(now_us() < deadline_us, "the node does not serve, or does not shut down");
        if step >= shutdown_step && administrator.is_done() {
            administrator.administer("SHUTDOWN SAVE");
        }
        if clients.len() < CLIENTS_MAX {
            let mut client = connect();
            client.plan([Operation::Command(words("INCR counter"))]);
            client.step(&node);
            clients.push(client);
        }
        administrator.step_if_open(&node);
        host.step();
        for mut client in clients.extract_if(.., |it| it.step(&node) && it.is_done()) {
            replies.extend(client.finished.pop().expect("it is done").replies);
            client.disconnect(&node);
        }
        simulation::advance_us(500);
    }
    host.stop(false);
    replies
}
