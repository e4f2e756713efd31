//! Bytes per collection on a grid of types, lengths and element sizes. Losses tend to lie just
//! beyond the limits of a compact encoding, so the grid has points on both sides of those.

use crate::client::{Client, Reply, encode_command, expect_ok, info_field};
use crate::compare::{Figure, Round, Setup};
use crate::error::Failure;
use crate::server::Server;

pub const METHOD: &str = "Bytes per collection: the growth of `used_memory`, divided by the number \
    of keys, with one worker. Each key is filled by one command per element. Small shapes double \
    the number of keys, so that the growth of the key tables counts on every server.";

const LENGTHS: &[usize] = &[1, 3, 10, 20, 50, 130, 520, 1000];
const ELEMENT_BYTES: &[usize] = &[8, 20, 64, 80, 400, 4000];

/// The bytes of the elements of one measurement, unless a few keys have more.
const DATA_BYTES: usize = 2 << 20;

/// The keys that exist before a measurement, and the most that it adds.
const KEYS_MAX: usize = 12_000;

/// Each type, with the command that adds an element.
const TYPES: &[(&str, &str)] = &[
    ("hash", "HSET KEY NUMBER ELEMENT"),
    ("hash with TTLs", "HSETEX KEY EX 9000 FIELDS 1 NUMBER ELEMENT"),
    ("set", "SADD KEY ELEMENT"),
    ("sorted set", "ZADD KEY NUMBER ELEMENT"),
    ("list", "RPUSH KEY ELEMENT"),
    ("stream", "XADD KEY * field ELEMENT"),
];

pub fn run(setup: &Setup, round: &mut Round) {
    for (column, program) in setup.programs.iter().enumerate() {
        let server = setup.start_on(program, &setup.both_cpus(), 1, &[]);
        round.record(
            "Bytes per collection",
            column,
            server.and_then(|server| measure_all(&server)),
        );
    }
}

fn measure_all(server: &Server) -> Result<Vec<Figure>, Failure> {
    let mut figures = Vec::new();
    for (name, line) in TYPES {
        for &len in LENGTHS {
            for &element_bytes in ELEMENT_BYTES {
                let bytes = measure(server, Shape { line, len, element_bytes })?;
                figures.push(Figure::cost(format!("{name}, {len} × {element_bytes} B"), 0, bytes));
            }
        }
    }
    Ok(figures)
}

#[derive(Clone, Copy)]
struct Shape {
    line: &'static str,
    len: usize,
    element_bytes: usize,
}

fn measure(server: &Server, shape: Shape) -> Result<f64, Failure> {
    let mut client = server.client()?;
    expect_ok(&mut client, &["FLUSHALL", "SYNC"])?;
    // The first keys also allocate a database's tables and the command's statistics.
    let keys = (DATA_BYTES / (shape.len * shape.element_bytes)).clamp(4, KEYS_MAX);
    fill(server, Shape { len: 1, element_bytes: 8, ..shape }, "first", KEYS_MAX)?;
    let before = used_bytes(server, &mut client)?;
    fill(server, shape, "key", keys)?;
    Ok(used_bytes(server, &mut client)?.saturating_sub(before) as f64 / keys as f64)
}

/// Uses a connection of its own, whose buffers then do not count.
fn fill(server: &Server, shape: Shape, prefix: &str, keys: usize) -> Result<(), Failure> {
    const PIPELINE: usize = 200;
    let mut client = server.client()?;
    let mut items = (0..keys).flat_map(|key| (0..shape.len).map(move |number| (key, number)));
    loop {
        let mut request = Vec::new();
        let append =
            |(key, number)| shape.append(&format!("{prefix}:{key:08}"), number, &mut request);
        let count = items.by_ref().take(PIPELINE).map(append).count();
        if count == 0 {
            return Ok(());
        }
        client.send(&request).map_err(Failure::io("filling keys"))?;
        for _ in 0..count {
            if let Reply::Error(error) = client.reply().map_err(Failure::io("filling keys"))? {
                return Err(Failure::server(&server.name, error));
            }
        }
    }
}

impl Shape {
    fn append(self, key: &str, number: usize, request: &mut Vec<u8>) {
        let element = format!("{number:x>width$}", width = self.element_bytes);
        let number = number.to_string();
        let word = |word| match word {
            "KEY" => key.as_bytes(),
            "NUMBER" => number.as_bytes(),
            "ELEMENT" => element.as_bytes(),
            word => word.as_bytes(),
        };
        encode_command(request, &self.line.split(' ').map(word).collect::<Vec<_>>());
    }
}

/// Waits until the other connections are closed, and returns `used_memory`.
fn used_bytes(server: &Server, client: &mut Client) -> Result<u64, Failure> {
    const ATTEMPTS_MAX: usize = 100_000;
    for _ in 0..ATTEMPTS_MAX {
        expect_ok(client, &["MEMORY", "PURGE"])?;
        let info = client.info("default")?;
        let number = |field| info_field(&info, field).and_then(|text| text.parse::<u64>().ok());
        if let (Some(1), Some(bytes)) = (number("connected_clients"), number("used_memory")) {
            return Ok(bytes);
        }
    }
    Err(Failure::server(&server.name, "a connection has stayed open"))
}
