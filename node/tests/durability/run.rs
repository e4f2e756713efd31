//! Plays rounds on one deployment, verifies each, and keeps the statistics.

use std::collections::VecDeque;
use std::time::{Duration, Instant};
use std::{env, fs, process, thread};

use super::cache::CacheClient;
use super::checker::{Anomaly, Violation, check};
use super::clients::{Tally, Workload};
use super::deployment::{Deployment, MEMBERS, Topology};
use super::faults::Injector;
use super::health::{HealthyShard, compare_data, inspect, wait_until};
use super::history::{History, Value};
use super::keys::Keys;
use super::migrator::Migrator;
use super::schedule::Round;
use crate::common::{Random, field_in};

/// A round's keys must survive this many further rounds. They are then deleted, to bound memory.
const KEPT_ROUNDS: usize = 4;

/// A long run reports its progress after this many rounds.
const REPORT_ROUNDS: u64 = 50;

/// A recovery that takes longer is reported with its causes.
const SLOW_RECOVERY: Duration = Duration::from_secs(5);

/// One in this many rounds has the default `long-command-threshold`, which no command of the
/// workload reaches. The other rounds set it to 0, as do the members' configuration files.
const DEFAULT_THRESHOLD_ROUNDS: u64 = 3;

/// The values of each key of a round.
type Contents = Vec<Vec<Value>>;

pub struct Run {
    deployment: Deployment,
    injector: Injector,
    seed: u64,
    random: Random,
    start: Instant,
    /// The shard's state before the first round, and after the latest.
    first_term: u64,
    shard: HealthyShard,
    rounds: u64,
    /// The number of rounds that ended with another primary than they began with.
    primary_changes: u64,
    slowest_recovery: Duration,
    tally: Tally,
    kept: VecDeque<(Keys, Contents)>,
    /// The latest round's history and contents, for a failure report.
    latest: (History, Contents),
}

impl Run {
    /// Starts a deployment with `min-sync-replicas` set to `k`, and waits until it is healthy.
    pub fn start(topology: Topology, k: usize, seed: u64) -> Run {
        println!("{topology:?}, K = {k}, seed {seed}: starting");
        let mut run = Run {
            deployment: Deployment::start(topology, k, seed),
            injector: Injector::default(),
            seed,
            random: Random::new(!seed),
            start: Instant::now(),
            first_term: 0,
            shard: HealthyShard { primary: 0, term: 0 },
            rounds: 0,
            primary_changes: 0,
            slowest_recovery: Duration::ZERO,
            tally: Tally::new(),
            kept: VecDeque::new(),
            latest: Default::default(),
        };
        wait_until("the shard forms", || inspect(&run.deployment));
        run.cache_client().fill();
        run.shard = wait_until("the full shard is healthy", || inspect(&run.deployment));
        run.first_term = run.shard.term;
        run
    }

    fn cache_client(&mut self) -> CacheClient {
        CacheClient::new(self.deployment.member_addresses(), Random::new(self.random.next()))
    }

    pub fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Plays a round and checks its history. Panics if the shard does not recover.
    pub fn play(&mut self, round: &Round) -> Result<(), Violation> {
        self.rounds += 1;
        self.injector.note(&format!("round {}: {round:?}", self.rounds));
        let keys = Keys { topology: self.deployment.topology, round: self.rounds };
        let migrator = match round {
            Round::Migrating(kind, _) if keys.topology == Topology::Cluster => {
                Some(Migrator::new(&self.deployment, *kind))
            }
            _ => None,
        };
        self.set_long_command_threshold();
        let hosts = MEMBERS + usize::from(migrator.is_some());
        let mut workload = Workload::start(&self.deployment, hosts, keys, &mut self.random);
        // In the other rounds, the backlog is large enough for partial syncs.
        if self.rounds % 2 == 1 {
            workload.add_cache_client(self.cache_client());
        }
        workload.progress.wait_for_write("the shard serves", |_| true);
        if let Some(migrator) = migrator {
            workload.add_migrator(migrator);
        }
        self.injector.inject(round, &mut self.deployment, &workload.progress);
        workload.finish_migrations(&mut self.tally);

        self.wait_for_recovery(round);
        workload.progress.wait_for_write("the shard serves again", |_| true);
        let history = workload.finish(&mut self.tally);
        self.count_long_commands();

        let (shard, mut contents) = wait_until("the keys can be read", || self.fetch(keys));
        self.injector.note(&format!("host {} leads term {}", shard.primary, shard.term));
        self.primary_changes += u64::from(shard.primary != self.shard.primary);
        self.shard = shard;
        self.latest = (history, contents.pop().expect("this round's keys"));
        check(&self.latest.0, &self.latest.1)?;
        self.check_earlier_rounds(&contents)?;
        wait_until("all members have the same data", || compare_data(&self.deployment));

        self.kept.push_back((keys, self.latest.1.clone()));
        self.delete_old_keys();
        if self.rounds.is_multiple_of(REPORT_ROUNDS) {
            println!("{}", self.headline());
        }
        Ok(())
    }

    /// Sets this round's threshold on all members, and resets their counts of long commands.
    fn set_long_command_threshold(&self) {
        let is_default = self.rounds.is_multiple_of(DEFAULT_THRESHOLD_ROUNDS);
        let threshold_us = if is_default { 1000 } else { 0 };
        let set = format!("CONFIG SET long-command-threshold {threshold_us}");
        for member in 0..MEMBERS {
            for command in [&set, "CONFIG RESETSTAT"] {
                wait_until("the threshold is set", || {
                    self.deployment.ask(member, command).ok_or(format!("host {member}: {command}"))
                });
            }
        }
    }

    /// Adds the members' long commands to the tally. A restart has reset a member's count.
    fn count_long_commands(&mut self) {
        for member in 0..MEMBERS {
            let count: u64 = wait_until("the long commands are counted", || {
                let stats = self.deployment.ask(member, "INFO everything");
                let stats = stats.ok_or(format!("host {member} does not answer"))?.text();
                Ok(field_in(&stats, "long_commands").expect("a count").parse().expect("a number"))
            });
            *self.tally.entry("long commands".to_owned()).or_default() += count;
        }
    }

    fn wait_for_recovery(&mut self, round: &Round) {
        let (healed, mut obstacles) = (Instant::now(), Vec::new());
        wait_until("the shard recovers", || {
            self.deployment.assert_running();
            inspect(&self.deployment).inspect_err(|why| obstacles.push(why.clone()))
        });
        self.slowest_recovery = self.slowest_recovery.max(healed.elapsed());
        if healed.elapsed() > SLOW_RECOVERY {
            obstacles.dedup();
            let (headline, elapsed) = (self.headline(), healed.elapsed());
            println!("{headline}: {elapsed:.1?} to recover from {round:?}: {obstacles:#?}");
        }
    }

    /// Reads the keys of the kept rounds, and then `current`, from a healthy shard's primary.
    fn fetch(&self, current: Keys) -> Result<(HealthyShard, Vec<Contents>), String> {
        let shard = inspect(&self.deployment)?;
        let mut client = self.deployment.connect(shard.primary).ok_or("no connection")?;
        let rounds = self.kept.iter().map(|(keys, _)| *keys).chain([current]);
        let contents: Option<_> = rounds.map(|keys| keys.fetch(&mut client)).collect();
        let after = inspect(&self.deployment)?;
        if (after.primary, after.term) != (shard.primary, shard.term) {
            return Err("the primary has changed".to_owned());
        }
        Ok((shard, contents.ok_or("a read has failed")?))
    }

    /// Checks that earlier rounds' keys still have their values. An indeterminate write may have
    /// added one since.
    fn check_earlier_rounds(&self, current: &[Contents]) -> Result<(), Violation> {
        for ((keys, before), now) in self.kept.iter().zip(current) {
            if !before.iter().zip(now).all(|(before, now)| now.starts_with(before)) {
                let evidence = format!("round {} had {before:?}, and has {now:?}", keys.round);
                return Err(Violation { anomaly: Anomaly::LostWrite, evidence });
            }
        }
        Ok(())
    }

    fn delete_old_keys(&mut self) {
        if self.kept.len() > KEPT_ROUNDS {
            let (keys, _) = self.kept.pop_front().expect("a kept round");
            wait_until("old keys are deleted", || {
                let client = self.deployment.connect(inspect(&self.deployment)?.primary);
                client.and_then(|mut it| keys.delete(&mut it)).ok_or("DEL has failed".to_owned())
            });
        }
    }

    /// Asserts that the run has tested something.
    pub fn assert_progress(&self) {
        assert!(self.shard.term > self.first_term, "there was no election");
        for outcome in [
            "writes acknowledged",
            "reads checked",
            "rewrites checked",
            "long commands",
            "writes to the full cache",
        ] {
            assert!(self.tally.get(outcome) > Some(&0), "there were no {outcome}");
        }
    }

    fn headline(&self) -> String {
        let (Deployment { topology, k, .. }, seconds) =
            (&self.deployment, self.elapsed().as_secs());
        format!("{topology:?}, K = {k}, seed {}: {} rounds in {seconds} s", self.seed, self.rounds)
    }

    pub fn summary(&self) -> String {
        let elections = [
            ("election terms".to_owned(), self.shard.term.saturating_sub(self.first_term)),
            ("rounds that changed the primary".to_owned(), self.primary_changes),
            ("ms for the slowest recovery".to_owned(), self.slowest_recovery.as_millis() as u64),
        ];
        let faults = self.injector.counts.iter().map(|(kind, n)| (format!("faults, {kind:?}"), *n));
        let rows = self.tally.clone().into_iter().chain(faults).chain(elections);
        rows.fold(self.headline(), |text, (name, count)| format!("{text}\n{count:>10} {name}"))
    }
}

impl Drop for Run {
    /// Saves the evidence of a failure.
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        let Deployment { topology, k, .. } = &self.deployment;
        let name = format!("ringfort-durability-{}-{topology:?}-{k}", process::id());
        let directory = env::temp_dir().join(name.to_lowercase());
        let (History { writes, reads }, contents) = &self.latest;
        let history = format!("{writes:?}\n{reads:?}\n{contents:?}\n").replace("}, W", "},\nW");
        let _ = fs::create_dir_all(&directory);
        let _ = fs::write(directory.join("faults.log"), &self.injector.journal);
        let _ = fs::write(directory.join("history.txt"), history.replace("}, R", "},\nR"));
        self.deployment.save_evidence(&directory);
        eprintln!("{}\nThe logs are in {}", self.summary(), directory.display());
    }
}
