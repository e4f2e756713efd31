//! The keys of a connection after its handshake: rustls's encrypter and decrypter for single records, the records' numbers, and
//! the way to the next keys (`rustls::kernel`).

use rustls::client::ClientConnectionData;
use rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, InboundPlainMessage, Iv, MessageDecrypter, MessageEncrypter,
    OutboundChunks, OutboundPlainMessage,
};
use rustls::kernel::KernelConnection;
use rustls::server::ServerConnectionData;
use rustls::{ConnectionTrafficSecrets, ContentType, Error, ProtocolVersion, SupportedCipherSuite};

/// What records say of themselves, in TLS 1.3 too.
const RECORD_VERSION: ProtocolVersion = ProtocolVersion::TLSv1_2;

/// The number of the next record, and the key.
type Secret = (u64, ConnectionTrafficSecrets);

/// What rustls keeps of a connection, to derive its next keys.
pub(crate) enum Schedule {
    Server(Box<KernelConnection<ServerConnectionData>>),
    Client(Box<KernelConnection<ClientConnectionData>>),
}

impl Schedule {
    pub fn suite(&self) -> SupportedCipherSuite {
        match self {
            Schedule::Server(side) => side.negotiated_cipher_suite(),
            Schedule::Client(side) => side.negotiated_cipher_suite(),
        }
    }

    /// Error: TLS 1.2 has none.
    pub fn next_sealing_key(&mut self) -> Result<SealingKey, Error> {
        let secret = match self {
            Schedule::Server(side) => side.update_tx_secret(),
            Schedule::Client(side) => side.update_tx_secret(),
        };
        SealingKey::new(self.suite(), secret?)
    }

    pub fn next_opening_key(&mut self) -> Result<OpeningKey, Error> {
        let secret = match self {
            Schedule::Server(side) => side.update_rx_secret(),
            Schedule::Client(side) => side.update_rx_secret(),
        };
        OpeningKey::new(self.suite(), secret?)
    }
}

pub(crate) struct SealingKey {
    encrypter: Box<dyn MessageEncrypter>,
    number: u64,
    /// From this number on the key is used up.
    pub number_max: u64,
}

impl SealingKey {
    pub fn new(suite: SupportedCipherSuite, (number, secret): Secret) -> Result<SealingKey, Error> {
        /// TLS 1.2 cannot change keys, so its connection ends there. With the limit of TLS 1.3 a busy one would last for
        /// minutes; with this one for a month, and AES-GCM keeps a margin of 2^-32 even if all records are full.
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
            // AWS-LC guards against a nonce that comes twice, and for that takes the first one that it sees for that of record
            // 0. What is sealed here is thrown away: the handshake has sent the real one.
            key.seal(ContentType::ApplicationData, OutboundChunks::new_empty())?;
            key.number = number;
        }
        Ok(key)
    }

    pub fn is_used_up(&self) -> bool {
        self.number >= self.number_max
    }

    /// A whole record: `payload` is gathered behind its header and encrypted there.
    pub fn seal(&mut self, typ: ContentType, payload: OutboundChunks) -> Result<Vec<u8>, Error> {
        let message = OutboundPlainMessage { typ, version: RECORD_VERSION, payload };
        self.number += 1;
        Ok(self.encrypter.encrypt(message, self.number - 1)?.encode())
    }
}

pub(crate) struct OpeningKey {
    decrypter: Box<dyn MessageDecrypter>,
    number: u64,
    /// TLS 1.3: outside, all records pass for application data.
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

    /// Decrypts a whole record where it is.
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
        _ => Err(Error::General("keys of an unknown kind".to_owned())),
    }
}
