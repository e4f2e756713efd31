//! Finds all processes of a deployment, by asking each for the others.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, mpsc};
use std::time::Instant;

use ringfort_client::{Address, Failure};
use ringfort_health::{Check, Problem, ProcessKind};

use super::probe::{Lead, Prober, State};

/// Each probe has a thread and a socket.
const CONCURRENT_PROBES_MAX: usize = 256;

/// Ends the search even if the processes keep naming new addresses.
const ADDRESSES_MAX: usize = 4096;

pub struct Process {
    pub address: Address,
    /// If it has not answered, this is the kind that another process has reported.
    pub kind: Option<ProcessKind>,
    pub state: Result<State, Problem>,
}

#[derive(Default)]
pub struct Fleet {
    /// In the order of their discovery.
    processes: Vec<Process>,
    /// Indexes into `processes`. One process may have several addresses.
    by_address: HashMap<Address, usize>,
    by_run_id: HashMap<String, usize>,
}

impl Fleet {
    pub fn discover(seed: Address, prober: Prober) -> Fleet {
        let prober = Arc::new(prober);
        let mut fleet = Fleet::default();
        let mut seen = HashSet::from([seed.clone()]);
        let mut pending = vec![Lead::new(seed, None)];
        while !pending.is_empty() {
            let leads: Vec<Lead> =
                pending.drain(..pending.len().min(CONCURRENT_PROBES_MAX)).collect();
            for (lead, mut result) in leads.iter().zip(probe_all(&prober, &leads)) {
                if let Ok(state) = &mut result {
                    let is_new = |lead: &Lead| seen.insert(lead.addresses[0].clone());
                    let new: Vec<Lead> = state.leads().into_iter().filter(is_new).collect();
                    if seen.len() <= ADDRESSES_MAX {
                        pending.extend(new);
                    } else if !new.is_empty() {
                        let text = "names further members, which are too many to check";
                        state.problems.push(Check::Unchecked.risk(text));
                    }
                }
                fleet.add(lead, result.map_err(|failure| lead.problem(&failure)));
            }
        }
        fleet
    }

    pub fn add(&mut self, lead: &Lead, state: Result<State, Problem>) {
        let next = self.processes.len();
        let index = match state.as_ref().ok().and_then(|state| state.info.field("run_id")) {
            Some(run_id) => *self.by_run_id.entry(run_id.to_owned()).or_insert(next),
            None => next,
        };
        for address in &lead.addresses {
            self.by_address.entry(address.clone()).or_insert(index);
        }
        if index == next {
            let kind = state.as_ref().map_or(lead.kind, |state| Some(state.info.kind()));
            self.processes.push(Process { address: lead.addresses[0].clone(), kind, state });
        }
    }

    pub fn processes(&self) -> &[Process] {
        &self.processes
    }

    /// Returns the processes that have answered.
    pub fn states(&self) -> impl Iterator<Item = (&Address, &State)> {
        self.processes.iter().filter_map(|it| Some((&it.address, it.state.as_ref().ok()?)))
    }

    pub fn at(&self, address: &Address) -> Option<&Process> {
        self.by_address.get(address).map(|index| &self.processes[*index])
    }

    /// Returns the address under which the report lists the process at `address`.
    pub fn canonical<'a>(&'a self, address: &'a Address) -> &'a Address {
        self.at(address).map_or(address, |process| &process.address)
    }

    pub fn state_at(&self, address: &Address) -> Option<&State> {
        self.at(address)?.state.as_ref().ok()
    }
}

/// Probes all `leads` at once, so that hung processes cost one timeout together. The thread of a
/// probe that exceeds its time is abandoned.
fn probe_all(prober: &Arc<Prober>, leads: &[Lead]) -> Vec<Result<State, Failure>> {
    let start = |lead: &Lead| {
        let (sender, receiver) = mpsc::channel();
        let prober = Arc::clone(prober);
        let lead = lead.clone();
        let probe = move || drop(sender.send(prober.probe(&lead)));
        std::thread::Builder::new().spawn(probe).map(|_| receiver)
    };
    let started: Vec<_> = leads.iter().map(start).collect();
    let deadline = Instant::now() + prober.patience();
    let finish = |started: std::io::Result<mpsc::Receiver<_>>| {
        let receiver = started.map_err(|error| Failure::Refused(format!("no thread: {error}")))?;
        let result = receiver.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        result.unwrap_or_else(|_| Err(Failure::Fatal("its replies take too long".to_owned())))
    };
    started.into_iter().map(finish).collect()
}
