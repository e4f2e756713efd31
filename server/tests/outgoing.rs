//! Outgoing connections survive a peer that is slow, hangs, disconnects, sends garbage, rejects a
//! login or restarts. Callers get an error in time, and other work is unaffected.

mod common;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc;

use common::Tiny;
use ringfort_resp::Value;
use ringfort_server::outgoing::{OutgoingError, Target, ask};
use ringfort_server::tasks::sleep_ms;
use ringfort_server::{Handle, Service, Settings};

/// A timeout far longer than a reply takes on a busy machine.
const PATIENCE_MS: u64 = 60_000;

/// Runs `test` on a worker, and stops the event loop when it finishes.
fn on_a_worker<T: Future<Output = ()> + 'static>(
    test: impl FnOnce(Handle<Tiny>) -> T + Send + 'static,
) {
    on_a_worker_with(Settings::default(), test);
}

fn on_a_worker_with<T: Future<Output = ()> + 'static>(
    settings: Settings,
    test: impl FnOnce(Handle<Tiny>) -> T + Send + 'static,
) {
    let (done, through) = mpsc::channel();
    let (_, shared, running) = common::start(1, settings, move |worker: Handle<Tiny>| async move {
        test(worker.clone()).await;
        worker.borrow_mut().server_mut().stop();
        done.send(()).unwrap();
    });
    let ended = through.recv();
    shared.shutting_down.store(true, Relaxed);
    assert_eq!((running.join().len(), ended), (0, Ok(())));
}

/// Starts a mock server thread that handles each successive connection with the next function in
/// `answers`.
fn peer(answers: Vec<fn(TcpStream)>) -> Target {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for answer in answers {
            answer(listener.accept().unwrap().0);
        }
    });
    Target { host: "127.0.0.1".to_owned(), port, ..Target::default() }
}

/// Reads exactly `count` PING commands.
fn read_pings(socket: &mut TcpStream, count: usize) {
    const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";
    let mut commands = vec![0; PING.len() * count];
    socket.read_exact(&mut commands).unwrap();
    assert_eq!(commands, PING.repeat(count));
}

async fn ping(
    worker: &Handle<Tiny>,
    target: &Target,
    timeout_ms: u64,
) -> Result<Value, OutgoingError> {
    ask(worker, target, [&b"PING"[..]], timeout_ms).await
}

/// Pings until the target replies, retrying while it is in backoff.
async fn ping_until_answered(worker: &Handle<Tiny>, target: &Target) -> Value {
    loop {
        match ping(worker, target, PATIENCE_MS).await {
            Ok(value) => return value,
            Err(OutgoingError::Unreachable(_)) => sleep_ms(worker, 5).await,
            Err(error) => panic!("{error}"),
        }
    }
}

fn pong() -> Value {
    Value::Simple(b"PONG".to_vec())
}

#[test]
fn commands_share_a_connection_and_get_replies_in_order() {
    let target = peer(vec![|mut socket| {
        read_pings(&mut socket, 3);
        // Send the replies in fragments.
        for part in [&b":1\r\n$3\r"[..], b"\ntwo\r\n*1\r\n", b"-ERR three\r\n"] {
            socket.write_all(part).unwrap();
        }
        let _ = socket.read(&mut [0]);
    }]);
    on_a_worker(|worker| async move {
        let asked = || ping(&worker, &target, PATIENCE_MS);
        let (one, two, three) = futures_util::future::join3(asked(), asked(), asked()).await;
        assert_eq!((one, two), (Ok(Value::Integer(1)), Ok(Value::Bulk(b"two".to_vec()))));
        assert_eq!(three, Ok(Value::Array(vec![Value::Error(b"ERR three".to_vec())])));
    });
}

#[test]
fn disconnect_or_invalid_reply_fails_callers_and_is_retried() {
    let target = peer(vec![
        |mut socket| read_pings(&mut socket, 2),
        |mut socket| {
            read_pings(&mut socket, 1);
            socket.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").unwrap();
            let _ = socket.read(&mut [0]);
        },
        |mut socket| {
            read_pings(&mut socket, 1);
            socket.write_all(b"*99999999999\r\n").unwrap();
            let _ = socket.read(&mut [0]);
        },
        |mut socket| {
            read_pings(&mut socket, 1);
            socket.write_all(b"+PONG\r\n").unwrap();
            let _ = socket.read(&mut [0]);
        },
    ]);
    on_a_worker(|worker| async move {
        let asked = || ping(&worker, &target, PATIENCE_MS);
        let (one, two) = futures_util::future::join(asked(), asked()).await;
        let cut = OutgoingError::Lost("the server closed the connection".to_owned());
        assert_eq!((one, two), (Err(cut.clone()), Err(cut)));
        // During the backoff no connection is attempted, and the caller gets an error immediately.
        let mut faults = Vec::new();
        let value = loop {
            match asked().await {
                Ok(value) => break value,
                Err(OutgoingError::Unreachable(_)) => sleep_ms(&worker, 5).await,
                Err(error) => faults.push(error.to_string()),
            }
        };
        assert_eq!(value, pong());
        assert_eq!(
            faults,
            [
                "connection lost: unknown reply type 'H'",
                "connection lost: reply exceeds the size limit"
            ]
        );
    });
}

#[test]
fn hung_peer_times_out_and_is_reconnected() {
    let target = peer(vec![
        |mut socket| {
            read_pings(&mut socket, 1);
            // Hang until the client closes the connection.
            assert_eq!(socket.read(&mut [0]).unwrap_or(0), 0);
        },
        |mut socket| {
            read_pings(&mut socket, 1);
            socket.write_all(b"+PONG\r\n").unwrap();
            let _ = socket.read(&mut [0]);
        },
    ]);
    on_a_worker(|worker| async move {
        assert_eq!(ping(&worker, &target, 50).await, Err(OutgoingError::TimedOut));
        assert_eq!(ping_until_answered(&worker, &target).await, pong());
    });
}

#[test]
fn unreachable_target_fails_fast_and_is_used_once_it_listens() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    drop(listener);
    let target = Target { host: "127.0.0.1".to_owned(), port, ..Target::default() };
    on_a_worker(move |worker| async move {
        let refused = OutgoingError::Unreachable("Connection refused".to_owned());
        assert_eq!(ping(&worker, &target, PATIENCE_MS).await, Err(refused.clone()));
        assert_eq!(ping(&worker, &target, PATIENCE_MS).await, Err(refused));
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        std::thread::spawn(move || {
            let mut socket = listener.accept().unwrap().0;
            read_pings(&mut socket, 1);
            socket.write_all(b"+PONG\r\n").unwrap();
            let _ = socket.read(&mut [0]);
        });
        assert_eq!(ping_until_answered(&worker, &target).await, pong());
    });
}

#[test]
fn auth_completes_before_any_command_is_sent() {
    let target = peer(vec![
        |mut socket| {
            let expected = b"*3\r\n$4\r\nAUTH\r\n$3\r\nbob\r\n$2\r\npw\r\n";
            // No command may be sent along with AUTH, because it might run as another user.
            let mut command = [0; 1000];
            let length = socket.read(&mut command).unwrap();
            assert_eq!(command[..length], expected[..]);
            socket.write_all(b"+OK\r\n").unwrap();
            for _ in 0..2 {
                read_pings(&mut socket, 1);
                socket.write_all(b"+PONG\r\n").unwrap();
            }
        },
        |mut socket| {
            let _ = socket.read(&mut [0; 100]);
            socket.write_all(b"-WRONGPASS no\r\n").unwrap();
            let _ = socket.read(&mut [0]);
        },
    ]);
    let user = Some(b"bob".to_vec());
    let password = Some(b"pw".to_vec());
    let target = Target { user, password, ..target };
    on_a_worker(|worker| async move {
        assert_eq!(ping(&worker, &target, PATIENCE_MS).await, Ok(pong()));
        assert_eq!(ping(&worker, &target, PATIENCE_MS).await, Ok(pong()));
        // The peer has closed the first connection by now, or does so at the next request.
        let refused = loop {
            match ping(&worker, &target, PATIENCE_MS).await {
                Err(OutgoingError::Refused(reason)) => break reason,
                _ => sleep_ms(&worker, 5).await,
            }
        };
        assert_eq!(refused, "WRONGPASS no");
    });
}

#[test]
fn idle_connection_is_closed() {
    fn answer_until_closed(mut socket: TcpStream) {
        read_pings(&mut socket, 1);
        socket.write_all(b"+PONG\r\n").unwrap();
        assert_eq!(
            socket.read(&mut [0]).unwrap(),
            0,
            "the client should close the idle connection"
        );
    }
    let target = peer(vec![answer_until_closed; 2]);
    let settings = Settings { outgoing_timeout_ms: 1, ..Settings::default() };
    on_a_worker_with(settings, |worker| async move {
        for _ in 0..2 {
            assert_eq!(ping_until_answered(&worker, &target).await, pong());
            while worker.borrow().server().connections().iter().next().is_some() {
                sleep_ms(&worker, 1).await;
            }
        }
    });
}
