//! Session tickets, with which a client resumes a session without certificates. The client stores
//! them, so they cost the server no memory.
//!
//! rustls encrypts them, and would accept a ticket for as long as it has the key, which is twelve
//! hours. Each ticket therefore carries its own expiry time.

use std::sync::Arc;

use rustls::Error;
use rustls::crypto::aws_lc_rs::Ticketer;
use rustls::pki_types::UnixTime;
use rustls::server::ProducesTickets;

#[derive(Debug)]
pub(crate) struct Tickets {
    keys: Arc<dyn ProducesTickets>,
    lifetime_s: u32,
}

impl Tickets {
    /// Creates an issuer of TLS session tickets with fresh keys. Tickets from another TLS context
    /// are rejected, because it may have trusted other CAs.
    pub fn new(lifetime_s: u32) -> Result<Tickets, Error> {
        let keys = Ticketer::new()?;
        Ok(Tickets { lifetime_s: lifetime_s.min(keys.lifetime()), keys })
    }

    fn issue(&self, session: &[u8], now_s: u64) -> Option<Vec<u8>> {
        let end_s = now_s + u64::from(self.lifetime_s);
        self.keys.encrypt(&[&end_s.to_be_bytes(), session].concat())
    }

    fn redeem(&self, ticket: &[u8], now_s: u64) -> Option<Vec<u8>> {
        let plain = self.keys.decrypt(ticket)?;
        let (end_s, session) = plain.split_first_chunk()?;
        (now_s < u64::from_be_bytes(*end_s)).then(|| session.to_vec())
    }
}

impl ProducesTickets for Tickets {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        self.lifetime_s
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        self.issue(session, UnixTime::now().as_secs())
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        self.redeem(ticket, UnixTime::now().as_secs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_is_valid_only_for_its_lifetime_and_issuer() {
        let tickets = Tickets::new(300).unwrap();
        let ticket = tickets.issue(b"session", 1000).unwrap();
        assert_eq!(tickets.redeem(&ticket, 1299).unwrap(), b"session");
        assert_eq!(tickets.redeem(&ticket, 1300), None);
        assert_eq!(Tickets::new(300).unwrap().redeem(&ticket, 1000), None);
    }
}
