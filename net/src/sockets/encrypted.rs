//! The TLS state of a connection. Received records are decrypted before they become events, and
//! output is encrypted before the driver gets it, so TLS and plain connections have the same
//! events.
//!
//! A long send is encrypted and sent in batches, so that it neither stalls the event loop nor needs
//! twice its memory.

use std::io;

use ringfort_tls::{Cipher, Established, InputEnd, PLAIN_BYTES_MAX, TlsError};

use super::event::EndReason;
use crate::driver::{Payload, ReceiveBuffer, Unsent};

/// The maximum number of TLS records that are encrypted for one send: 1 MiB, which takes about 0.25
/// ms.
const BATCH_RECORDS_MAX: usize = 64;

/// The maximum number of pieces that are joined in one TLS record.
const RECORD_PARTS_MAX: usize = 8;

/// How an encrypted send continues.
pub(super) enum NextStep {
    /// Send these records, and then call [`Encrypted::continue_send`].
    Send(Payload),
    /// The send of this plaintext has ended with this result.
    Finish(Payload, io::Result<()>),
}

pub(super) struct Encrypted {
    cipher: Cipher,
    /// The plaintext of the send in flight. The cursor is at the first byte not yet encrypted.
    sending: Option<Unsent>,
}

impl Encrypted {
    pub(super) fn new(cipher: Cipher) -> Encrypted {
        Encrypted { cipher, sending: None }
    }

    /// Returns the state with which another thread continues the connection. The cipher keeps an
    /// incomplete record.
    pub(super) fn into_established(self) -> Established {
        Established { cipher: self.cipher, unread: Vec::new(), peer: None }
    }

    /// Decrypts received bytes and passes the plaintext to `deliver`, in up to two parts. Returns
    /// the reason if the input has ended.
    pub(super) fn decrypt(
        &mut self,
        mut buffer: ReceiveBuffer,
        mut deliver: impl FnMut(ReceiveBuffer),
    ) -> Option<EndReason> {
        let opened = self.cipher.open(buffer.bytes_mut());
        if let Some((record, plain)) = opened.joined {
            deliver(ReceiveBuffer::owning(record).narrowed(plain));
        }
        if !opened.in_place.is_empty() {
            deliver(buffer.narrowed(opened.in_place));
        }
        opened.end.map(|end| match end {
            InputEnd::Closed => EndReason::Eof,
            InputEnd::Failed(fault) => EndReason::Tls(fault.to_string()),
        })
    }

    pub(super) fn begin_send(&mut self, plain: Payload) -> NextStep {
        self.encrypt_batch(Unsent::new(plain))
    }

    /// Takes the `result` of sending the last batch of records.
    pub(super) fn continue_send(&mut self, result: io::Result<()>) -> NextStep {
        let plain = self.sending.take().expect("records are sent only for a plaintext");
        if result.is_err() || plain.is_done() {
            return NextStep::Finish(plain.into_payload(), result);
        }
        self.encrypt_batch(plain)
    }

    /// Returns the record that ends the connection, unless it was returned before.
    pub(super) fn final_alert(&mut self) -> Option<Vec<u8>> {
        self.cipher.close()
    }

    fn encrypt_batch(&mut self, mut plain: Unsent) -> NextStep {
        match self.next_records(&mut plain) {
            Ok(records) => {
                self.sending = Some(plain);
                NextStep::Send(records)
            }
            Err(fault) => NextStep::Finish(plain.into_payload(), Err(io::Error::other(fault))),
        }
    }

    /// Encrypts the next part of `plain` into a bounded number of records. A single record is
    /// returned as a buffer, which is cheaper to send than a list.
    fn next_records(&mut self, plain: &mut Unsent) -> Result<Payload, TlsError> {
        let first = self.next_record(plain)?;
        if plain.is_done() {
            return Ok(Payload::Buffer(first));
        }
        let mut records = vec![first.into()];
        while records.len() < BATCH_RECORDS_MAX && !plain.is_done() {
            records.push(self.next_record(plain)?.into());
        }
        Ok(Payload::Pieces(records))
    }

    /// Encrypts as much of `plain` as fits in one record. Returns an empty vector if none is left.
    fn next_record(&mut self, plain: &mut Unsent) -> Result<Vec<u8>, TlsError> {
        let mut parts = [&[][..]; RECORD_PARTS_MAX];
        let mut count = 0;
        let mut bytes = 0;
        for (part, slice) in parts.iter_mut().zip(plain.slices(PLAIN_BYTES_MAX)) {
            *part = slice;
            count += 1;
            bytes += slice.len();
        }
        let record = if count == 0 { Vec::new() } else { self.cipher.seal(&parts[..count])? };
        plain.advance(bytes);
        Ok(record)
    }
}
