//! TLS connections in the ring. Received records are decrypted before they become events, and
//! output is encrypted before it is submitted. The events are the same as for plaintext
//! connections.
//!
//! A long send is encrypted and sent in batches, so that it neither stalls the event loop nor needs
//! twice its memory.

use std::io;

use ringfort_tls::{Cipher, Established, InputEnd, PLAIN_BYTES_MAX, TlsError};

use super::send::Payload;
use super::{Connection, ConnectionSlot, EndReason, Event, Ring, Token};
use crate::buffers::ReceiveBuffer;
use crate::stream::send_best_effort;

/// The maximum number of TLS records that are encrypted for one send: 1 MiB, which takes about 0.25
/// ms.
const BATCH_RECORDS_MAX: usize = 64;

pub(super) struct Encrypted {
    cipher: Cipher,
    sending: Option<EncryptedSend>,
}

struct EncryptedSend {
    plain: Payload,
    /// The index of the first plaintext buffer of this TLS send that is not fully encrypted. Its
    /// first `next_sealed_bytes` bytes are.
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

impl EncryptedSend {
    fn is_sealed(&self) -> bool {
        self.plain.piece(self.next).is_none()
    }

    /// Encrypts the next TLS record, filled with as much pending plaintext as fits. Returns an
    /// empty vector if there is none.
    fn next_record(&mut self, cipher: &mut Cipher) -> Result<Vec<u8>, TlsError> {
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

    /// Encrypts the next batch of this send's plaintext into a bounded number of TLS records. A
    /// single record is returned as a buffer, which is cheaper to send than a list.
    fn next_record_batch(&mut self, cipher: &mut Cipher) -> Result<Payload, TlsError> {
        let first = self.next_record(cipher)?;
        if self.is_sealed() {
            return Ok(Payload::Buffer(first));
        }
        let mut records = vec![first.into()];
        while records.len() < BATCH_RECORDS_MAX && !self.is_sealed() {
            records.push(self.next_record(cipher)?.into());
        }
        Ok(Payload::Pieces(records))
    }
}

impl Ring {
    pub(super) fn begin_encryption(&mut self, index: u32, tls: Established) {
        let connection = &mut self.connections[index as usize];
        connection.encrypted = Some(Box::new(Encrypted { cipher: tls.cipher, sending: None }));
        // With zero copy, each batch would wait for the peer's ACK.
        connection.copies = true;
        self.open(index, ReceiveBuffer::owning(tls.unread));
    }

    /// Decrypts the TLS bytes that connection `index` has received, and queues the resulting
    /// events.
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
                InputEnd::Closed => EndReason::Eof,
                InputEnd::Failed(fault) => EndReason::Tls(fault.to_string()),
            };
            queue(Event::Ended { token, reason });
        }
    }

    pub(super) fn send_sealed(&mut self, index: u32, plain: Payload) {
        self.send_record_batch(index, EncryptedSend { plain, next: 0, next_sealed_bytes: 0 });
    }

    fn send_record_batch(&mut self, index: u32, mut sending: EncryptedSend) {
        let connection = &mut self.connections[index as usize];
        let Some(encrypted) = &mut connection.encrypted else { return };
        match sending.next_record_batch(&mut encrypted.cipher) {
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

    /// Handles a completed send, and returns the event to deliver, if any. On a TLS connection,
    /// this either starts the next batch or reports the original plaintext as sent.
    #[inline]
    pub(super) fn after_send(&mut self, index: u32, event: Event) -> Option<Event> {
        let Some(encrypted) = &mut self.connections[index as usize].encrypted else {
            return Some(event);
        };
        let (Event::Sent { token, result, .. } | Event::PiecesSent { token, result }) = event
        else {
            unreachable!("a send completes with Sent or PiecesSent")
        };
        let sending = encrypted.sending.take()?;
        if result.is_err() || sending.is_sealed() {
            return Some(sending.plain.sent(token, result));
        }
        self.send_record_batch(index, sending);
        None
    }
}

impl Connection {
    /// Sends a TLS connection's final alert (`close_notify`, or a fatal alert after an error) on a
    /// best-effort basis. Without it, OpenSSL reports an error. Skipped if a send is in flight,
    /// because the output then really is truncated.
    pub(super) fn send_final_alert(&mut self) {
        if let (Some(socket), Some(encrypted), None) =
            (&self.socket, &mut self.encrypted, &self.send)
            && let Some(record) = encrypted.cipher.close()
        {
            send_best_effort(socket, &record);
        }
    }
}
