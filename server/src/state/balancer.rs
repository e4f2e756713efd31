//! Decides when clients move between workers. It has no clock and does no I/O: worker 0 passes it
//! the loads that the workers have published, and forwards its orders.
//!
//! A worker that sleeps after every few requests spends much of its time on waking up. Merging the
//! busy clients of two such workers saves that time. A saturated worker passes some of its clients
//! to workers with spare capacity, which undoes a merge, and also separates demanding clients that
//! happen to share a worker.
//!
//! Clients that share hot keys run one at a time anyway, and on different workers they also wait for
//! each other. They are **gathered** on one worker. Only a trial shows whether that worker can do
//! their network I/O too: if it serves as many commands as all did, it keeps them even when saturated.

use ringfort_sort::ColdSort;
use ringfort_store::number_set::NumberSet;

use crate::stats::counters::ServerStats;

/// The time over which a load is measured.
pub(crate) const PERIOD_US: u64 = 100_000;

/// Below this fraction of a CPU, a merge saves too little.
const MERGED_BUSY_MIN: f64 = 0.1;
/// The limit on the sum of two merged loads. It exceeds one CPU, because the merged worker has
/// fewer wake-ups and so needs less than the sum.
const MERGED_BUSY_MAX: f64 = 1.1;
/// A worker is merged only if its mean time from a wake-up to the next sleep is shorter than this.
const MERGED_RUN_US_MAX: f64 = 150.0;

/// A worker is saturated if it is this busy and rarely runs out of work. Busy alone is not enough:
/// until requests queue up, more of them only make each wake-up serve more.
const SATURATED_BUSY_MIN: f64 = 0.9;
const SATURATED_RUN_US_MIN: f64 = 200.0;
/// A worker that competes with other threads for its CPU never looks very busy, even when it cannot
/// keep up. It counts as saturated at this lower load if it runs much longer without a sleep.
const STARVED_BUSY_MIN: f64 = 0.3;
const STARVED_RUN_US_MIN: f64 = 5000.0;

/// A worker takes clients from a saturated one only if it is less busy by this much.
const SPARE_MIN: f64 = 0.25;

/// The pause between the undoing of a merge and the next merge. It doubles each time, unless the
/// merge has lasted longer than the maximum.
const BACKOFF_US_MIN: u64 = 1_000_000;
const BACKOFF_US_MAX: u64 = 64_000_000;

/// The limit on the sum of the loads in a gathering. It far exceeds one CPU, because much of that
/// load is the cost of the lock conflicts, which gathering removes.
const GATHERED_BUSY_MAX: f64 = 1.9;

/// A gathering has failed if the rate of commands falls below this fraction of the earlier one.
const GATHERED_RATE_MIN: f64 = 0.85;

/// Gathered clients may move on to other keys, and would then overload one worker for nothing. So
/// after this time a saturated worker passes them on again. If they still collide, they are soon
/// gathered again.
const GATHERED_US: u64 = 5_000_000;

/// A worker's load in one period.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    /// The end of the period, in monotonic microseconds.
    at_us: u64,
    /// The fraction of the period that the worker used a CPU, other than for spinning.
    busy: f64,
    /// The mean CPU time until the worker ran out of work.
    run_us: f64,
    /// Whether the worker mostly spun instead of sleeping. Its few clients then have the lowest
    /// latency where they are.
    spins: bool,
    /// The number of commands per second.
    rate: f64,
    /// The stripes for which its clients have kept waiting.
    contested: NumberSet,
}

impl Load {
    /// Computes the load of the `period_us` that end at `at_us`, from the counters at both ends.
    pub(crate) fn between(
        before: &ServerStats,
        after: &ServerStats,
        contested: NumberSet,
        period_us: u64,
        at_us: u64,
    ) -> Load {
        // CONFIG RESETSTAT lowers the counters, so the difference saturates at zero.
        let growth = |of: fn(&ServerStats) -> u64| of(after).saturating_sub(of(before)) as f64;
        let sleeps = growth(|stats| stats.sleeps);
        let spins = growth(|stats| stats.spins_fruitful);
        let busy_us = growth(|stats| stats.busy_us);
        Load {
            at_us,
            busy: busy_us / period_us as f64,
            run_us: busy_us / (sleeps + spins + 1.0),
            spins: spins > sleeps,
            rate: growth(|stats| stats.commands) * 1e6 / period_us as f64,
            contested,
        }
    }

    fn is_saturated(&self) -> bool {
        self.busy >= SATURATED_BUSY_MIN && self.run_us >= SATURATED_RUN_US_MIN
            || self.busy >= STARVED_BUSY_MIN && self.run_us >= STARVED_RUN_US_MIN
    }

    fn is_mergeable(&self) -> bool {
        self.busy >= MERGED_BUSY_MIN && self.run_us < MERGED_RUN_US_MAX && !self.spins
    }
}

/// An instruction to worker `from` to pass on some of its recently active clients.
#[derive(Debug, PartialEq)]
pub(crate) struct Order {
    pub from: usize,
    /// Each receiving worker, with its fraction of those clients.
    pub fractions: Vec<(usize, f64)>,
    /// Whether it concerns only the clients that have waited for contested stripes.
    pub only_colliding: bool,
}

/// The move of some workers' colliding clients to another worker.
#[derive(Debug)]
struct Gathering {
    from: Vec<usize>,
    to: usize,
    at_us: u64,
    /// The commands per second of all these workers before the move.
    rate: f64,
}

#[derive(Debug, Default)]
pub(crate) struct Balancer {
    /// Loads from before this time may not show the effect of the last orders.
    settled_us: u64,
    /// The workers whose clients were merged into others. Their load is background work, such as a
    /// snapshot, which the others have too.
    emptied: Vec<usize>,
    merged_us: u64,
    next_merge_us: u64,
    backoff_us: u64,
    gatherings: Vec<Gathering>,
    next_gathering_us: u64,
    gathering_backoff_us: u64,
}

impl Balancer {
    /// Returns the moves to start now. `loads` has each worker's last period.
    pub(crate) fn plan(&mut self, loads: &[Load], now_us: u64) -> Vec<Order> {
        // A worker with an old load is stuck in a long command, so no clients move from it or to
        // it.
        let oldest_us = self.settled_us.max(now_us.saturating_sub(2 * PERIOD_US));
        let mut workers: Vec<(usize, Load)> =
            loads.iter().copied().enumerate().filter(|(_, load)| load.at_us >= oldest_us).collect();
        workers.cold_sort_by(|(_, left), (_, right)| left.busy.total_cmp(&right.busy));
        self.review_gatherings(&workers, now_us);
        let mut orders = self.gather(workers.clone(), now_us);
        if orders.is_empty() {
            workers.retain(|(worker, _)| {
                self.gatherings.iter().all(|gathering| gathering.to != *worker)
            });
            orders = match workers.iter().any(|(_, load)| load.is_saturated()) {
                true => self.spread(workers, now_us),
                false => self.merge(workers, now_us),
            };
        }
        if !orders.is_empty() {
            self.settled_us = now_us + PERIOD_US;
        }
        orders
    }

    /// Ends the gatherings that have failed or are old.
    fn review_gatherings(&mut self, workers: &[(usize, Load)], now_us: u64) {
        let load_of = |worker| workers.iter().find(|(id, _)| *id == worker).map(|(_, load)| load);
        let has_failed = |gathering: &Gathering| {
            let left_behind: Option<f64> =
                gathering.from.iter().map(|from| Some(load_of(*from)?.rate)).sum();
            let Some(left_behind) = left_behind else { return false };
            let Some(to) = load_of(gathering.to) else { return false };
            to.is_saturated() && left_behind + to.rate < GATHERED_RATE_MIN * gathering.rate
        };
        if self.gatherings.extract_if(.., |gathering| has_failed(gathering)).count() > 0 {
            self.gathering_backoff_us =
                (2 * self.gathering_backoff_us).clamp(BACKOFF_US_MIN, BACKOFF_US_MAX);
            self.next_gathering_us = now_us + self.gathering_backoff_us;
        }
        if self
            .gatherings
            .extract_if(.., |gathering| now_us >= gathering.at_us + GATHERED_US)
            .count()
            > 0
        {
            self.gathering_backoff_us = 0;
        }
    }

    /// Gives each of the busiest workers the clients that collide with its own, from as many of the
    /// least busy workers as it may have room for.
    fn gather(&mut self, mut workers: Vec<(usize, Load)>, now_us: u64) -> Vec<Order> {
        let mut orders = Vec::new();
        workers.retain(|(_, load)| !load.contested.is_empty());
        while now_us >= self.next_gathering_us
            && let Some((to, target)) = workers.pop()
        {
            let mut gathering =
                Gathering { from: Vec::new(), to, at_us: now_us, rate: target.rate };
            let mut busy = target.busy;
            workers.retain(|(from, load)| {
                let joins = load.contested.meets(&target.contested)
                    && busy + load.busy <= GATHERED_BUSY_MAX;
                if joins {
                    busy += load.busy;
                    gathering.rate += load.rate;
                    gathering.from.push(*from);
                    orders.push(Order {
                        from: *from,
                        fractions: vec![(to, 1.0)],
                        only_colliding: true,
                    });
                }
                !joins
            });
            if !gathering.from.is_empty() {
                self.gatherings.retain(|old| old.to != to && !gathering.from.contains(&old.to));
                self.gatherings.push(gathering);
            }
        }
        orders
    }

    /// Divides the other workers among the saturated ones, and evens out the load of each group.
    fn spread(&mut self, mut workers: Vec<(usize, Load)>, now_us: u64) -> Vec<Order> {
        for (_, load) in workers.iter_mut().filter(|(worker, _)| self.emptied.contains(worker)) {
            *load = Load::default();
        }
        let (saturated, others): (Vec<_>, Vec<_>) =
            workers.into_iter().partition(|(_, load)| load.is_saturated());
        if !std::mem::take(&mut self.emptied).is_empty() {
            let has_lasted = now_us - self.merged_us > BACKOFF_US_MAX;
            let doubled_us = if has_lasted { 0 } else { 2 * self.backoff_us };
            self.backoff_us = doubled_us.clamp(BACKOFF_US_MIN, BACKOFF_US_MAX);
        }
        self.next_merge_us = now_us + self.backoff_us.max(BACKOFF_US_MIN);
        let order = |(group_number, (from, load)): (usize, &(usize, Load))| {
            let group = others.iter().skip(group_number).step_by(saturated.len());
            let receivers: Vec<_> =
                group.filter(|(_, other)| other.busy + SPARE_MIN <= load.busy).collect();
            let sum = load.busy + receivers.iter().map(|(_, other)| other.busy).sum::<f64>();
            let mean = sum / (receivers.len() + 1) as f64;
            let below: Vec<_> =
                receivers.into_iter().filter(|(_, other)| other.busy < mean).collect();
            let room: f64 = below.iter().map(|(_, other)| mean - other.busy).sum();
            let surplus = (load.busy - mean) / load.busy;
            let fractions =
                below.iter().map(|(to, other)| (*to, surplus * (mean - other.busy) / room));
            (!below.is_empty()).then(|| Order {
                from: *from,
                fractions: fractions.collect(),
                only_colliding: false,
            })
        };
        saturated.iter().rev().enumerate().filter_map(order).collect()
    }

    /// Merges each of the least busy workers into the busiest one that has room for it.
    fn merge(&mut self, mut workers: Vec<(usize, Load)>, now_us: u64) -> Vec<Order> {
        let mut orders = Vec::new();
        workers.retain(|(_, load)| load.is_mergeable());
        while now_us >= self.next_merge_us && !workers.is_empty() {
            let (from, load) = workers.remove(0);
            let fits = |(_, other): &(usize, Load)| load.busy + other.busy <= MERGED_BUSY_MAX;
            let Some(at) = workers.iter().rposition(fits) else { break };
            let (to, _) = workers.remove(at);
            self.emptied.retain(|worker| ![from, to].contains(worker));
            self.emptied.push(from);
            self.merged_us = now_us;
            orders.push(Order { from, fractions: vec![(to, 1.0)], only_colliding: false });
        }
        orders
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const IDLE: (f64, f64) = (0.0, 10.0);
    const LIGHT: (f64, f64) = (0.4, 15.0);
    const SATURATED: (f64, f64) = (1.0, 50_000.0);

    fn load((busy, run_us): (f64, f64), at_us: u64) -> Load {
        Load { at_us, busy, run_us, ..Load::default() }
    }

    fn plan(balancer: &mut Balancer, now_ms: u64, loads: &[(f64, f64)]) -> Vec<Order> {
        let loads: Vec<Load> = loads.iter().map(|own| load(*own, now_ms * 1000)).collect();
        balancer.plan(&loads, now_ms * 1000)
    }

    fn first_plan(loads: &[(f64, f64)]) -> Vec<Order> {
        plan(&mut Balancer::default(), 1000, loads)
    }

    fn order(from: usize, fractions: &[(usize, f64)]) -> Order {
        Order { from, fractions: fractions.to_vec(), only_colliding: false }
    }

    #[test]
    fn light_workers_merge_in_pairs_that_fit() {
        assert_eq!(first_plan(&[LIGHT, IDLE, (0.3, 15.0)]), [order(2, &[(0, 1.0)])]);
        assert_eq!(first_plan(&[LIGHT; 4]), [order(0, &[(3, 1.0)]), order(1, &[(2, 1.0)])]);
        assert_eq!(first_plan(&[LIGHT, (0.85, 15.0)]), []);
    }

    #[test]
    fn workers_that_gain_nothing_do_not_merge() {
        assert_eq!(first_plan(&[(0.05, 15.0); 2]), [], "too little load");
        assert_eq!(first_plan(&[(0.4, 500.0); 2]), [], "few wake-ups");
        let spinning = Load { spins: true, ..load(LIGHT, 1_000_000) };
        assert_eq!(Balancer::default().plan(&[spinning; 2], 1_000_000), []);
    }

    #[test]
    fn a_saturated_worker_shares_with_all_that_have_spare_capacity() {
        assert_eq!(
            first_plan(&[IDLE, SATURATED, IDLE, (0.8, 20.0), IDLE]),
            [order(1, &[(0, 0.25), (2, 0.25), (4, 0.25)])]
        );
        assert_eq!(first_plan(&[SATURATED, (0.5, 20.0)]), [order(0, &[(1, 0.25)])]);
        assert_eq!(first_plan(&[SATURATED; 3]), []);
        assert_eq!(first_plan(&[(0.97, 30.0), IDLE]), [], "it still keeps up");
    }

    #[test]
    fn a_stuck_worker_gets_no_clients() {
        let loads = [load(SATURATED, 9_000_000), load(IDLE, 1_000_000)];
        assert_eq!(Balancer::default().plan(&loads, 9_000_000), []);
    }

    #[test]
    fn background_work_on_all_workers_undoes_a_merge() {
        let mut balancer = Balancer::default();
        assert_eq!(plan(&mut balancer, 1000, &[LIGHT; 2]), [order(0, &[(1, 1.0)])]);
        assert_eq!(plan(&mut balancer, 1050, &[SATURATED; 2]), [], "measured during the move");
        assert_eq!(plan(&mut balancer, 2000, &[SATURATED; 2]), [order(1, &[(0, 0.5)])]);
        assert_eq!(plan(&mut balancer, 3000, &[SATURATED; 2]), []);
    }

    #[test]
    fn a_merge_that_keeps_failing_is_tried_ever_more_rarely() {
        let mut balancer = Balancer::default();
        let mut is_merged = false;
        let mut merges_s = Vec::new();
        for now_ms in (0..200_000).step_by(100) {
            let loads = if is_merged { [IDLE, SATURATED] } else { [LIGHT; 2] };
            if !plan(&mut balancer, now_ms, &loads).is_empty() {
                is_merged = !is_merged;
                if is_merged {
                    merges_s.push(now_ms / 1000);
                }
            }
        }
        assert_eq!(merges_s, [0, 1, 3, 7, 15, 31, 63, 127, 191]);
    }

    /// Plans at `now_ms` for workers with these loads, rates of commands and contested stripes.
    fn plan_hot(
        balancer: &mut Balancer,
        now_ms: u64,
        loads: &[((f64, f64), f64, &[usize])],
    ) -> Vec<Order> {
        let hot = |(own, rate, stripes): &(_, f64, &[usize])| Load {
            rate: *rate,
            contested: stripes.iter().copied().collect(),
            ..load(*own, now_ms * 1000)
        };
        balancer.plan(&loads.iter().map(hot).collect::<Vec<_>>(), now_ms * 1000)
    }

    const FIGHTING: (f64, f64) = (0.7, 500.0);

    fn gathering(from: usize, to: usize) -> Order {
        Order { only_colliding: true, ..order(from, &[(to, 1.0)]) }
    }

    #[test]
    fn clients_are_gathered_with_those_that_they_collide_with() {
        let loads = [&[1][..], &[2], &[3], &[2, 9], &[1]].map(|stripes| (FIGHTING, 100.0, stripes));
        assert_eq!(
            plan_hot(&mut Balancer::default(), 1000, &loads),
            [gathering(0, 4), gathering(1, 3)]
        );
    }

    #[test]
    fn one_gathering_takes_from_as_many_workers_as_fit() {
        let loads = [((0.45, 500.0), 100.0, &[1][..]); 6];
        assert_eq!(
            plan_hot(&mut Balancer::default(), 1000, &loads),
            [gathering(0, 5), gathering(1, 5), gathering(2, 5), gathering(3, 4)]
        );
    }

    #[test]
    fn a_saturated_worker_keeps_gathered_clients_only_while_it_serves_as_many_commands() {
        let fighting = [(FIGHTING, 100.0, &[1][..]); 2];
        let gathered = |rate| [(IDLE, 0.0, &[][..]), (SATURATED, rate, &[])];
        let spread = [order(1, &[(0, 0.5)])];
        let mut balancer = Balancer::default();
        assert_eq!(plan_hot(&mut balancer, 1000, &fighting), [gathering(0, 1)]);
        assert_eq!(plan_hot(&mut balancer, 2000, &gathered(210.0)), []);
        assert_eq!(plan_hot(&mut balancer, 6000, &gathered(210.0)), spread, "another trial");
        assert_eq!(plan_hot(&mut balancer, 6200, &fighting), [gathering(0, 1)]);
        assert_eq!(plan_hot(&mut balancer, 6400, &gathered(120.0)), spread);
        assert_eq!(plan_hot(&mut balancer, 6600, &fighting), [], "it has just failed");
        assert_eq!(plan_hot(&mut balancer, 7400, &fighting), [gathering(0, 1)]);
    }

    proptest! {
        #[test]
        fn no_worker_is_in_two_orders_and_none_gives_more_than_it_has(
            rounds in prop::collection::vec(
                prop::collection::vec((0.0..1.05, prop_oneof![1.0..300.0, 1e3..1e5]), 6),
                1..10,
            ),
        ) {
            let mut balancer = Balancer::default();
            for (round, loads) in (1..).zip(&rounds) {
                let mut involved = std::collections::BTreeSet::new();
                for Order { from, fractions, .. } in plan(&mut balancer, round * 700, loads) {
                    prop_assert!(involved.insert(from));
                    prop_assert!(fractions.iter().all(|(to, fraction)| involved.insert(*to) && *fraction > 0.0));
                    prop_assert!(fractions.iter().map(|(_, fraction)| fraction).sum::<f64>() <= 1.0);
                }
            }
        }
    }
}
