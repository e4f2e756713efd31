//! How long one client's long command delays another client's GET, transaction, script or blocking
//! command on other keys.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::client::{Client, Reply, ask, encode_command};
use crate::compare::{Figure, Measurement, Round, Scenario, Setup};
use crate::error::Failure;
use crate::keys::{self, KeyShape};
use crate::probe::{Latencies, Probe};
use crate::server::{Program, Server};

/// The number of small keys, and of elements in each collection, in a full and a quick run.
const KEYS: (u64, u64) = (3_000_000, 300_000);
const ELEMENTS: (u64, u64) = (1_000_000, 100_000);
/// The size of the large string, per element of a collection.
const STRING_BYTES_PER_ELEMENT: u64 = 100;

/// The commands that add one element each, with `#` for its number.
const FILLERS: [&str; 6] = [
    "SADD set member:#",
    "ZADD zset # member:#",
    "HSET hash field:# value:#",
    "RPUSH list element:#",
    "XADD stream #-1 field value:#",
    "GEOADD geo 13.# 52.# place:#",
];

/// Each operation's part for `--only`, its name, and its commands, of which the last is measured.
/// `|` separates commands, `_` stands for a space, and `@` for the previous reply.
const OPERATIONS: [(&str, &str, &str); 35] = [
    ("keys", "KEYS nomatch*", "KEYS nomatch*"),
    ("keys", "KEYS *", "KEYS *"),
    ("keys", "SCAN with a large COUNT", "SCAN 0 MATCH nomatch* COUNT 100000000"),
    ("reads", "SMEMBERS", "SMEMBERS set"),
    ("reads", "HGETALL", "HGETALL hash"),
    ("reads", "ZRANGE WITHSCORES", "ZRANGE zset 0 -1 WITHSCORES"),
    ("reads", "LRANGE", "LRANGE list 0 -1"),
    ("reads", "XRANGE", "XRANGE stream - +"),
    ("reads", "LPOS", "LPOS list missing"),
    ("reads", "SINTER", "SINTER set set"),
    ("reads", "SORT ALPHA LIMIT", "SORT set ALPHA LIMIT 0 1"),
    ("reads", "GEOSEARCH", "GEOSEARCH geo FROMLONLAT 13.5 52.5 BYRADIUS 200 km ASC COUNT 1"),
    ("reads", "DUMP", "DUMP hash"),
    ("writes", "SUNIONSTORE", "SUNIONSTORE out set set"),
    ("writes", "ZUNIONSTORE", "ZUNIONSTORE out 1 zset"),
    ("writes", "ZRANGESTORE", "ZRANGESTORE out zset 0 -1"),
    ("writes", "SORT STORE", "SORT list ALPHA STORE out"),
    ("writes", "COPY", "COPY zset out"),
    ("writes", "RESTORE", "DUMP set|RESTORE out 0 @"),
    ("writes", "ZREMRANGEBYRANK", "COPY zset out|ZREMRANGEBYRANK out 1 -2"),
    ("writes", "SPOP", "COPY set out|SPOP out 90000"),
    ("writes", "LTRIM", "COPY list out|LTRIM out 0 0"),
    ("writes", "XTRIM", "COPY stream out|XTRIM out MAXLEN 1"),
    ("strings", "BITCOUNT", "BITCOUNT string"),
    ("strings", "BITOP", "BITOP XOR out string string"),
    ("strings", "SETBIT after COPY", "COPY string out|SETBIT out 0 1"),
    ("strings", "LCS", "SETRANGE out 11000 x|LCS out out"),
    ("scripts", "EVAL of a loop, no key", "EVAL for_i=1,30000000_do_end 0"),
    (
        "scripts",
        "EVAL of a loop of INCR",
        "EVAL for_i=1,300000_do_redis.call('INCR',KEYS[1])_end 1 out",
    ),
    ("scripts", "EVAL of SUNIONSTORE", "EVAL redis.call('SUNIONSTORE',KEYS[1],KEYS[2]) 2 out set"),
    ("scripts", "EXEC of ZUNIONSTORE", "MULTI|ZUNIONSTORE out 1 zset|EXEC"),
    (
        "exceptions",
        "EVAL of GETs of undeclared keys",
        "EVAL for_i=1,300000_do_redis.call('GET',i)_end 0",
    ),
    ("exceptions", "EVAL of KEYS", "EVAL redis.call('KEYS','nomatch*') 0"),
    ("exceptions", "EXEC of KEYS", "MULTI|KEYS nomatch*|EXEC"),
    ("exceptions", "SORT BY a pattern", "SORT list BY weight:* LIMIT 0 1"),
];

/// A list with one element, `x`, in the stripe of the operations' destination.
const RING: &[u8] = b"{out}ring";

/// A transaction, a script and a blocking command on [`RING`], and their replies except the last.
const UNITS: [&[&[u8]]; 5] = [
    &[b"MULTI"],
    &[b"RPOPLPUSH", RING, RING],
    &[b"EXEC"],
    &[b"EVAL", b"return redis.call('RPOPLPUSH', KEYS[1], KEYS[1])", b"1", RING],
    &[b"BRPOPLPUSH", RING, RING, b"0"],
];
const UNIT_REPLIES: &[u8] = b"+OK\r\n+QUEUED\r\n*1\r\n$1\r\nx\r\n$1\r\nx\r\n";

const BULK_PIPELINE: usize = 1000;
const BULK_VALUE_BYTES: usize = 1000;
/// The bulk writer stops early after this many new keys, which take about 2 GB.
const BULK_NEW_KEYS_MAX: usize = 2_000_000;

/// How long a long command delays other clients.
#[derive(clap::Args)]
pub struct Stalls {
    /// Ringfort's workers. With more than one, the servers may use both CPUs.
    #[arg(long, default_value_t = 1)]
    workers: usize,
}

impl Scenario for Stalls {
    const NAME: &str = "stalls";
    const TITLE: &str = "Stalls";
    const ROUNDS: (usize, usize) = (3, 1);
    const SECONDS: (f64, f64) = (3.0, 1.0);
    const PARTS: &[&str] = &["keys", "reads", "writes", "strings", "scripts", "exceptions", "bulk"];

    fn method(&self, setup: &Setup) -> String {
        let (keys, elements) = (setup.pick(KEYS.0, KEYS.1), setup.pick(ELEMENTS.0, ELEMENTS.1));
        format!(
            "The servers run on CPUs {:?}, and the clients on CPU {}. Each server has {keys} small \
             keys, collections of {elements} elements and a string of {} bytes. While one client runs \
             an operation, another sends a GET of a small key every millisecond, timed until the \
             reply reaches its socket. *Wait* is the longest of these times. *Unit wait* is the same for \
             a third client, which sends a transaction, a script and a blocking command on another key \
             with the hash tag of the operations' destination. *Time* is that of the operation until \
             its reply has been parsed. The bulk writer sends pipelines of {BULK_PIPELINE} SETs of \
             {BULK_VALUE_BYTES} bytes on one connection for {} s: first to one key, and then to new \
             keys, of which it adds at most {BULK_NEW_KEYS_MAX}. *Idle* shows the machine's own noise.",
            self.cpus(setup),
            setup.load_cpu,
            elements * STRING_BYTES_PER_ELEMENT,
            setup.seconds,
        )
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        round.interleave("Results", |program| self.measure(setup, program));
        Ok(())
    }
}

impl Stalls {
    fn cpus(&self, setup: &Setup) -> Vec<usize> {
        setup.both_cpus()[..self.workers.clamp(1, 2)].to_vec()
    }

    fn measure(&self, setup: &Setup, program: &Program) -> Measurement {
        let server = setup.start_on(program, &self.cpus(setup), self.workers, &[])?;
        let (mut client, keys) = (server.client()?, setup.pick(KEYS.0, KEYS.1));
        keys::fill(&mut client, KeyShape::Benchmark, keys, 16)?;
        if setup.only != ["bulk"] {
            fill_collections(&mut client, setup.pick(ELEMENTS.0, ELEMENTS.1))?;
        }
        let probe = Probe::start(&server, keys)?;
        succeeded(client.command(&[b"RPUSH", RING, b"x"]).map_err(Failure::io("RPUSH"))?)?;
        let units = Probe::start_requests(&server, UNIT_REPLIES, |_, request| {
            UNITS.iter().for_each(|command| encode_command(request, command));
        })?;
        sleep(Duration::from_secs(1));
        let idle = Latencies::of(probe.take().at_socket)?;
        let mut figures = vec![Figure::context("idle: wait, ms", 1, idle.max_us / 1e3)];
        for (_, name, commands) in OPERATIONS.iter().filter(|it| setup.includes(it.0)) {
            let ([wait_ms, unit_wait_ms], time_ms) = run(&mut client, [&probe, &units], commands)?;
            figures.push(Figure::cost(format!("{name}: wait, ms"), 1, wait_ms));
            figures.push(Figure::cost(format!("{name}: unit wait, ms"), 1, unit_wait_ms));
            figures.push(Figure::cost(format!("{name}: time, ms"), 1, time_ms));
        }
        units.stop()?;
        if setup.includes("bulk") {
            for bulk_keys in [BulkKeys::Same, BulkKeys::New] {
                figures.extend(beside_bulk_writer(&server, &probe, bulk_keys, setup.window())?);
            }
        }
        probe.stop()?;
        Ok(figures)
    }
}

fn fill_collections(client: &mut Client, elements: u64) -> Result<(), Failure> {
    const BATCH: u64 = 1000;
    for (filler, first) in
        FILLERS.iter().flat_map(|it| (0..elements).step_by(BATCH as usize).map(move |at| (it, at)))
    {
        let mut request = Vec::new();
        for number in first..first + BATCH {
            let line = filler.replace('#', &number.to_string());
            encode_command(&mut request, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        }
        pipeline(client, &request, BATCH as usize)?;
    }
    let last = (elements * STRING_BYTES_PER_ELEMENT - 1).to_string();
    succeeded(ask(client, &["SETRANGE", "string", &last, "x"])?).map(drop)
}

fn pipeline(client: &mut Client, request: &[u8], commands: usize) -> Result<(), Failure> {
    client.send(request).map_err(Failure::io("sending a pipeline"))?;
    (0..commands).try_for_each(|_| {
        succeeded(client.reply().map_err(Failure::io("reading a pipeline's replies"))?).map(drop)
    })
}

fn succeeded(reply: Reply) -> Result<Reply, Failure> {
    match reply {
        Reply::Error(error) => Err(Failure::Setup(error)),
        reply => Ok(reply),
    }
}

/// Runs an operation. Returns the longest wait of each probe and its own time, in milliseconds.
fn run(
    client: &mut Client,
    probes: [&Probe; 2],
    commands: &str,
) -> Result<([f64; 2], f64), Failure> {
    /// Time for a server to free values, and for a delayed GET to be answered.
    const PAUSE: Duration = Duration::from_millis(100);
    succeeded(ask(client, &["DEL", "out"])?)?;
    let (mut previous, mut time) = (Reply::Bulk(None), Duration::ZERO);
    for command in commands.split('|') {
        let words = command.split(' ').map(|word| match (word, &previous) {
            ("@", Reply::Bulk(Some(bytes))) => bytes.clone(),
            _ => word.replace('_', " ").into_bytes(),
        });
        let words: Vec<_> = words.collect();
        let words: Vec<_> = words.iter().map(Vec::as_slice).collect();
        sleep(PAUSE);
        probes.iter().for_each(|probe| drop(probe.take()));
        let started = Instant::now();
        previous = succeeded(client.command(&words).map_err(Failure::io(command))?)?;
        time = started.elapsed();
    }
    sleep(PAUSE);
    let [first, second] = probes.map(|probe| Latencies::of(probe.take().at_socket));
    Ok(([first?.max_us / 1e3, second?.max_us / 1e3], time.as_secs_f64() * 1e3))
}

/// Sends pipelines of SETs for `window`, and returns the probe's latency and the rate of SETs.
fn beside_bulk_writer(
    server: &Server,
    probe: &Probe,
    keys: BulkKeys,
    window: Duration,
) -> Measurement {
    let mut client = server.client()?;
    let keys_before = key_count(&mut client)?;
    let mut request = Vec::new();
    keys.encode_pipeline(0, &mut request);
    let mut written = 0;
    probe.take();
    let started = Instant::now();
    while started.elapsed() < window {
        pipeline(&mut client, &request, BULK_PIPELINE)?;
        written += BULK_PIPELINE;
        if keys == BulkKeys::New {
            if written >= BULK_NEW_KEYS_MAX {
                break;
            }
            keys.encode_pipeline(written, &mut request);
        }
    }
    let rate = written as f64 / started.elapsed().as_secs_f64();
    let Latencies { p50_us, p99_us, .. } = Latencies::of(probe.take().at_socket)?;
    let added = key_count(&mut client)? - keys_before;
    if keys == BulkKeys::New && added != written as i64 {
        return Err(Failure::Setup(format!("{written} SETs of new keys added {added} keys")));
    }
    let name = keys.label();
    Ok(vec![
        Figure::cost(format!("{name}: GET p50, ms"), 2, p50_us / 1e3),
        Figure::cost(format!("{name}: GET p99, ms"), 2, p99_us / 1e3),
        Figure::rate(format!("{name}: SETs per second"), 0, rate),
    ])
}

fn key_count(client: &mut Client) -> Result<i64, Failure> {
    match ask(client, &["DBSIZE"])? {
        Reply::Integer(count) => Ok(count),
        other => Err(Failure::Setup(format!("DBSIZE returned {other:?}"))),
    }
}

/// The keys that the bulk writer sets.
#[derive(Clone, Copy, PartialEq)]
enum BulkKeys {
    /// Every SET overwrites the same key, so the server can reuse its memory.
    Same,
    /// Every SET adds a key, so the server takes page faults and grows its tables.
    New,
}

impl BulkKeys {
    fn label(self) -> &'static str {
        match self {
            BulkKeys::Same => "bulk writer, one key",
            BulkKeys::New => "bulk writer, new keys",
        }
    }

    /// Replaces `request` with one pipeline of SETs. New keys are numbered from `first`.
    fn encode_pipeline(self, first: usize, request: &mut Vec<u8>) {
        request.clear();
        for number in first..first + BULK_PIPELINE {
            let key = match self {
                BulkKeys::Same => "bulk".to_owned(),
                BulkKeys::New => format!("bulk:{number}"),
            };
            encode_command(request, &[b"SET", key.as_bytes(), &[b'x'; BULK_VALUE_BYTES]]);
        }
    }
}
