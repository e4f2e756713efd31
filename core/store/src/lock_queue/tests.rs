//! Simulates workers whose clients lock stripes in a loop. A worker runs a round only when its
//! queue says so, so a lost wake-up shows as starvation.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::locks::StripeLocks;

/// The simulated duration of an event loop iteration.
const STEP_US: u64 = 500;

/// A client that requests its stripes again as soon as it has released them.
#[derive(Clone, Debug)]
struct Client {
    worker: usize,
    stripes: NumberSet,
    /// How many steps it keeps them, as a suspended task.
    hold_steps: u64,
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Idle,
    Waiting { since: u64 },
    Holding { until: u64 },
}

struct Node {
    workers: Vec<(LockSet, LockQueue<usize>)>,
    clients: Vec<(Client, State)>,
    step: u64,
    rounds: u64,
    grants: u64,
}

impl Node {
    fn new(workers: usize, clients: Vec<Client>) -> Node {
        let locks = Arc::new(StripeLocks::default());
        let lock_set =
            || if workers == 1 { LockSet::of_all() } else { LockSet::new(locks.clone()) };
        Node {
            workers: (0..workers).map(|_| (lock_set(), LockQueue::default())).collect(),
            clients: clients.into_iter().map(|client| (client, State::Idle)).collect(),
            step: 0,
            rounds: 0,
            grants: 0,
        }
    }

    fn try_lock(&mut self, number: usize, priority: Priority) -> bool {
        let (client, state) = &mut self.clients[number];
        let locks = &self.workers[client.worker].0;
        locks.open_guard();
        let is_locked =
            locks.try_lock_all(&client.stripes) && locks.may_keep(&client.stripes, priority);
        if is_locked {
            locks.park(&client.stripes);
            self.grants += 1;
            *state = State::Holding { until: self.step + client.hold_steps };
        }
        locks.unlock();
        locks.close_guard();
        is_locked
    }

    /// Runs one step. New requests come before the queues, which is the worst case for fairness.
    fn advance(&mut self) {
        self.step += 1;
        let now_us = self.step * STEP_US;
        for number in 0..self.clients.len() {
            let (Client { worker, stripes, .. }, state) = self.clients[number].clone();
            match state {
                State::Holding { until } if until <= self.step => {
                    self.workers[worker].0.free(&stripes);
                }
                State::Idle => {}
                _ => continue,
            }
            if !self.try_lock(number, Priority::LAST) {
                self.clients[number].1 = State::Waiting { since: self.step };
                let (locks, queue) = &mut self.workers[worker];
                queue.push(number, stripes, RequestKind::Plain, locks, now_us);
            }
        }
        for worker in 0..self.workers.len() {
            let (locks, queue) = &mut self.workers[worker];
            if !queue.take_due(locks) {
                continue;
            }
            self.rounds += 1;
            let (mut round, waiting) = self.workers[worker].1.begin_round();
            for (number, place) in waiting {
                if round.would_fail_too(&place) {
                    round.keep_untried(number, place);
                    continue;
                }
                match self.try_lock(number, round.priority_of(&place)) {
                    true => round.leave(place),
                    false => round.keep(number, place, &self.workers[worker].0, now_us),
                }
            }
            let (locks, queue) = &mut self.workers[worker];
            queue.end_round(round, locks);
        }
    }

    fn waited_steps(&self, number: usize) -> u64 {
        match self.clients[number].1 {
            State::Waiting { since } => self.step - since,
            _ => 0,
        }
    }
}

fn nodes() -> impl Strategy<Value = (usize, Vec<Client>)> {
    let few = prop::collection::vec(0..6usize, 1..3).prop_map(NumberSet::from_iter);
    let stripes = prop_oneof![4 => few, 1 => Just(NumberSet::all(STRIPES))];
    (1..5usize).prop_flat_map(move |workers| {
        let client = (0..workers, stripes.clone(), 1..8u64)
            .prop_map(|(worker, stripes, hold_steps)| Client { worker, stripes, hold_steps });
        (Just(workers), prop::collection::vec(client, 2..9))
    })
}

proptest! {
    #[test]
    fn every_request_gets_its_locks((workers, clients) in nodes()) {
        // A request may have to reserve the stripes of each other client in turn, and so may the
        // requests ahead of it.
        let all_hold_steps: u64 = clients.iter().map(|client| client.hold_steps + 2).sum();
        let wait_max = clients.len() as u64 * all_hold_steps;
        let mut node = Node::new(workers, clients);
        for _ in 0..2 * wait_max {
            node.advance();
            for number in 0..node.clients.len() {
                prop_assert!(node.waited_steps(number) <= wait_max, "client {number} starves");
            }
        }
    }
}

#[test]
fn requests_for_all_stripes_behind_an_endless_task_delay_nobody_else() {
    let client = |worker, stripes, hold_steps| Client { worker, stripes, hold_steps };
    for workers in [1, 3] {
        let clients = vec![
            // The others get their tickets while this one holds everything.
            client(0, NumberSet::all(STRIPES), 5),
            client(0, NumberSet::of(1), u64::MAX / 2),
            client(1 % workers, NumberSet::all(STRIPES), 1),
            client(2 % workers, NumberSet::all(STRIPES), 1),
        ];
        let mut node = Node::new(workers, clients);
        for _ in 0..20 {
            // As the periodic retry does.
            node.workers.iter_mut().for_each(|(_, queue)| queue.wake());
            node.advance();
        }
        let reserved = node.workers[0].0.reservations().ahead_of(&NumberSet::FULL, Priority::LAST);
        assert_eq!(reserved, NumberSet::of(1));
        assert!(
            node.workers.iter().all(|(locks, queue)| !queue.is_due(locks)),
            "the workers may sleep"
        );
    }
}

/// Regression: a script starved that needed all stripes only when it was retried.
#[test]
fn a_request_reserves_the_stripes_of_its_last_attempt() {
    let locks = LockSet::of_all();
    let mut queue = LockQueue::default();
    queue.push((), NumberSet::of(1), RequestKind::Plain, &locks, 0);
    let (mut round, mut waiting) = queue.begin_round();
    let ((), mut place) = waiting.remove(0);
    queue.push((), NumberSet::of(2), RequestKind::Plain, &locks, PATIENCE_US);
    assert_eq!(queue.pop_if(&mut place, |()| true), Some(()));
    round.keep((), place, &locks, PATIENCE_US);
    let reserved = locks.reservations().ahead_of(&NumberSet::FULL, Priority::LAST);
    assert_eq!(reserved, NumberSet::of(2));
}

/// Regression: each release woke all workers.
#[test]
fn rounds_per_request_do_not_grow_with_the_workers() {
    let rounds_per_grant = |workers: usize| {
        let client = |worker| Client { worker, stripes: NumberSet::all(STRIPES), hold_steps: 1 };
        let mut node = Node::new(workers, (0..workers).map(client).collect());
        (0..2000).for_each(|_| node.advance());
        assert!(node.grants > 500, "only {} requests were served", node.grants);
        node.rounds as f64 / node.grants as f64
    };
    for workers in [4, 48] {
        assert!(rounds_per_grant(workers) < 5.0, "{workers}: {}", rounds_per_grant(workers));
    }
}

#[test]
fn the_end_of_the_exclusive_unit_wakes_one_worker_at_a_time() {
    let node = Arc::new(StripeLocks::default());
    let holder = LockSet::new(Arc::clone(&node));
    let exclusive = holder.try_lock_exclusive().unwrap();
    let mut workers = [1, 2].map(|stripe| {
        let locks = LockSet::new(Arc::clone(&node));
        let mut queue = LockQueue::default();
        queue.push((), NumberSet::of(stripe), RequestKind::ExclusiveUnit, &locks, 0);
        (locks, queue)
    });
    let due = |workers: &[(LockSet, LockQueue<()>); 2]| {
        workers.each_ref().map(|(locks, queue)| queue.is_due(locks))
    };
    assert_eq!(due(&workers), [false, false]);
    drop(exclusive);
    assert_eq!(due(&workers), [true, false]);

    let (locks, queue) = &mut workers[0];
    assert!(queue.take_due(locks));
    let (round, _served) = queue.begin_round();
    queue.end_round(round, locks);
    assert_eq!(due(&workers), [false, true]);
}

/// Regression: it waited for the key locks of its stripe instead.
#[test]
fn the_end_of_the_exclusive_unit_wakes_a_request_that_waits_for_it() {
    let node = Arc::new(StripeLocks::default());
    let holder = LockSet::new(Arc::clone(&node));
    let locks = LockSet::new(node);
    let stripes = NumberSet::of(1);
    holder.open_guard();
    assert!(holder.try_lock_all(&stripes));
    holder.park(&stripes);
    holder.close_guard();
    let exclusive = holder.try_lock_exclusive().unwrap();
    let mut queue = LockQueue::default();
    queue.push((), stripes, RequestKind::ExclusiveUnit, &locks, 0);
    assert!(!queue.is_due(&locks));
    drop(exclusive);
    assert!(queue.is_due(&locks));
}
