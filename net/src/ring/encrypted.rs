//! Connections with a cipher: what is received is opened before it is an event, what is sent is sealed before it is an
//! operation. The events are those of a connection without one.
//!
//! A long send is sealed and sent in turns, so that it neither holds up the round nor lies in memory twice.

use std::io;

use ringfort_tls::{Cipher, End, Established, Fault, PLAIN_BYTES_MAX};

use super::send::Payload;
use super::{Connection, ConnectionSlot, EndReason, Event, Ring, Token};
use crate::buffers::ReceiveBuffer;
use crate::stream::send_at_once;

/// Records of one turn: a mebibyte, a quarter of a millisecond.
const TURN_RECORDS_MAX: usize = 64;

pub(super) struct Encrypted {
    cipher: Cipher,
    sending: Option<Sending>,
}

struct Sending {
    plain: Payload,
    /// The first piece that is not sealed whole, and how much of it is.
    next: usize,
    next_sealed_bytes: usize,
}

impl Payload {
    fn piece(&self, at: usize) -> Option<&[u8]> {
        match self {
            Payload::Buffer(buffer) => (at == 0).then_some(buffer),
            Payload::Pieces(pieces) => pieces.get(at).map(|piece| &piece[..]),
        }
    }

    fn sent(self, token: Token, result: io::Result<()>) -> Event {
        match self {
            Payload::Buffer(buffer) => Event::Sent { token, buffer, result },
            Payload::Pieces(_) => Event::PiecesSent { token, result },
        }
    }
}

impl Sending {
    fn is_sealed(&self) -> bool {
        self.plain.piece(self.next).is_none()
    }

    /// As full as the pieces allow; no bytes for no text.
    fn next_record(&mut self, cipher: &mut Cipher) -> Result<Vec<u8>, Fault> {
        let (mut parts, mut count, mut room) = ([&[][..]; 8], 0, PLAIN_BYTES_MAX);
        while count < parts.len()
            && room > 0
            && let Some(piece) = self.plain.piece(self.next)
        {
            let rest = &piece[self.next_sealed_bytes..];
            let taken = rest.len().min(room);
            parts[count] = &rest[..taken];
            (count, room) = (count + 1, room - taken);
            self.next_sealed_bytes += taken;
            if taken == rest.len() {
                (self.next, self.next_sealed_bytes) = (self.next + 1, 0);
            }
        }
        if room == PLAIN_BYTES_MAX { Ok(Vec::new()) } else { cipher.seal(&parts[..count]) }
    }

    /// The records of a turn, in the form in which they are cheapest to send.
    fn next_turn(&mut self, cipher: &mut Cipher) -> Result<Payload, Fault> {
        let first = self.next_record(cipher)?;
        if self.is_sealed() {
            return Ok(Payload::Buffer(first));
        }
        let mut records = vec![first.into()];
        while records.len() < TURN_RECORDS_MAX && !self.is_sealed() {
            records.push(self.next_record(cipher)?.into());
        }
        Ok(Payload::Pieces(records))
    }
}

impl Ring {
    pub(super) fn begin_encryption(&mut self, index: u32, tls: Established) {
        let connection = &mut self.connections[index as usize];
        connection.encrypted = Some(Box::new(Encrypted { cipher: tls.cipher, sending: None }));
        // Without a copy each turn would wait for the peer's acknowledgement.
        connection.copies = true;
        self.open(index, ReceiveBuffer::owning(tls.unread));
    }

    /// Queues the events that received bytes make.
    pub(super) fn open(&mut self, index: u32, mut buffer: ReceiveBuffer) {
        let connection = &mut self.connections[index as usize];
        let Some(encrypted) = &mut connection.encrypted else { return };
        let opened = encrypted.cipher.open(buffer.bytes_mut());
        let slot = ConnectionSlot { index, generation: connection.generation };
        let token = connection.token;
        let mut queue = |event| self.ready.push_back((slot, event));
        if let Some((record, plain)) = opened.joined {
            queue(Event::Received { token, buffer: ReceiveBuffer::owning(record).narrowed(plain) });
        }
        if !opened.in_place.is_empty() {
            queue(Event::Received { token, buffer: buffer.narrowed(opened.in_place) });
        }
        if let Some(end) = opened.end {
            connection.ended = true;
            let reason = match end {
                End::Closed => EndReason::Eof,
                End::Failed(fault) => EndReason::Tls(fault.to_string()),
            };
            queue(Event::Ended { token, reason });
        }
    }

    pub(super) fn send_sealed(&mut self, index: u32, plain: Payload) {
        self.send_turn(index, Sending { plain, next: 0, next_sealed_bytes: 0 });
    }

    fn send_turn(&mut self, index: u32, mut sending: Sending) {
        let connection = &mut self.connections[index as usize];
        let Some(encrypted) = &mut connection.encrypted else { return };
        match sending.next_turn(&mut encrypted.cipher) {
            Ok(records) => {
                encrypted.sending = Some(sending);
                self.start_send(index, records);
            }
            Err(fault) => {
                let slot = ConnectionSlot { index, generation: connection.generation };
                let event = sending.plain.sent(connection.token, Err(io::Error::other(fault)));
                self.ready.push_back((slot, event));
            }
        }
    }

    /// A send is over. If it was one of records the next turn follows, or the event for their plain text.
    #[inline]
    pub(super) fn after_send(&mut self, index: u32, event: Event) -> Option<Event> {
        let Some(encrypted) = &mut self.connections[index as usize].encrypted else {
            return Some(event);
        };
        let (Event::Sent { token, result, .. } | Event::PiecesSent { token, result }) = event
        else {
            unreachable!("a send ends in one of these")
        };
        let sending = encrypted.sending.take()?;
        if result.is_err() || sending.is_sealed() {
            return Some(sending.plain.sent(token, result));
        }
        self.send_turn(index, sending);
        None
    }
}

impl Connection {
    /// OpenSSL takes an end without this for an error. Behind a send that is cut off it is one.
    pub(super) fn say_farewell(&mut self) {
        if let (Some(socket), Some(encrypted), None) =
            (&self.socket, &mut self.encrypted, &self.send)
            && let Some(record) = encrypted.cipher.close()
        {
            send_at_once(socket, &record);
        }
    }
}
