//! Roles without data run on the same event loop. One authenticates, lists and answers clients in
//! order. Another has no clients, and keeps working while a neighbouring worker is busy.

mod common;

use std::cell::RefCell;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use common::Tiny;
use ringfort_commands::table::{Command, Spec};
use ringfort_resp::{Batch, ReplyLimits, ReplyParser, Value};
use ringfort_server::launch::{Start, launch};
use ringfort_server::session::Session;
use ringfort_server::tasks::{call_on, sleep_ms};
use ringfort_server::{
    Connection, ConnectionId, Flow, Peers, Server, ServerShared, Service, Settings, WorkerId,
    reactor,
};

struct Talk {
    socket: TcpStream,
    parser: ReplyParser,
    rest: Vec<u8>,
}

impl Talk {
    fn new(port: u16) -> Talk {
        let socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
        Talk { socket, parser: ReplyParser::new(ReplyLimits::default()), rest: Vec::new() }
    }

    fn say(&mut self, lines: &str) {
        self.socket.write_all(lines.as_bytes()).unwrap();
    }

    fn hear(&mut self) -> Value {
        loop {
            let mut data = &self.rest[..];
            let value = self.parser.next(&mut data).unwrap();
            self.rest = data.to_vec();
            if let Some(value) = value {
                return value;
            }
            let mut buffer = [0; 4096];
            let read = self.socket.read(&mut buffer).unwrap();
            assert!(read > 0, "closed");
            self.rest.extend_from_slice(&buffer[..read]);
        }
    }

    fn ask(&mut self, line: &str) -> String {
        self.say(&format!("{line}\r\n"));
        let value = self.hear();
        String::from_utf8(value.bytes().unwrap().to_vec()).unwrap()
    }
}

#[test]
fn a_role_without_data_serves_clients_on_the_same_loop() {
    let settings =
        Settings { users: ringfort_acl::Users::new(Some(b"secret")), ..Settings::default() };
    let (port, shared, running) = common::start(2, settings, |_| async {});
    let mut clients = [Talk::new(port), Talk::new(port), Talk::new(port)];
    for client in &mut clients {
        assert_eq!(client.ask("PING"), "NOAUTH Authentication required.");
        assert!(client.ask("AUTH wrong").starts_with("WRONGPASS"));
        assert_eq!(client.ask("AUTH secret"), "OK");
    }
    let [first, ..] = &mut clients;
    assert_eq!(first.ask("CLIENT SETNAME fort"), "OK");
    // Replies keep the order of the commands, whether they take a task or not.
    first.say("PING\r\nCLIENT LIST\r\nINFO\r\nPING again\r\nGET key\r\n");
    assert_eq!(first.hear(), Value::Simple(b"PONG".to_vec()));
    let list = first.hear();
    let list = String::from_utf8_lossy(list.bytes().unwrap()).into_owned();
    // The clients are spread over both workers.
    assert_eq!((list.lines().count(), list.matches("name=fort").count()), (3, 1), "{list}");
    let info = first.hear();
    let run_id = format!("run_id:{}", "f".repeat(40));
    assert!(String::from_utf8_lossy(info.bytes().unwrap()).contains(&run_id));
    assert_eq!(first.hear(), Value::Bulk(b"again".to_vec()));
    let unknown = first.hear();
    assert!(unknown.is_error() && unknown.bytes().unwrap().starts_with(b"ERR unknown command"));

    shared.shutting_down.store(true, Relaxed);
    running.waker()();
    assert!(running.join().is_empty());
}

/// Regression: a startup task sees the current time, or its timeouts would expire at once.
#[test]
fn startup_tasks_see_the_current_time() {
    let (sender, times) = mpsc::channel();
    let (_, shared, running) = common::start(1, Settings::default(), move |worker| {
        let set_up_us = ringfort_net::clock::monotonic_us();
        async move {
            let seen_us = worker.borrow().server.now().mono_us;
            sender.send((set_up_us, seen_us)).unwrap();
        }
    });
    let (set_up_us, seen_us) = times.recv().unwrap();
    shared.shutting_down.store(true, Relaxed);
    running.waker()();
    assert!(running.join().is_empty());
    assert!(seen_us >= set_up_us, "the task saw {seen_us}, after a setup at {set_up_us}");
}

/// A test role for a worker that has no clients or commands, only a counter that a task increments.
struct Counter {
    server: Server<Counter>,
    count: u32,
}

impl Service for Counter {
    type Prepared = Option<&'static Spec>;
    type PeerHandler = ();

    fn server(&self) -> &Server<Self> {
        &self.server
    }

    fn server_mut(&mut self) -> &mut Server<Self> {
        &mut self.server
    }

    fn prepare(&self, _: &Session, _: &Batch, _: &[u8], _: &mut Vec<Self::Prepared>) {}

    fn route(
        &mut self,
        _: ConnectionId,
        _: &mut Connection<Self>,
        _: &Command,
        _: &Self::Prepared,
    ) -> Flow {
        unreachable!("this role has no clients")
    }
}

impl Peers for Counter {
    type Replica = ();
    type Link = ();
    type PendingReplies = ();
}

#[test]
fn worker_without_clients_runs_while_another_is_busy() {
    let shared =
        Arc::new(ServerShared::new(2, ringfort_net::Backend::Auto, "f".repeat(40)).unwrap());
    let counter = WorkerId::<Counter>::new(1);
    let (counted, hears) = mpsc::channel();
    let (told, outcome) = mpsc::channel();
    let of_tiny = Arc::clone(&shared);
    let tiny: Start = Box::new(move |sockets, mailbox| {
        let server = Server::new(1, of_tiny, Settings::default(), sockets, mailbox);
        let worker = Rc::new(RefCell::new(Tiny { server }));
        let handle = Rc::clone(&worker);
        worker.borrow_mut().server.spawn(async move {
            let before = call_on(&handle, counter, |counter| counter.count).await;
            // Simulate a slow command: block this worker until the other one has counted further.
            let during: u32 = hears.iter().find(|count| *count >= before + 3).unwrap();
            let after = call_on(&handle, counter, |counter| counter.count).await;
            told.send((before < during, during <= after)).unwrap();
        });
        reactor::run(&worker)
    });
    let of_counter = Arc::clone(&shared);
    let counter: Start = Box::new(move |sockets, mailbox| {
        let server = Server::new(1, of_counter, Settings::default(), sockets, mailbox);
        let worker = Rc::new(RefCell::new(Counter { server, count: 0 }));
        let handle = Rc::clone(&worker);
        worker.borrow_mut().server.spawn(async move {
            loop {
                sleep_ms(&handle, 1).await;
                handle.borrow_mut().count += 1;
                // The receiver is gone once the test has finished.
                let _ = counted.send(handle.borrow().count);
            }
        });
        reactor::run(&worker)
    });
    let running = launch("roles", &[], &shared, vec![tiny, counter]).unwrap();
    assert_eq!(outcome.recv(), Ok((true, true)));
    shared.shutting_down.store(true, Relaxed);
    running.waker()();
    assert!(running.join().is_empty());
}

/// Regression: resources such as pinned CPUs must be released before connections close, so that a
/// node started right afterwards can get them.
#[test]
fn kept_resource_is_released_before_connections_close() {
    let (kept, gone) = mpsc::channel::<()>();
    let shared =
        Arc::new(ServerShared::new(1, ringfort_net::Backend::Auto, "f".repeat(40)).unwrap());
    let of_worker = Arc::clone(&shared);
    let (told, outcome) = mpsc::channel();
    let start: Start = Box::new(move |sockets, mailbox| {
        let server = Server::new(1, of_worker, Settings::default(), sockets, mailbox);
        let worker = Rc::new(RefCell::new(Tiny { server }));
        let ran = reactor::run(&worker);
        told.send(gone.try_recv()).unwrap();
        ran
    });
    let running = launch("kept", &[], &shared, vec![start]).unwrap();
    shared.keep_while_serving(kept);
    shared.shutting_down.store(true, Relaxed);
    running.waker()();
    assert_eq!(outcome.recv(), Ok(Err(mpsc::TryRecvError::Disconnected)));
    assert!(running.join().is_empty());
}

/// Regression: at shutdown, a task outlives the job that another worker is running for it.
#[test]
fn a_stopping_worker_keeps_its_tasks_until_the_others_have_stopped() {
    let shared =
        Arc::new(ServerShared::new(2, ringfort_net::Backend::Auto, "f".repeat(40)).unwrap());
    let (of_task, task_ended) = mpsc::channel::<()>();
    let (told, outcome) = mpsc::channel();
    let of_caller = Arc::clone(&shared);
    let caller: Start = Box::new(move |sockets, mailbox| {
        let waker = mailbox.waker().clone();
        let job = move |callee: &mut Counter| {
            callee.server.shared().shutting_down.store(true, Relaxed);
            waker.wake();
            // A slow machine can hide a failure, but not cause one.
            told.send(task_ended.recv_timeout(Duration::from_millis(300))).unwrap();
        };
        let server = Server::new(1, of_caller, Settings::default(), sockets, mailbox);
        let worker = Rc::new(RefCell::new(Tiny { server }));
        let handle = Rc::clone(&worker);
        worker.borrow_mut().server.spawn(async move {
            call_on(&handle, WorkerId::<Counter>::new(1), job).await;
            drop(of_task);
        });
        reactor::run(&worker)
    });
    let of_callee = Arc::clone(&shared);
    let callee: Start = Box::new(move |sockets, mailbox| {
        let server = Server::new(1, of_callee, Settings::default(), sockets, mailbox);
        reactor::run(&Rc::new(RefCell::new(Counter { server, count: 0 })))
    });
    let running = launch("stop", &[], &shared, vec![caller, callee]).unwrap();
    assert_eq!(outcome.recv(), Ok(Err(mpsc::RecvTimeoutError::Timeout)));
    assert!(running.join().is_empty());
}
