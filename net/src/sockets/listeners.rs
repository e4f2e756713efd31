//! Maps the driver's listener IDs to the caller's listener numbers.

use std::os::fd::RawFd;

struct Listener {
    number: usize,
    /// The socket, which the driver owns. `None` once it is closed.
    socket: Option<RawFd>,
}

/// All listeners by ID. Closed ones stay, because the driver may still deliver connections that
/// they have accepted.
#[derive(Default)]
pub(super) struct Listeners(Vec<Listener>);

impl Listeners {
    /// Adds a listener and returns its ID.
    pub(super) fn add(&mut self, number: usize, socket: RawFd) -> u32 {
        self.0.push(Listener { number, socket: Some(socket) });
        self.0.len() as u32 - 1
    }

    pub(super) fn number(&self, id: u32) -> usize {
        self.0[id as usize].number
    }

    /// Iterates over the numbers and sockets of the open listeners.
    pub(super) fn open(&self) -> impl Iterator<Item = (usize, RawFd)> {
        self.0.iter().filter_map(|listener| Some((listener.number, listener.socket?)))
    }

    /// Gives each open listener the number that `number_of` returns for its old number and socket.
    /// If that is `None`, marks it as closed and passes its ID to `close`.
    pub(super) fn renumber(
        &mut self,
        number_of: impl Fn(usize, RawFd) -> Option<usize>,
        mut close: impl FnMut(u32),
    ) {
        for (id, listener) in self.0.iter_mut().enumerate() {
            let Some(socket) = listener.socket else { continue };
            match number_of(listener.number, socket) {
                Some(number) => listener.number = number,
                None => {
                    listener.socket = None;
                    close(id as u32);
                }
            }
        }
    }
}
