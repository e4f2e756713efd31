//! Tests `Sockets` with real loopback and Unix sockets, on both drivers. The tests wait for events
//! and never sleep.

/// Runs each of the listed functions as two tests, one per driver.
macro_rules! on_both_drivers {
    ($($(#[$attribute:meta])* $test:ident,)*) => {
        mod io_uring {
            $(#[test] $(#[$attribute])* fn $test() { super::$test(super::Backend::IoUring) })*
        }
        mod epoll {
            $(#[test] $(#[$attribute])* fn $test() { super::$test(super::Backend::Epoll) })*
        }
    };
}

mod connections;
mod echo;
mod encrypted;
mod receive_buffers;
mod send_pieces;

use ringfort_net::{Backend, DriverOptions, Drivers, Sockets};

const SMALL: DriverOptions =
    DriverOptions { entries: 64, buffers: 16, buffer_bytes: 512, zero_copy_bytes_min: 0 };

fn open(backend: Backend, options: DriverOptions) -> Sockets {
    Sockets::open(&Drivers::select(backend, 1).unwrap(), options).unwrap()
}
