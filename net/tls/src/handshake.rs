//! The handshake of either side, over something that may have to be waited for.
//!
//! rustls is shown one record after the other and none behind the handshake's last: those are the [`Cipher`]'s.
//!
//! A step may take a millisecond of signing, so no core makes one. Absent: waiting, and its limit.

use std::io::{ErrorKind, Read, Write};

use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::UnixTime;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};
use rustls::{CommonState, Error};

use crate::certificate::Certificate;
use crate::cipher::Cipher;
use crate::fault::Fault;
use crate::record::{looks_like_tls, wanted_bytes};
use crate::sni;
use crate::traffic_keys::Schedule;
use crate::trust::check_time;

/// What a peer may send until the handshake is over, in bytes.
const RECEIVED_BYTES_MAX: usize = 64 << 10;

pub struct Handshake {
    side: Side,
    input: Vec<u8>,
    /// So much of `input` rustls has been shown, and still needs.
    shown_bytes: usize,
    received_bytes: usize,
    output: Vec<u8>,
}

pub(crate) enum Side {
    Server(UnbufferedServerConnection),
    Client(UnbufferedClientConnection),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    WantsRead,
    WantsWrite,
    /// See [`Handshake::finish`].
    Done,
}

/// What a handshake leaves.
pub struct Established {
    pub cipher: Cipher,
    /// What came right behind it, for [`Cipher::open`].
    pub unread: Vec<u8>,
    /// Verified.
    pub peer: Option<Certificate>,
}

impl Handshake {
    pub(crate) fn new(side: Side) -> Handshake {
        Handshake { side, input: Vec::new(), shown_bytes: 0, received_bytes: 0, output: Vec::new() }
    }

    /// Goes on until `wire` would block. A peer that is refused is told why.
    pub fn advance(&mut self, wire: &mut (impl Read + Write)) -> Result<Progress, Fault> {
        loop {
            let taken = self.take_records();
            let sent = self.send(wire);
            taken?;
            if !sent? {
                return Ok(Progress::WantsWrite);
            }
            if !self.side.state().is_handshaking() {
                return Ok(Progress::Done);
            }
            if !self.receive(wire)? {
                return Ok(Progress::WantsRead);
            }
        }
    }

    /// Errors: it is not [`Progress::Done`]; the peer's certificate has expired.
    pub fn finish(mut self) -> Result<Established, Fault> {
        let peer = self.side.state().peer_certificates().and_then(<[_]>::first);
        let peer = peer.and_then(|der| Certificate::parse(der.clone()));
        if let Some(peer) = &peer {
            // A resumed session is not verified again, and brings the next ticket: it would outlive its certificate for ever.
            check_time(peer, UnixTime::now()).map_err(Error::from)?;
        }
        let cipher = match self.side {
            Side::Server(side) => {
                let (secrets, rest) = side.dangerous_into_kernel_connection()?;
                Cipher::new(secrets, Schedule::Server(Box::new(rest)))
            }
            Side::Client(side) => {
                let (secrets, rest) = side.dangerous_into_kernel_connection()?;
                Cipher::new(secrets, Schedule::Client(Box::new(rest)))
            }
        }?;
        Ok(Established { cipher, unread: self.input.split_off(self.shown_bytes), peer })
    }

    fn take_records(&mut self) -> Result<(), Fault> {
        while self.side.state().is_handshaking() {
            let end = self.shown_bytes + wanted_bytes(&self.input[self.shown_bytes..])?;
            let is_whole = end <= self.input.len();
            if is_whole {
                if matches!(self.side, Side::Server(_)) {
                    sni::mask_in_record(&mut self.input[self.shown_bytes..end]);
                }
                self.shown_bytes = end;
            }
            // Without a record too: a client begins.
            while self.step().inspect_err(|_| self.take_alert())? {}
            if !is_whole {
                break;
            }
        }
        Ok(())
    }

    fn take_alert(&mut self) {
        while self.side.state().wants_write() && self.step().is_ok() {}
    }

    /// Returns whether rustls has more to do with what it was shown.
    fn step(&mut self) -> Result<bool, Fault> {
        let shown = &mut self.input[..self.shown_bytes];
        let (done_bytes, more) = match &mut self.side {
            Side::Server(side) => follow(side.process_tls_records(shown), &mut self.output),
            Side::Client(side) => follow(side.process_tls_records(shown), &mut self.output),
        };
        self.input.drain(..done_bytes);
        self.shown_bytes -= done_bytes;
        more
    }

    /// `false`: the wire would block.
    fn send(&mut self, wire: &mut impl Write) -> Result<bool, Fault> {
        while !self.output.is_empty() {
            let Some(bytes) = self.moved(|| wire.write(&self.output))? else { return Ok(false) };
            self.output.drain(..bytes);
        }
        Ok(true)
    }

    /// `false`: the wire would block.
    fn receive(&mut self, wire: &mut impl Read) -> Result<bool, Fault> {
        if self.received_bytes >= RECEIVED_BYTES_MAX {
            return Err(Fault::TooLong);
        }
        let mut buffer = [0; 4096];
        let Some(bytes) = self.moved(|| wire.read(&mut buffer))? else { return Ok(false) };
        if self.received_bytes == 0 && !looks_like_tls(&buffer[..bytes]) {
            return Err(Fault::PlainText);
        }
        self.received_bytes += bytes;
        self.input.extend_from_slice(&buffer[..bytes]);
        Ok(true)
    }

    /// The bytes that a read or a write has moved. `None`: it would block.
    fn moved(
        &self,
        mut io: impl FnMut() -> std::io::Result<usize>,
    ) -> Result<Option<usize>, Fault> {
        let gone = if self.received_bytes == 0 { Fault::Silent } else { Fault::Closed };
        loop {
            return match io() {
                Ok(0) => Err(gone),
                Ok(bytes) => Ok(Some(bytes)),
                Err(error) => match error.kind() {
                    ErrorKind::Interrupted => continue,
                    ErrorKind::WouldBlock => Ok(None),
                    ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => Err(gone),
                    _ => Err(Fault::Io(error)),
                },
            };
        }
    }
}

impl Side {
    fn state(&self) -> &CommonState {
        match self {
            Side::Server(side) => side,
            Side::Client(side) => side,
        }
    }
}

/// Does what rustls asks for. Returns the bytes of input that it is done with, and whether it is to be asked again.
fn follow<Data>(
    status: UnbufferedStatus<Data>,
    output: &mut Vec<u8>,
) -> (usize, Result<bool, Fault>) {
    let more = match status.state {
        Ok(ConnectionState::EncodeTlsData(mut record)) => {
            if let Err(EncodeError::InsufficientSize(room)) = record.encode(&mut []) {
                let at = output.len();
                output.resize(at + room.required_size, 0);
                record.encode(&mut output[at..]).expect("it has the room that it asked for");
            }
            Ok(true)
        }
        Ok(ConnectionState::TransmitTlsData(flight)) => {
            flight.done();
            Ok(true)
        }
        Ok(ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_)) => Ok(false),
        Ok(ConnectionState::PeerClosed | ConnectionState::Closed) => Err(Fault::Closed),
        Ok(_) => Err(Error::HandshakeNotComplete.into()),
        Err(error) => Err(error.into()),
    };
    (status.discard, more)
}
