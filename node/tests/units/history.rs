//! One single-threaded server could have produced everything that concurrent clients see.
//!
//! Each key is a counter, so each read and write names a version. The versions, real time and the
//! order of messages on the primary and on its replica give a graph of units, which must have no
//! cycle. A write or message that a rollback has left behind shows as a gap or a duplicate.
//!
//! A unit also runs at one time, between its request and its reply. The TTLs that it sets show that.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::thread;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use crate::common::append_only::run_all;
use crate::common::replication::{Server, assert_same_data, replica_of, wait_until_caught_up};
use crate::common::{Client, Node, Random, Reply, scaled};

/// Two of them share a stripe.
const KEYS: [&str; 4] = ["{t}a", "{t}b", "c", "d"];

/// Runs the commands in its arguments, each of three words. `LOOP` outlasts a time slice, and
/// `CLOCK` returns the time from which a TTL counts.
const RUN: &str = "local function run(words)
    local replies = {}
    for at = 1, #words, 3 do
        local name, reply = words[at], 0
        if name == 'LOOP' then for _ = 1, 2e5 do end
        elseif name == 'CLOCK' then
            redis.call('SET', words[at + 1], '', 'PX', 1000000)
            reply = redis.call('PEXPIRETIME', words[at + 1]) - 1000000
        elseif name == 'DBSIZE' or name == 'PING' then redis.call(name)
        else reply = redis.call(name, words[at + 1], words[at + 2]) end
        replies[#replies + 1] = reply
    end
    return replies
end";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Read(&'static str),
    Write(&'static str),
    Publish,
    /// A word that [`RUN`] knows, which changes no counter.
    Other(&'static str),
}

#[derive(Debug)]
struct Unit {
    name: String,
    /// Each step with its reply.
    steps: Vec<(Step, i64)>,
    began: Instant,
    ended: Instant,
}

impl Step {
    fn words(self, name: &str) -> [&str; 3] {
        match self {
            Step::Read(key) => ["INCRBY", key, "0"],
            Step::Write(key) => ["INCRBY", key, "1"],
            Step::Publish => ["PUBLISH", "news", name],
            Step::Other(word) => [word, "{t}clock", ""],
        }
    }
}

fn random_steps(random: &mut Random) -> Vec<Step> {
    let mut steps = Vec::new();
    for _ in 0..1 + random.below(5) {
        let step = match random.below(12) {
            0..=2 => Step::Read(random.pick::<&str>(&KEYS)),
            3..=6 => Step::Write(random.pick::<&str>(&KEYS)),
            7 if !steps.contains(&Step::Publish) => Step::Publish,
            _ => Step::Other(
                random.pick::<&str>(&["LOOP", "LOOP", "CLOCK", "CLOCK", "DBSIZE", "PING"]),
            ),
        };
        steps.push(step);
    }
    steps
}

/// Runs random steps as a script, as a function of a stateful library, or as a transaction that
/// ends with one of those. Some of the keys are declared.
fn run_unit(client: &mut Client, random: &mut Random, name: String) -> Unit {
    let steps = random_steps(random);
    let is_transaction = random.one_in(2);
    let commands = steps.iter().take_while(|step| !matches!(step, Step::Other(_))).count();
    let (queued, scripted) =
        steps.split_at(if is_transaction { random.below(commands + 1) } else { 0 });
    let declares_all = random.one_in(2);
    let keys: Vec<&str> = KEYS.into_iter().filter(|_| declares_all || random.one_in(2)).collect();
    let script = format!("{RUN} return run(ARGV)");
    let count = keys.len().to_string();
    let mut call = if random.one_in(4) { vec!["FCALL", "run"] } else { vec!["EVAL", &script] };
    call.extend([count.as_str()].into_iter().chain(keys));
    call.extend(scripted.iter().flat_map(|step| step.words(&name)));
    let mut request: Vec<_> = queued.iter().map(|step| step.words(&name).to_vec()).collect();
    request.push(call);
    if is_transaction {
        request = [vec![vec!["MULTI"]], request, vec![vec!["EXEC"]]].concat();
    }
    let began_ms = wall_clock_ms();
    let began = Instant::now();
    let reply = client.pipeline(&request).pop().unwrap();
    let ended = Instant::now();
    let mut replies = if is_transaction { reply.members().to_vec() } else { vec![reply] };
    let of_script = replies.pop().unwrap();
    replies.extend_from_slice(of_script.members());
    assert_eq!(replies.len(), steps.len());
    let steps = steps.iter().copied().zip(replies.iter().map(Reply::integer)).collect();
    let unit = Unit { name, steps, began, ended };
    assert_runs_at_one_time(&unit, began_ms..=wall_clock_ms());
    unit
}

fn wall_clock_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64
}

fn assert_runs_at_one_time(unit: &Unit, span_ms: RangeInclusive<i64>) {
    let clocks = unit.steps.iter().filter(|(step, _)| *step == Step::Other("CLOCK"));
    let times = BTreeSet::from_iter(clocks.map(|(_, time_ms)| *time_ms));
    assert!(times.len() <= 1, "{unit:?}");
    // A worker reads the clock about once per millisecond.
    let allowed_ms = span_ms.start() - 2..=*span_ms.end();
    assert!(times.iter().all(|time_ms| allowed_ms.contains(time_ms)), "{span_ms:?}: {unit:?}");
}

/// Returns the pairs of units whose order the versions of `key` show.
fn order_of_key(units: &[Unit], key: &'static str) -> Vec<(usize, usize)> {
    let mut writers = BTreeMap::new();
    let mut reads = Vec::new();
    for (number, unit) in units.iter().enumerate() {
        for &(step, version) in &unit.steps {
            if step == Step::Write(key) {
                assert_eq!(writers.insert(version, number), None, "{key} was {version} twice");
                reads.push((number, version - 1));
            } else if step == Step::Read(key) {
                reads.push((number, version));
            }
        }
    }
    assert!(writers.keys().copied().eq(1..=writers.len() as i64), "{key} has skipped a version");
    let mut pairs = Vec::new();
    for (reader, version) in reads {
        pairs.extend((version > 0).then(|| (writers[&version], reader)));
        pairs.extend(writers.get(&(version + 1)).map(|writer| (reader, *writer)));
    }
    pairs
}

/// Reads each unit's message once, and returns the pairs of units whose messages were neighbours.
fn order_of_messages(units: &[Unit], subscriber: &mut Client) -> Vec<(usize, usize)> {
    let publishes = |unit: &Unit| unit.steps.iter().any(|(step, _)| *step == Step::Publish);
    let publishers = units.iter().enumerate().filter(|(_, unit)| publishes(unit));
    let mut unheard: HashMap<_, _> =
        publishers.map(|(number, unit)| (&unit.name, number)).collect();
    let names = std::iter::repeat_with(|| subscriber.read().texts().remove(2));
    let heard = names.take_while(|name| name != "end");
    let order: Vec<_> = heard.map(|name| unheard.remove(&name).expect("one message")).collect();
    assert!(unheard.is_empty(), "{unheard:?}");
    order.windows(2).map(|pair| (pair[0], pair[1])).collect()
}

/// Removes units without a predecessor until none is left.
fn assert_no_cycle(units: &[Unit], pairs: &[(usize, usize)]) {
    let mut predecessors = vec![0; units.len()];
    let mut successors = vec![Vec::new(); units.len()];
    for &(earlier, later) in pairs.iter().filter(|(earlier, later)| earlier != later) {
        predecessors[later] += 1;
        successors[earlier].push(later);
    }
    let mut free: Vec<_> = (0..units.len()).filter(|unit| predecessors[*unit] == 0).collect();
    while let Some(unit) = free.pop() {
        for &later in &successors[unit] {
            predecessors[later] -= 1;
            free.extend((predecessors[later] == 0).then_some(later));
        }
    }
    let mut left: Vec<_> = units.iter().zip(predecessors).filter(|(_, count)| *count > 0).collect();
    left.sort_by_key(|(unit, _)| unit.began);
    assert!(left.is_empty(), "no order explains {:#?}", &left[..left.len().min(8)]);
}

fn run_clients(node: &Node, seed: u64) -> Vec<Unit> {
    const CLIENTS: u64 = 6;
    let run_client = |number: u64| {
        let mut client = node.connect();
        let mut random = Random::new(seed * CLIENTS + number);
        let names = (0..scaled(200)).map(|count| format!("{number}.{count}"));
        Vec::from_iter(names.map(|name| run_unit(&mut client, &mut random, name)))
    };
    thread::scope(|scope| {
        let clients =
            Vec::from_iter((0..CLIENTS).map(|number| scope.spawn(move || run_client(number))));
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    })
}

#[test]
fn concurrent_units_have_one_order_on_the_primary_and_its_replica() {
    let library = format!(
        "#!lua name=stateful\nlocal calls = 0 {RUN}
        redis.register_function('run', function(_, words) calls = calls + 1 return run(words) end)"
    );
    for workers in [1, 2, 4] {
        let primary = Server::Ours(workers).node();
        let replica = replica_of(&primary, Server::Ours(workers));
        primary.connect().call(&["FUNCTION", "LOAD", &library]).text();
        wait_until_caught_up(&primary, &replica);
        let mut subscribers = [&primary, &replica].map(Node::connect);
        subscribers.iter_mut().for_each(|client| run_all(client, &["SUBSCRIBE news"]));

        let units = run_clients(&primary, workers as u64);
        run_all(&mut primary.connect(), &["PUBLISH news end"]);

        let mut pairs = KEYS.map(|key| order_of_key(&units, key)).concat();
        for subscriber in &mut subscribers {
            pairs.extend(order_of_messages(&units, subscriber));
        }
        for (earlier, unit) in units.iter().enumerate() {
            let later = (0..units.len()).filter(|later| unit.ended < units[*later].began);
            pairs.extend(later.map(|later| (earlier, later)));
        }
        assert_no_cycle(&units, &pairs);
        assert_same_data(&[&primary, &replica]);
    }
}
