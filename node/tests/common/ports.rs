//! Hands out loopback ports, so that tests in different threads and processes never share one.

use std::cell::RefCell;
use std::net::{Ipv4Addr, TcpListener};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicU32, Ordering};

/// The TCP ports that tests may use. They lie below the ephemeral range.
const PORTS: std::ops::Range<u32> = 12_000..32_000;

/// The distance between the ports given to test nodes, which leaves each node room for its workers'
/// ports.
const STEP: u32 = 7;

thread_local! {
    /// An abstract Unix socket for each port that this test has taken. Its name reserves the port
    /// while the node is stopped too, and the kernel releases it even if the test is killed.
    static RESERVATIONS: RefCell<Vec<UnixDatagram>> = const { RefCell::new(Vec::new()) };
}

/// Returns a free port, reserved until the calling thread ends. An unrelated process may take it
/// before the server binds it, in which case startup is retried.
pub fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let count = PORTS.len() as u32 / STEP;
    for _ in 0..count {
        let number = std::process::id() * 97 + NEXT.fetch_add(1, Ordering::Relaxed);
        let port = (PORTS.start + number % count * STEP) as u16;
        let name = SocketAddr::from_abstract_name(format!("ringfort-test-port-{port}")).unwrap();
        if let Ok(reservation) = UnixDatagram::bind_addr(&name)
            && TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
        {
            RESERVATIONS.with_borrow_mut(|reservations| reservations.push(reservation));
            return port;
        }
    }
    panic!("no free port in {PORTS:?}");
}
