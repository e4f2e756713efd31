//! The TLS record layer of an established connection.
//!
//! A rustls connection would copy plaintext twice in each direction. So rustls hands over its keys,
//! as it does for kernel TLS, and this module frames the records and handles the few that are not
//! application data: alerts, tickets and key updates. A record is decrypted in the buffer that
//! received it, unless it arrived in parts. An idle connection holds no buffer.
//!
//! Renegotiation and post-handshake authentication are not supported. A peer that starts either is
//! disconnected.
//!
//! Source: RFC 8446 sections 4.6, 5 and 6; RFC 5246 section 7.2.

use std::ops::Range;

use rustls::crypto::cipher::OutboundChunks;
use rustls::{AlertDescription, ContentType, Error, ExtractedSecrets, InvalidMessage};

use crate::error::TlsError;
use crate::record::{PLAIN_BYTES_MAX, wanted_bytes};
use crate::traffic_keys::{KeySchedule, OpeningKey, SealingKey};

/// The TLS handshake message type of a NewSessionTicket.
const NEW_SESSION_TICKET: u8 = 4;
const KEY_UPDATE: u8 = 24;

/// The TLS alert level "warning".
const WARNING: u8 = 1;
const FATAL: u8 = 2;

/// The maximum number of consecutive TLS records without application data, beyond which the
/// connection fails. They cost CPU time, and no command limit or idle timeout would notice them.
const IDLE_RECORDS_MAX: u8 = 32;

pub struct Cipher {
    sealing: SealingKey,
    opening: OpeningKey,
    schedule: KeySchedule,
    /// The bytes received so far of an incomplete TLS record.
    partial_record: Vec<u8>,
    /// The decrypted part of an incomplete handshake message. [`IDLE_RECORDS_MAX`] bounds its size.
    partial_message: Vec<u8>,
    idle_records: u8,
    /// Whether the TLS connection's input has ended or failed, so that further bytes are ignored.
    has_ended: bool,
    /// The TLS alert to send on close. `None` if it was already sent, or if the peer's own alert
    /// made it unnecessary.
    farewell: Option<[u8; 2]>,
}

/// The result of decrypting received bytes. The caller must process the fields in order.
#[derive(Debug, Default)]
pub struct Decrypted {
    /// A TLS record that started in earlier input and is now complete and decrypted, with the range
    /// of its plaintext. `None` if there is none.
    pub joined: Option<(Vec<u8>, Range<usize>)>,
    /// The range of the receive buffer that holds plaintext after its TLS records were decrypted in
    /// place.
    pub in_place: Range<usize>,
    pub end: Option<InputEnd>,
}

#[derive(Debug)]
pub enum InputEnd {
    /// The peer sent `close_notify`. It sends nothing more, but may still read.
    Closed,
    Failed(TlsError),
}

impl From<Error> for InputEnd {
    fn from(error: Error) -> InputEnd {
        InputEnd::Failed(error.into())
    }
}

impl Cipher {
    pub(crate) fn new(secrets: ExtractedSecrets, schedule: KeySchedule) -> Result<Cipher, Error> {
        Ok(Cipher {
            sealing: SealingKey::new(schedule.suite(), secrets.tx)?,
            opening: OpeningKey::new(schedule.suite(), secrets.rx)?,
            schedule,
            partial_record: Vec::new(),
            partial_message: Vec::new(),
            idle_records: 0,
            has_ended: false,
            farewell: Some([WARNING, AlertDescription::CloseNotify.into()]),
        })
    }

    /// Encrypts `parts`, at most [`PLAIN_BYTES_MAX`] bytes in total, as one TLS record. Returns the
    /// bytes to send, which start with a key update if one is due.
    ///
    /// Fails if the connection has failed or was closed, or if a TLS 1.2 key has reached its record
    /// limit, because TLS 1.2 cannot update keys.
    pub fn seal(&mut self, parts: &[&[u8]]) -> Result<Vec<u8>, TlsError> {
        let plain = OutboundChunks::new(parts);
        assert!(plain.len() <= PLAIN_BYTES_MAX);
        if !matches!(self.farewell, Some([WARNING, _])) {
            return Err(Error::EncryptError.into());
        }
        if !self.sealing.is_used_up() {
            return Ok(self.sealing.seal(ContentType::ApplicationData, plain)?);
        }
        let next = self.schedule.next_sealing_key()?;
        let update = OutboundChunks::Single(&[KEY_UPDATE, 0, 0, 1, 0]);
        let mut records = self.sealing.seal(ContentType::Handshake, update)?;
        self.sealing = next;
        records.extend(self.sealing.seal(ContentType::ApplicationData, plain)?);
        Ok(records)
    }

    /// For fuzzing: encrypts a record of any type, as a peer that breaks the protocol would. A
    /// record that ends in a key update switches to the next key.
    #[doc(hidden)]
    pub fn seal_unchecked(&mut self, content_type: u8, plain: &[u8]) -> Result<Vec<u8>, TlsError> {
        let content_type = ContentType::from(content_type);
        let record = self.sealing.seal(content_type, OutboundChunks::Single(plain))?;
        if let (ContentType::Handshake, [.., KEY_UPDATE, 0, 0, 1, _]) = (content_type, plain) {
            self.sealing = self.schedule.next_sealing_key()?;
        }
        Ok(record)
    }

    /// Returns the encrypted TLS alert that ends the connection: `close_notify`, which lets the
    /// peer tell a clean close from truncation, or a fatal alert after a protocol error. Returns
    /// `None` on later calls, and if the peer sent a fatal alert itself.
    pub fn close(&mut self) -> Option<Vec<u8>> {
        let alert = self.farewell.take()?;
        self.sealing.seal(ContentType::Alert, OutboundChunks::Single(&alert)).ok()
    }

    /// Decrypts the next bytes received on a TLS connection in place, and returns where the
    /// plaintext is and whether the input has ended. An incomplete record is buffered for the next
    /// call. Once the input has ended, further bytes are ignored.
    pub fn open(&mut self, received: &mut [u8]) -> Decrypted {
        let mut opened = Decrypted::default();
        if !self.has_ended
            && let Err(end) = self.open_all(received, &mut opened)
        {
            self.has_ended = true;
            if let InputEnd::Failed(TlsError::Protocol(error)) = &end {
                self.farewell = self.farewell.and(alert_for(error));
            }
            opened.end = Some(end);
        }
        opened
    }

    fn open_all(&mut self, received: &mut [u8], opened: &mut Decrypted) -> Result<(), InputEnd> {
        let mut at = 0;
        if !self.partial_record.is_empty() {
            let Some(taken) = self.append_to_partial_record(received)? else { return Ok(()) };
            let mut record = std::mem::take(&mut self.partial_record);
            let plain = self.open_record(&mut record)?;
            opened.joined = (!plain.is_empty()).then_some((record, plain));
            at = taken;
        }
        while at < received.len() {
            let end = at + wanted_bytes(&received[at..])?;
            let Some(record) = received.get_mut(at..end) else {
                self.append_to_partial_record(&received[at..])?;
                break;
            };
            let plain = self.open_record(record)?;
            let plain = at + plain.start..at + plain.end;
            if opened.in_place.is_empty() {
                opened.in_place = plain;
            } else {
                // Make the plaintext contiguous, so that commands sent in separate records still
                // form one batch.
                received.copy_within(plain.clone(), opened.in_place.end);
                opened.in_place.end += plain.len();
            }
            at = end;
        }
        Ok(())
    }

    /// Appends `bytes` to the incomplete TLS record. Returns how many of them it consumed if the
    /// record is now complete, and otherwise `None`.
    fn append_to_partial_record(&mut self, bytes: &[u8]) -> Result<Option<usize>, Error> {
        let mut taken = 0;
        loop {
            let missing = wanted_bytes(&self.partial_record)? - self.partial_record.len();
            if missing == 0 || taken == bytes.len() {
                return Ok((missing == 0).then_some(taken));
            }
            let more = &bytes[taken..bytes.len().min(taken + missing)];
            self.partial_record.reserve_exact(missing);
            self.partial_record.extend_from_slice(more);
            taken += more.len();
        }
    }

    /// Decrypts one TLS record in place, and returns the range of its application data. Handles
    /// alerts, tickets and key updates itself, and returns an empty range for them. `Err` means
    /// that the peer closed the connection or broke the protocol.
    fn open_record(&mut self, record: &mut [u8]) -> Result<Range<usize>, InputEnd> {
        let address = record.as_ptr().addr();
        let message = self.opening.open(record)?;
        let interrupts = !self.partial_message.is_empty();
        match (message.typ, message.payload) {
            (ContentType::Handshake, part @ [_, ..]) => self.take_handshake(part)?,
            _ if interrupts => return Err(unexpected("a record inside a handshake message")),
            (ContentType::ApplicationData, []) => {}
            (ContentType::ApplicationData, plain) => {
                self.idle_records = 0;
                let start = plain.as_ptr().addr() - address;
                return Ok(start..start + plain.len());
            }
            (ContentType::Alert, [_, alert]) => match AlertDescription::from(*alert) {
                AlertDescription::CloseNotify => return Err(InputEnd::Closed),
                // Java sends this alert before it closes.
                AlertDescription::UserCanceled => {}
                alert => return Err(Error::AlertReceived(alert).into()),
            },
            _ => return Err(unexpected("a record of unknown type or form")),
        }
        self.idle_records += 1;
        if self.idle_records > IDLE_RECORDS_MAX {
            return Err(unexpected("too many records without data"));
        }
        Ok(0..0)
    }

    #[cold]
    fn take_handshake(&mut self, part: &[u8]) -> Result<(), InputEnd> {
        if self.schedule.suite().tls13().is_none() {
            return Err(unexpected("renegotiation"));
        }
        let messages = [&std::mem::take(&mut self.partial_message), part].concat();
        let mut rest = &messages[..];
        while let [kind, a, b, c, behind @ ..] = rest {
            let bytes = u32::from_be_bytes([0, *a, *b, *c]) as usize;
            let is_client = matches!(self.schedule, KeySchedule::Client(_));
            match (*kind, bytes, behind) {
                // Ignore tickets: links between nodes are long-lived and never resumed.
                (NEW_SESSION_TICKET, ..) if is_client => match behind.get(bytes..) {
                    Some(next) => rest = next,
                    None => break,
                },
                (KEY_UPDATE, 1, []) => break,
                // A key update must end its record, because what follows uses the new key.
                (KEY_UPDATE, 1, [wants_ours @ (0 | 1)]) => {
                    self.opening = self.schedule.next_opening_key()?;
                    if *wants_ours == 1 {
                        self.sealing.number_max = 0;
                    }
                    rest = &[];
                }
                _ => return Err(unexpected("a handshake message after the handshake")),
            }
        }
        self.partial_message = rest.to_vec();
        Ok(())
    }
}

fn unexpected(what: &'static str) -> InputEnd {
    Error::InvalidMessage(InvalidMessage::UnexpectedMessage(what)).into()
}

fn alert_for(error: &Error) -> Option<[u8; 2]> {
    let description = match error {
        Error::AlertReceived(_) => return None,
        Error::DecryptError => AlertDescription::BadRecordMac,
        Error::PeerSentOversizedRecord => AlertDescription::RecordOverflow,
        _ => AlertDescription::UnexpectedMessage,
    };
    Some([FATAL, description.into()])
}

#[cfg(test)]
mod tests;
