//! Collections and scripts: the cost of their commands, and memory per element.

use crate::client::{self, Client, Reply, encode_command};
use crate::compare::{Figure, Measurement, Round, Scenario, Setup};
use crate::error::Failure;
use crate::generator::Requests;
use crate::process::{SETTLE_QUIET, SETTLE_TIMEOUT, settled_pss_bytes};
use crate::server::Server;

/// The exclusive upper bound of the random numbers in the members, fields and scores of benchmark
/// commands. It is also the element count when memory per element is measured.
const NUMBERS: u64 = 1_000_000;
/// The number of elements preloaded into a collection that a benchmark pops from. No measurement
/// empties it.
const POPPABLE: u64 = 8_000_000;
const BATCH: u64 = 500;

/// The data that is loaded into a server before a data type benchmark starts: none, one collection,
/// or a script.
#[derive(Clone, Copy)]
enum Preload {
    Empty,
    /// Preloads one collection before a benchmark. Holds its size, the command that adds to it, and
    /// the arguments per element.
    Elements(u64, &'static str, &'static str),
    /// Preloads a string called `key` and this Lua script, whose digest replaces `SHA` in the
    /// benchmark's command.
    Script(&'static str),
}

/// One case of the data type benchmark: its name, its command, in which `#` is a random number, and
/// the initial data. A name that ends in "pipeline 1" overrides `--pipeline`.
type Workload = (&'static str, &'static str, Preload);

const ZADD: &str = "ZADD zset # member:#";
const LARGE_ZSET: Preload = Elements(NUMBERS, "ZADD zset", "# member:#");
const RATE_LIMIT: &str = "EVALSHA SHA 1 limit:# 100 60";

use Preload::{Elements, Empty, Script};

const WORKLOADS: &[Workload] = &[
    ("LPUSH", "LPUSH list value:#", Empty),
    ("RPOP", "RPOP list", Elements(POPPABLE, "RPUSH list", "value:#")),
    ("LRANGE_100", "LRANGE list 0 99", Elements(10_000, "RPUSH list", "value:#")),
    ("SADD", "SADD set member:#", Empty),
    ("SPOP", "SPOP set", Elements(POPPABLE, "SADD set", "member:#")),
    ("HSET", "HSET hash field:# value", Empty),
    ("ZADD", ZADD, Empty),
    ("ZPOPMIN", "ZPOPMIN zset", Elements(POPPABLE, "ZADD zset", "# member:#")),
    ("ZADD, 1M members", ZADD, LARGE_ZSET),
    ("ZRANK, 1M members", "ZRANK zset member:#", LARGE_ZSET),
    ("XADD", "XADD stream * field value:#", Empty),
    ("HSET, small hashes", "HSET hash:# field value", Empty),
    ("EVALSHA, one GET", "EVALSHA SHA 1 key", Script(GET)),
    ("EVALSHA, one GET, pipeline 1", "EVALSHA SHA 1 key", Script(GET)),
    ("EVALSHA, rate limiter", RATE_LIMIT, Script(LIMITER)),
    ("EVALSHA, rate limiter, pipeline 1", RATE_LIMIT, Script(LIMITER)),
    ("EVALSHA, a million additions, pipeline 1", "EVALSHA SHA 0", Script(ADDITIONS)),
];

const GET: &str = "return redis.call('GET',KEYS[1])";
const LIMITER: &str = "
    local limit = tonumber(ARGV[1])
    local used = tonumber(redis.call('GET', KEYS[1]) or '0')
    if used >= limit then
        return {0, redis.call('TTL', KEYS[1])}
    end
    used = redis.call('INCR', KEYS[1])
    if used == 1 then
        redis.call('EXPIRE', KEYS[1], ARGV[2])
    end
    return {1, limit - used}";

const ADDITIONS: &str =
    "local sum = 0 for number = 1, 1000000 do sum = sum + number end return sum";

/// The cases of the benchmark of memory per element: a name, and the command that creates element
/// number `#`.
const MEMORY_CASES: &[(&str, &str)] = &[
    (
        "hash of 5 fields",
        "HSET hash:# field:1 value:1 field:2 value:2 field:3 value:3 field:4 value:4 field:5 value:5",
    ),
    ("member of a set", "SADD set m#"),
    ("member of a sorted set", "ZADD zset # m#"),
];

/// Collections and scripts: throughput, CPU per request and memory per element.
///
/// --only TEXT selects the rows whose name contains TEXT, such as ZADD or EVALSHA.
#[derive(clap::Args)]
pub struct DataTypes {
    /// Pipeline depth.
    #[arg(long, default_value_t = 16)]
    pipeline: usize,
    /// Connections of the load.
    #[arg(long, default_value_t = 50)]
    connections: usize,
}

impl Scenario for DataTypes {
    const NAME: &str = "types";
    const TITLE: &str = "Collections and scripts";
    const ROUNDS: (usize, usize) = (5, 1);
    const SECONDS: (f64, f64) = (1.0, 0.3);
    const PARTS: &[&str] = &[];

    fn method(&self, setup: &Setup) -> String {
        format!(
            "Each load starts a new server on CPU {}. The built-in generator runs on CPU {} for {} s \
             after a warm-up, with {} connections, at pipeline {} unless the row says otherwise. \
             Members, fields and scores are random numbers below a million. Memory is the growth of \
             the proportional set size per element, for a million elements.",
            setup.server_cpu, setup.load_cpu, setup.seconds, self.connections, self.pipeline,
        )
    }

    fn prepare(&self, setup: &Setup) -> Result<Vec<String>, Failure> {
        let mut names = WORKLOADS.iter().map(|it| it.0).chain(MEMORY_CASES.iter().map(|it| it.0));
        if !names.any(|name| is_selected(setup, name)) {
            return Err(Failure::Setup("--only matches no row of this scenario".into()));
        }
        setup.check_servers()
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        for workload in WORKLOADS.iter().filter(|(name, ..)| is_selected(setup, name)) {
            round.interleave("Commands", |program| {
                self.measure(setup, *workload, &setup.start(program, &[])?)
                    .map_err(|failure| Failure::Setup(format!("{}: {failure}", workload.0)))
            });
        }
        for (name, command) in MEMORY_CASES.iter().filter(|(name, _)| is_selected(setup, name)) {
            round.interleave("Memory", |program| {
                let bytes = bytes_per_element(command, &setup.start(program, &[])?)?;
                Ok(vec![Figure::cost(format!("{name}, bytes"), 1, bytes)])
            });
        }
        Ok(())
    }
}

impl DataTypes {
    fn measure(
        &self,
        setup: &Setup,
        (name, command, preload): Workload,
        server: &Server,
    ) -> Measurement {
        let mut command = command.to_owned();
        match preload {
            Empty => {}
            Elements(count, add, element) => fill(&mut server.client()?, count, add, element)?,
            Script(source) => {
                let client = &mut server.client()?;
                client::expect_ok(client, &["SET", "key", "value"])?;
                let digest = client::text(client, &["SCRIPT", "LOAD", source])?;
                command = command.replace(" SHA ", &format!(" {digest} "));
            }
        }
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let pipeline = if name.ends_with("pipeline 1") { 1 } else { self.pipeline.max(1) };
        let requests = Requests::of_words(&words, pipeline, NUMBERS);
        let window = setup.window();
        let result = requests.run(server, self.connections.max(1), window / 5, window)?;
        Ok(Figure::of_load(name, result.requests_per_second, result.cpu_us()?))
    }
}

fn is_selected(setup: &Setup, name: &str) -> bool {
    setup.only.is_empty() || setup.only.iter().any(|text| name.contains(text))
}

/// Adds the elements numbered `0..count` to one collection, in scrambled order. `add` is the
/// command and key, such as `SADD set`. `element` holds the arguments for one element, with `#` for
/// its number.
fn fill(client: &mut Client, count: u64, add: &str, element: &str) -> Result<(), Failure> {
    // A step that is coprime with the count visits every number once.
    let step = (7_368_787 % count).max(1);
    for first in (0..count).step_by(BATCH as usize) {
        let mut command = add.to_owned();
        for index in first..count.min(first + BATCH) {
            command.push(' ');
            command += &element.replace('#', &format!("{:012}", (index + 1) * step % count));
        }
        send_adds(client, [command])?;
    }
    Ok(())
}

fn bytes_per_element(command: &str, server: &Server) -> Result<f64, Failure> {
    let mut client = server.client()?;
    let before = settled_pss_bytes(server.pid, SETTLE_QUIET, SETTLE_TIMEOUT)?;
    for first in (0..NUMBERS).step_by(BATCH as usize) {
        // Eleven digits make a 12-byte member. An odd factor permutes the numbers below 2^32.
        let digits = |number: u64| format!("{:011}", number * 2_654_435_761 % (1 << 32));
        send_adds(&mut client, (first..first + BATCH).map(|it| command.replace('#', &digits(it))))?;
    }
    let after = settled_pss_bytes(server.pid, SETTLE_QUIET, SETTLE_TIMEOUT)?;
    Ok(after.saturating_sub(before) as f64 / NUMBERS as f64)
}

/// Sends `commands`, each with its arguments separated by spaces, as one pipeline, and checks that
/// each returns an integer.
fn send_adds(
    client: &mut Client,
    commands: impl IntoIterator<Item = String>,
) -> Result<(), Failure> {
    let failed = || Failure::io("filling a collection");
    let (mut request, mut count) = (Vec::new(), 0);
    for command in commands {
        encode_command(&mut request, &command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        count += 1;
    }
    client.send(&request).map_err(failed())?;
    (0..count).try_for_each(|_| match client.reply().map_err(failed())? {
        Reply::Integer(_) => Ok(()),
        other => Err(Failure::Setup(format!("filling a collection: unexpected reply {other:?}"))),
    })
}
