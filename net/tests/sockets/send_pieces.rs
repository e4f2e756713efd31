//! Vectored sends. Only io_uring has zero copy; epoll ignores the option.

use std::io::Read;
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;

use bytes::Bytes;
use ringfort_net::listen::{listen_tcp, local_address};
use ringfort_net::{Backend, ConnectionSlot, DriverOptions, Event, Sockets, Token};

const COPYING: DriverOptions = crate::SMALL;
const ZERO_COPY: DriverOptions = DriverOptions { zero_copy_bytes_min: 4096, ..COPYING };

/// A buffer that decrements a shared count of live buffers when it is dropped.
struct Counted {
    bytes: Vec<u8>,
    alive: Arc<AtomicUsize>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        // Poison the bytes, so that a use after drop fails the reader's comparison.
        self.bytes.fill(0xee);
        self.alive.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A generator of test buffers with consecutive parts of one endless byte pattern. It counts how
/// many of them are still alive.
#[derive(Default)]
struct Source {
    alive: Arc<AtomicUsize>,
    made_bytes: usize,
}

impl Source {
    fn bytes(&mut self, length: usize) -> Vec<u8> {
        let from = self.made_bytes;
        self.made_bytes += length;
        (from..from + length).map(pattern).collect()
    }

    fn pieces(&mut self, lengths: impl IntoIterator<Item = usize>) -> Vec<Bytes> {
        lengths
            .into_iter()
            .map(|length| {
                self.alive.fetch_add(1, Ordering::Relaxed);
                let bytes = self.bytes(length);
                Bytes::from_owner(Counted { bytes, alive: self.alive.clone() })
            })
            .collect()
    }

    fn alive(&self) -> usize {
        self.alive.load(Ordering::Relaxed)
    }
}

fn pattern(at: usize) -> u8 {
    (at * 31 + at / 251) as u8
}

/// Spawns a thread that reads to EOF, `portion` bytes at a time, and compares with the pattern. The
/// thread returns the number of bytes read.
fn read_pattern(mut stream: impl Read + Send + 'static, portion: usize) -> JoinHandle<usize> {
    std::thread::spawn(move || {
        let mut buffer = vec![0; portion];
        let mut read = 0;
        loop {
            match stream.read(&mut buffer) {
                Ok(0) => return read,
                Ok(bytes) => {
                    let wrong = (0..bytes).find(|at| buffer[*at] != pattern(read + at));
                    assert_eq!(wrong, None, "after {read} bytes");
                    read += bytes;
                }
                Err(error) => panic!("{error} after {read} bytes"),
            }
        }
    })
}

struct Sender {
    sockets: Sockets,
    slot: ConnectionSlot,
    source: Source,
}

const TOKEN: Token = Token(3);

impl Sender {
    /// Creates a sender and its peer, connected over TCP.
    fn connected(backend: Backend, options: DriverOptions) -> (Sender, TcpStream) {
        let mut sockets = crate::open(backend, options);
        let listener = listen_tcp("127.0.0.1", 0, 16).unwrap();
        let address = local_address(listener.as_raw_fd());
        sockets.listen(0, listener);
        let peer = TcpStream::connect(address).unwrap();
        let socket = loop {
            sockets.iterate_waiting().unwrap();
            if let Some(Event::Accepted { socket, .. }) = sockets.next_event() {
                break socket;
            }
        };
        let slot = sockets.attach(TOKEN, socket.into());
        (Sender { sockets, slot, source: Source::default() }, peer)
    }

    fn pair(backend: Backend, options: DriverOptions) -> (Sender, UnixStream) {
        let mut sockets = crate::open(backend, options);
        let (ours, theirs) = UnixStream::pair().unwrap();
        let slot = sockets.attach(TOKEN, ours.into());
        (Sender { sockets, slot, source: Source::default() }, theirs)
    }

    fn next_event(&mut self) -> Event {
        loop {
            if let Some(event) = self.sockets.next_event() {
                return event;
            }
            self.sockets.iterate_waiting().unwrap();
        }
    }

    fn start(&mut self, lengths: impl IntoIterator<Item = usize>) {
        let pieces = self.source.pieces(lengths);
        self.sockets.send_pieces(self.slot, pieces);
        assert!(self.sockets.is_sending(self.slot));
    }

    fn finish(&mut self) {
        match self.next_event() {
            Event::PiecesSent { token: TOKEN, result: Ok(()) } => {}
            other => panic!("{other:?}"),
        }
        assert!(!self.sockets.is_sending(self.slot));
        assert_eq!(self.source.alive(), 0, "pieces outlive their event");
    }

    fn send(&mut self, lengths: impl IntoIterator<Item = usize>) {
        self.start(lengths);
        self.finish();
    }

    fn close(&mut self) {
        self.sockets.close(self.slot);
    }

    fn close_and_wait(&mut self) {
        self.close();
        while self.sockets.attached() > 0 {
            self.sockets.iterate_waiting().unwrap();
            if let Some(event) = self.sockets.next_event() {
                panic!("{event:?} after closing");
            }
        }
    }
}

fn sends_more_pieces_than_one_operation_takes(backend: Backend) {
    let (mut sender, peer) = Sender::connected(backend, COPYING);
    let reader = read_pattern(peer, 1 << 16);
    sender.send((0..5000).map(|number| number % 7));
    sender.send((0..1024).map(|_| 1));
    sender.send((0..1025).map(|_| 1));
    sender.close_and_wait();
    assert_eq!(reader.join().unwrap(), sender.source.made_bytes);
    assert_eq!(sender.sockets.stats().copied_bytes, sender.source.made_bytes as u64);
    assert_eq!(sender.sockets.stats().zero_copied_bytes, 0);
}

fn sends_large_pieces_to_a_slow_reader(backend: Backend) {
    for options in [COPYING, ZERO_COPY] {
        let (mut sender, peer) = Sender::connected(backend, options);
        // Read in small portions, so that the socket is full most of the time.
        let reader = read_pattern(peer, 1000);
        sender.send([3_000_000, 1, 0, 70_000, 2_000_000]);
        sender.send([1_000_000]);
        sender.close_and_wait();
        assert_eq!(reader.join().unwrap(), 6_070_001);
    }
}

fn order_is_kept_between_buffers_and_pieces(backend: Backend) {
    let (mut sender, peer) = Sender::connected(backend, COPYING);
    let reader = read_pattern(peer, 1 << 16);
    for round in 0..200 {
        sender.send([round, 100_000 / (round + 1), 3]);
        let buffer = sender.source.bytes(round * 50);
        sender.sockets.send(sender.slot, buffer);
        assert!(sender.sockets.is_sending(sender.slot));
        match sender.next_event() {
            Event::Sent { result: Ok(()), .. } => {}
            other => panic!("{other:?}"),
        }
    }
    sender.close_and_wait();
    assert_eq!(reader.join().unwrap(), sender.source.made_bytes);
}

fn empty_send_completes(backend: Backend) {
    for options in [COPYING, ZERO_COPY] {
        let (mut sender, peer) = Sender::connected(backend, options);
        sender.send([]);
        sender.send([0, 0]);
        sender.send([5]);
        let reader = read_pattern(peer, 100);
        sender.close_and_wait();
        assert_eq!(reader.join().unwrap(), 5);
    }
}

fn second_send_of_the_other_kind_is_refused(backend: Backend) {
    let (mut sender, _peer) = Sender::pair(backend, COPYING);
    sender.start([10]);
    sender.sockets.send(sender.slot, Vec::new());
}

fn closing_aborts_the_send_and_frees_the_pieces(backend: Backend) {
    let (mut sender, _peer) = Sender::connected(backend, COPYING);
    sender.start((0..2000).map(|_| 10_000));
    sender.sockets.iterate().unwrap();
    assert!(sender.sockets.next_event().is_none(), "the peer does not read");
    sender.close_and_wait();
    assert_eq!(sender.source.alive(), 0);

    // Also close before the send is submitted, and then by dropping the driver.
    let (mut sender, _peer) = Sender::connected(backend, COPYING);
    sender.start([1 << 20; 10]);
    sender.close_and_wait();
    assert_eq!(sender.source.alive(), 0);
    let (mut sender, _peer) = Sender::connected(backend, ZERO_COPY);
    sender.start([1 << 20; 10]);
    sender.sockets.iterate().unwrap();
    let source = sender.source;
    drop(sender.sockets);
    assert_eq!(source.alive(), 0);
}

/// Closing a connection frees the buffers of a zero-copy send that the peer never acknowledges,
/// instead of waiting while they stay pinned.
#[test]
fn closing_frees_unacknowledged_zero_copy_pieces() {
    let backend = Backend::IoUring;
    let (mut sender, peer) = Sender::connected(backend, ZERO_COPY);
    // All data fits in the send buffer, but not in the peer's receive window.
    socket2::SockRef::from(&peer).set_recv_buffer_size(4096).unwrap();
    let fd = sender.sockets.fd_of(sender.slot).unwrap();
    // SAFETY: the descriptor stays open until the connection is closed at the end of this test.
    let socket = unsafe { std::os::fd::BorrowedFd::borrow_raw(fd) };
    socket2::SockRef::from(&socket).set_send_buffer_size(8 << 20).unwrap();
    sender.start([100_000; 2]);
    for _ in 0..3 {
        sender.sockets.iterate().unwrap();
        assert!(sender.sockets.next_event().is_none(), "the notification is still to come");
    }
    sender.close_and_wait();
    assert_eq!(sender.source.alive(), 0);
    drop(peer);
}

/// Loopback always copies and reports that. The connection then stops requesting zero copy.
#[test]
fn zero_copy_is_disabled_when_the_kernel_copies_anyway() {
    let backend = Backend::IoUring;
    let (mut sender, peer) = Sender::connected(backend, ZERO_COPY);
    let reader = read_pattern(peer, 1 << 16);
    sender.send([4096, 4096]);
    let tried = sender.sockets.stats().zero_copied_bytes + sender.sockets.stats().copied_bytes;
    assert_eq!(tried, 8192);
    assert_eq!(sender.sockets.stats().zero_copied_bytes, 0, "loopback copies");
    for _ in 0..50 {
        sender.send([10_000; 30]);
    }
    sender.close_and_wait();
    assert_eq!(reader.join().unwrap(), sender.source.made_bytes);
    assert_eq!(sender.sockets.stats().copied_bytes, sender.source.made_bytes as u64);
}

/// A send falls back to copying if the socket refuses zero copy, as Unix sockets do.
#[test]
fn refused_zero_copy_falls_back() {
    let backend = Backend::IoUring;
    let (mut sender, peer) = Sender::pair(backend, ZERO_COPY);
    let reader = read_pattern(peer, 1 << 16);
    for _ in 0..3 {
        sender.send([100_000; 5]);
    }
    sender.close_and_wait();
    assert_eq!(reader.join().unwrap(), 1_500_000);
    assert_eq!(sender.sockets.stats().copied_bytes, 1_500_000);
}

fn broken_connection_ends_the_send_with_an_error(backend: Backend) {
    let (mut sender, peer) = Sender::connected(backend, COPYING);
    sender.start([1 << 20; 30]);
    sender.sockets.iterate().unwrap();
    socket2::SockRef::from(&peer).set_linger(Some(std::time::Duration::ZERO)).unwrap();
    drop(peer);
    loop {
        match sender.next_event() {
            Event::Ended { .. } => {}
            Event::PiecesSent { result, .. } => {
                assert!(result.is_err());
                break;
            }
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(sender.source.alive(), 0);
    assert!(!sender.sockets.is_sending(sender.slot));
}

on_both_drivers! {
    sends_more_pieces_than_one_operation_takes,
    sends_large_pieces_to_a_slow_reader,
    order_is_kept_between_buffers_and_pieces,
    empty_send_completes,
    #[should_panic(expected = "one send per connection")]
    second_send_of_the_other_kind_is_refused,
    closing_aborts_the_send_and_frees_the_pieces,
    broken_connection_ends_the_send_with_an_error,
}
