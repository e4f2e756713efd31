//! The traffic keys of an established connection: rustls's per-record encrypter and decrypter, the
//! sequence numbers, and key updates (`rustls::kernel`).

use rustls::client::ClientConnectionData;
use rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, InboundPlainMessage, Iv, MessageDecrypter, MessageEncrypter,
    OutboundChunks, OutboundPlainMessage,
};
use rustls::kernel::KernelConnection;
use rustls::server::ServerConnectionData;
use rustls::{ConnectionTrafficSecrets, ContentType, Error, ProtocolVersion, SupportedCipherSuite};

/// The version in record headers, which TLS 1.3 uses too.
const RECORD_VERSION: ProtocolVersion = ProtocolVersion::TLSv1_2;

/// The TLS state of one direction: the sequence number of the next record, and the traffic key.
type Secret = (u64, ConnectionTrafficSecrets);

/// The state that rustls keeps for a connection to derive its next keys.
pub(crate) enum KeySchedule {
    Server(Box<KernelConnection<ServerConnectionData>>),
    Client(Box<KernelConnection<ClientConnectionData>>),
}

impl KeySchedule {
    pub fn suite(&self) -> SupportedCipherSuite {
        match self {
            KeySchedule::Server(side) => side.negotiated_cipher_suite(),
            KeySchedule::Client(side) => side.negotiated_cipher_suite(),
        }
    }

    /// Derives the next key for sending. Fails for TLS 1.2, which has no key updates.
    pub fn next_sealing_key(&mut self) -> Result<SealingKey, Error> {
        let secret = match self {
            KeySchedule::Server(side) => side.update_tx_secret(),
            KeySchedule::Client(side) => side.update_tx_secret(),
        };
        SealingKey::new(self.suite(), secret?)
    }

    pub fn next_opening_key(&mut self) -> Result<OpeningKey, Error> {
        let secret = match self {
            KeySchedule::Server(side) => side.update_rx_secret(),
            KeySchedule::Client(side) => side.update_rx_secret(),
        };
        OpeningKey::new(self.suite(), secret?)
    }
}

pub(crate) struct SealingKey {
    encrypter: Box<dyn MessageEncrypter>,
    number: u64,
    /// The TLS record sequence number from which this encryption key must no longer be used.
    pub number_max: u64,
}

impl SealingKey {
    pub fn new(suite: SupportedCipherSuite, (number, secret): Secret) -> Result<SealingKey, Error> {
        /// The maximum number of records sent on a TLS 1.2 connection, which then ends because it
        /// cannot update keys. With the TLS 1.3 limit, a busy connection would last only minutes.
        /// With this one it lasts a month, and AES-GCM keeps a margin of 2^-32 even if all records
        /// are full.
        const TLS_12_RECORDS_MAX: u64 = 1 << 38;
        let (key, iv) = parts(secret)?;
        let (encrypter, number_max) = match suite {
            SupportedCipherSuite::Tls13(suite) => {
                (suite.aead_alg.encrypter(key, iv), suite.common.confidentiality_limit - 1)
            }
            SupportedCipherSuite::Tls12(suite) => {
                let fixed_bytes = suite.aead_alg.key_block_shape().fixed_iv_len;
                let (fixed, explicit) = iv.as_ref().split_at(fixed_bytes);
                (suite.aead_alg.encrypter(key, fixed, explicit), TLS_12_RECORDS_MAX)
            }
        };
        let mut key = SealingKey { encrypter, number: 0, number_max };
        if number > 0 {
            // AWS-LC guards against nonce reuse, and assumes that the first nonce it sees belongs
            // to record 0. Encrypt and discard a dummy record 0: the handshake has sent the real
            // one.
            key.seal(ContentType::ApplicationData, OutboundChunks::new_empty())?;
            key.number = number;
        }
        Ok(key)
    }

    pub fn is_used_up(&self) -> bool {
        self.number >= self.number_max
    }

    /// Builds a complete TLS record: copies `payload` after the header and encrypts it in place.
    pub fn seal(&mut self, typ: ContentType, payload: OutboundChunks) -> Result<Vec<u8>, Error> {
        let message = OutboundPlainMessage { typ, version: RECORD_VERSION, payload };
        self.number += 1;
        Ok(self.encrypter.encrypt(message, self.number - 1)?.encode())
    }
}

pub(crate) struct OpeningKey {
    decrypter: Box<dyn MessageDecrypter>,
    number: u64,
    /// Whether the connection uses TLS 1.3, which encrypts the real record type, so that every
    /// record header must say "application data".
    hides_types: bool,
}

impl OpeningKey {
    pub fn new(suite: SupportedCipherSuite, (number, secret): Secret) -> Result<OpeningKey, Error> {
        let (key, iv) = parts(secret)?;
        let decrypter = match suite {
            SupportedCipherSuite::Tls13(suite) => suite.aead_alg.decrypter(key, iv),
            SupportedCipherSuite::Tls12(suite) => {
                let fixed_bytes = suite.aead_alg.key_block_shape().fixed_iv_len;
                suite.aead_alg.decrypter(key, &iv.as_ref()[..fixed_bytes])
            }
        };
        Ok(OpeningKey { decrypter, number, hides_types: suite.tls13().is_some() })
    }

    /// Decrypts a complete record in place.
    pub fn open<'r>(&mut self, record: &'r mut [u8]) -> Result<InboundPlainMessage<'r>, Error> {
        let [typ, 3, 3, _, _, payload @ ..] = record else { return Err(Error::DecryptError) };
        let typ = ContentType::from(*typ);
        if self.hides_types && typ != ContentType::ApplicationData {
            return Err(Error::DecryptError);
        }
        let message = InboundOpaqueMessage::new(typ, RECORD_VERSION, payload);
        self.number += 1;
        self.decrypter.decrypt(message, self.number - 1)
    }
}

fn parts(secret: ConnectionTrafficSecrets) -> Result<(AeadKey, Iv), Error> {
    use ConnectionTrafficSecrets::{Aes128Gcm, Aes256Gcm, Chacha20Poly1305};
    match secret {
        Aes128Gcm { key, iv } | Aes256Gcm { key, iv } | Chacha20Poly1305 { key, iv } => {
            Ok((key, iv))
        }
        _ => Err(Error::General("unsupported type of traffic key".to_owned())),
    }
}
