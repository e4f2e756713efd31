//! Measures the value size from which vectored sends are cheaper than copying.
//!
//! Sends uncached values, each preceded by a small header, over loopback to a thread that only
//! reads. The values are either copied into successive 64 KiB buffers ([`Sockets::send`]), or sent
//! as lists of header and value pairs ([`Sockets::send_pieces`]). For each value size, prints the
//! throughput, the sending thread's CPU time per value (the median of interleaved runs), and the
//! CPU time of vectored sends as a percentage of that of copying.
//!
//! ```text
//! cargo run --release -p ringfort-net --example gather -- 256 7
//! ```
//!
//! Arguments: the total size of the values in MiB (more than the CPU cache holds), and the number
//! of repetitions.

use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ringfort_net::{Backend, ConnectionSlot, DriverOptions, Drivers, Event, Sockets, Token};

const SIZES: [usize; 9] = [64, 256, 512, 1 << 10, 2 << 10, 4 << 10, 8 << 10, 16 << 10, 64 << 10];
const HEADER: &[u8] = b"key:00000001";
const BUFFER_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug)]
enum Way {
    Copied,
    /// Vectored sends, each limited to this many header-value pairs and this many value bytes.
    Pieces(usize, usize),
}

const WAYS: [Way; 5] = [
    Way::Copied,
    Way::Pieces(64, 256 << 10),
    Way::Pieces(64, usize::MAX),
    Way::Pieces(512, 256 << 10),
    Way::Pieces(512, usize::MAX),
];

fn main() {
    let mut arguments = std::env::args().skip(1).map(|a| a.parse::<usize>().expect("numbers"));
    let total = arguments.next().unwrap_or(256) << 20;
    let repetitions = arguments.next().unwrap_or(7);
    print!("| value");
    for way in WAYS {
        match way {
            Way::Copied => print!(" | copied | CPU/value"),
            Way::Pieces(pairs, usize::MAX) => print!(" | {pairs} pairs | CPU/value | share"),
            Way::Pieces(pairs, bytes) => {
                print!(" | {pairs} pairs, {} KiB | CPU/value | share", bytes >> 10)
            }
        }
    }
    println!(" |\n|{}", " --- |".repeat(3 * WAYS.len()));
    for size in SIZES {
        let values: Vec<Bytes> = (0..total.min(size << 20) / size)
            .map(|number| Bytes::from(vec![number as u8; size]))
            .collect();
        let mut runs = WAYS.map(|_| Vec::new());
        for _ in 0..repetitions {
            for (way, runs) in WAYS.iter().zip(&mut runs) {
                runs.push(run(*way, &values));
            }
        }
        print!("| {size}");
        let mut copied_ns = 0.0;
        for (way, runs) in WAYS.iter().zip(&mut runs) {
            let wall = median(runs, |run| run.0);
            let cpu = median(runs, |run| run.1);
            let bytes = (size + HEADER.len()) * values.len();
            let ns = cpu.as_nanos() as f64 / values.len() as f64;
            print!(" | {:.2} GB/s | {:.2} us", bytes as f64 / wall.as_nanos() as f64, ns / 1000.0);
            match way {
                Way::Copied => copied_ns = ns,
                Way::Pieces(..) => print!(" | {:.0} %", ns / copied_ns * 100.0),
            }
        }
        println!(" |");
    }
}

fn median(
    runs: &mut [(Duration, Duration)],
    what: impl Fn(&(Duration, Duration)) -> Duration,
) -> Duration {
    runs.sort_by_key(&what);
    what(&runs[runs.len() / 2])
}

/// Sends all values, each after a small header, over a new loopback connection with the send method
/// `way`. Returns the wall-clock time until the reader has them all, and the sending thread's CPU
/// time.
fn run(way: Way, values: &[Bytes]) -> (Duration, Duration) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let stream = TcpStream::connect(listener.local_addr().expect("an address")).expect("connected");
    let (mut peer, _) = listener.accept().expect("accepted");
    let reader = std::thread::spawn(move || {
        let mut buffer = vec![0; 256 << 10];
        let mut read = 0;
        loop {
            match peer.read(&mut buffer).expect("readable") {
                0 => return read,
                bytes => read += bytes,
            }
        }
    });
    let options = DriverOptions { zero_copy_bytes_min: 0, ..DriverOptions::default() };
    let drivers = Drivers::select(Backend::Auto, 1).expect("auto falls back");
    let mut sockets = Sockets::open(&drivers, options).expect("a driver");
    let slot = sockets.attach(Token(0), stream.into());

    let wall = Instant::now();
    let cpu = thread_cpu_time();
    match way {
        Way::Copied => send_copied(&mut sockets, slot, values),
        Way::Pieces(pairs, bytes_max) => {
            let size = values.first().map_or(1, Bytes::len);
            send_pieces(&mut sockets, slot, values, pairs.min(bytes_max / size));
        }
    }
    let cpu = thread_cpu_time() - cpu;
    sockets.close(slot);
    drop(sockets);
    let expected: usize = values.iter().map(|value| value.len() + HEADER.len()).sum();
    assert_eq!(reader.join().expect("no panic"), expected);
    (wall.elapsed(), cpu)
}

fn send_copied(sockets: &mut Sockets, slot: ConnectionSlot, values: &[Bytes]) {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    for value in values {
        for part in [HEADER, value] {
            let mut part = part;
            while !part.is_empty() {
                let fits = part.len().min(BUFFER_BYTES - buffer.len());
                buffer.extend_from_slice(&part[..fits]);
                part = &part[fits..];
                if buffer.len() == BUFFER_BYTES {
                    sockets.send(slot, buffer);
                    buffer = sent(sockets);
                    buffer.clear();
                }
            }
        }
    }
    sockets.send(slot, buffer);
    sent(sockets);
}

fn send_pieces(sockets: &mut Sockets, slot: ConnectionSlot, values: &[Bytes], pairs: usize) {
    for values in values.chunks(pairs) {
        // Write all headers into one buffer and split it, as an encoder would.
        let mut headers = Vec::with_capacity(HEADER.len() * values.len());
        for _ in values {
            headers.extend_from_slice(HEADER);
        }
        let mut headers = Bytes::from(headers);
        let mut pieces = Vec::with_capacity(values.len() * 2);
        for value in values {
            pieces.push(headers.split_to(HEADER.len()));
            pieces.push(value.clone());
        }
        sockets.send_pieces(slot, pieces);
        sent(sockets);
    }
}

/// Waits for the send to complete. Returns its buffer, or an empty one after a vectored send.
fn sent(sockets: &mut Sockets) -> Vec<u8> {
    loop {
        match sockets.next_event() {
            Some(Event::Sent { result, buffer, .. }) => {
                result.expect("sent");
                return buffer;
            }
            Some(Event::PiecesSent { result, .. }) => {
                result.expect("sent");
                return Vec::new();
            }
            Some(other) => panic!("{other:?}"),
            None => {
                sockets.iterate_waiting().expect("the driver works");
            }
        }
    }
}

fn thread_cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid `timespec` to write to.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
