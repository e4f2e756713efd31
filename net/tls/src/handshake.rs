//! The TLS handshake, client or server side, over a non-blocking transport.
//!
//! rustls is given one record at a time, and none after the handshake's last. Those belong to the
//! [`Cipher`].
//!
//! A step may spend a millisecond on signing, so workers never run one. Waiting and timeouts are up
//! to the caller.

use std::io::{ErrorKind, Read, Write};

use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::UnixTime;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};
use rustls::{CommonState, Error};

use crate::certificate::Certificate;
use crate::cipher::Cipher;
use crate::error::TlsError;
use crate::record::{looks_like_tls, wanted_bytes};
use crate::sni;
use crate::traffic_keys::KeySchedule;
use crate::trust::check_time;

/// The maximum number of bytes that a peer may send before the handshake is complete.
const RECEIVED_BYTES_MAX: usize = 64 << 10;

pub struct Handshake {
    side: Side,
    input: Vec<u8>,
    /// The length of the prefix of the buffered TLS handshake `input` that rustls has been given
    /// and still needs.
    shown_bytes: usize,
    received_bytes: usize,
    output: Vec<u8>,
}

pub(crate) enum Side {
    Server(UnbufferedServerConnection),
    Client(UnbufferedClientConnection),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeProgress {
    WantsRead,
    WantsWrite,
    /// The handshake is complete. Call [`Handshake::finish`].
    Done,
}

/// The result of a completed handshake.
pub struct Established {
    pub cipher: Cipher,
    /// Bytes received directly after the handshake. Pass them to [`Cipher::open`].
    pub unread: Vec<u8>,
    /// The peer's verified certificate, if it presented one.
    pub peer: Option<Certificate>,
}

impl Handshake {
    pub(crate) fn new(side: Side) -> Handshake {
        Handshake { side, input: Vec::new(), shown_bytes: 0, received_bytes: 0, output: Vec::new() }
    }

    /// Continues the handshake until it is complete or `wire` would block. A rejected peer is sent
    /// an alert.
    pub fn advance(
        &mut self,
        wire: &mut (impl Read + Write),
    ) -> Result<HandshakeProgress, TlsError> {
        loop {
            let taken = self.take_records();
            let sent = self.send(wire);
            taken?;
            if !sent? {
                return Ok(HandshakeProgress::WantsWrite);
            }
            if !self.side.state().is_handshaking() {
                return Ok(HandshakeProgress::Done);
            }
            if !self.receive(wire)? {
                return Ok(HandshakeProgress::WantsRead);
            }
        }
    }

    /// Converts a completed TLS handshake into the connection's cipher, the bytes received after
    /// the handshake, and the peer's certificate. Fails if the handshake is not
    /// [`HandshakeProgress::Done`], or if the peer's certificate has expired.
    pub fn finish(mut self) -> Result<Established, TlsError> {
        let peer = self.side.state().peer_certificates().and_then(<[_]>::first);
        let peer = peer.and_then(|der| Certificate::parse(der.clone()));
        if let Some(peer) = &peer {
            // A resumed session is not verified again and gets a new ticket, so it could outlive
            // its certificate forever.
            check_time(peer, UnixTime::now()).map_err(Error::from)?;
        }
        let cipher = match self.side {
            Side::Server(side) => {
                let (secrets, rest) = side.dangerous_into_kernel_connection()?;
                Cipher::new(secrets, KeySchedule::Server(Box::new(rest)))
            }
            Side::Client(side) => {
                let (secrets, rest) = side.dangerous_into_kernel_connection()?;
                Cipher::new(secrets, KeySchedule::Client(Box::new(rest)))
            }
        }?;
        Ok(Established { cipher, unread: self.input.split_off(self.shown_bytes), peer })
    }

    fn take_records(&mut self) -> Result<(), TlsError> {
        while self.side.state().is_handshaking() {
            let end = self.shown_bytes + wanted_bytes(&self.input[self.shown_bytes..])?;
            let is_whole = end <= self.input.len();
            if is_whole {
                if matches!(self.side, Side::Server(_)) {
                    sni::mask_in_record(&mut self.input[self.shown_bytes..end]);
                }
                self.shown_bytes = end;
            }
            // Step even without a record, because a client sends first.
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

    /// Lets rustls process its input once. Returns whether it has more to do with the same input.
    fn step(&mut self) -> Result<bool, TlsError> {
        let shown = &mut self.input[..self.shown_bytes];
        let (done_bytes, more) = match &mut self.side {
            Side::Server(side) => follow(side.process_tls_records(shown), &mut self.output),
            Side::Client(side) => follow(side.process_tls_records(shown), &mut self.output),
        };
        self.input.drain(..done_bytes);
        self.shown_bytes -= done_bytes;
        more
    }

    /// Writes all pending TLS handshake output. Returns `false` if `wire` would block.
    fn send(&mut self, wire: &mut impl Write) -> Result<bool, TlsError> {
        while !self.output.is_empty() {
            let Some(bytes) = self.moved(|| wire.write(&self.output))? else { return Ok(false) };
            self.output.drain(..bytes);
        }
        Ok(true)
    }

    /// Reads more TLS handshake input. Returns `false` if `wire` would block.
    fn receive(&mut self, wire: &mut impl Read) -> Result<bool, TlsError> {
        if self.received_bytes >= RECEIVED_BYTES_MAX {
            return Err(TlsError::TooLong);
        }
        let mut buffer = [0; 4096];
        let Some(bytes) = self.moved(|| wire.read(&mut buffer))? else { return Ok(false) };
        if self.received_bytes == 0 && !looks_like_tls(&buffer[..bytes]) {
            return Err(TlsError::PlainText);
        }
        self.received_bytes += bytes;
        self.input.extend_from_slice(&buffer[..bytes]);
        Ok(true)
    }

    /// Runs a read or write of a TLS handshake, retrying on `EINTR`. Returns the number of bytes
    /// transferred, or `None` if it would block. Fails if the peer has closed the connection, or on
    /// an I/O error.
    fn moved(
        &self,
        mut io: impl FnMut() -> std::io::Result<usize>,
    ) -> Result<Option<usize>, TlsError> {
        let gone = if self.received_bytes == 0 { TlsError::Silent } else { TlsError::Closed };
        loop {
            return match io() {
                Ok(0) => Err(gone),
                Ok(bytes) => Ok(Some(bytes)),
                Err(error) => match error.kind() {
                    ErrorKind::Interrupted => continue,
                    ErrorKind::WouldBlock => Ok(None),
                    ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => Err(gone),
                    _ => Err(TlsError::Io(error)),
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

/// Handles one state of a rustls handshake, appending any record to send to `output`. Returns the
/// number of input bytes to discard, and whether to call rustls again or the handshake's error.
fn follow<Data>(
    status: UnbufferedStatus<Data>,
    output: &mut Vec<u8>,
) -> (usize, Result<bool, TlsError>) {
    let more = match status.state {
        Ok(ConnectionState::EncodeTlsData(mut record)) => {
            if let Err(EncodeError::InsufficientSize(room)) = record.encode(&mut []) {
                let at = output.len();
                output.resize(at + room.required_size, 0);
                record.encode(&mut output[at..]).expect("the buffer has the requested size");
            }
            Ok(true)
        }
        Ok(ConnectionState::TransmitTlsData(flight)) => {
            flight.done();
            Ok(true)
        }
        Ok(ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_)) => Ok(false),
        Ok(ConnectionState::PeerClosed | ConnectionState::Closed) => Err(TlsError::Closed),
        Ok(_) => Err(Error::HandshakeNotComplete.into()),
        Err(error) => Err(error.into()),
    };
    (status.discard, more)
}
