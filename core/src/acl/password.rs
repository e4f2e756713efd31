//! What is kept of a password to check others against: its hash, which is also all that Redis writes into its files.

use sha2::{Digest, Sha256};

/// The SHA-256 of a password.
#[derive(Clone, Copy, Eq)]
pub struct PasswordHash([u8; 32]);

impl PasswordHash {
    pub fn of(password: &[u8]) -> PasswordHash {
        PasswordHash(Sha256::digest(password).into())
    }

    /// Reads what [`PasswordHash::to_hex`] writes: 64 digits, the letters small.
    pub fn from_hex(text: &[u8]) -> Option<PasswordHash> {
        let is_digit = |digit: &u8| matches!(digit, b'0'..=b'9' | b'a'..=b'f');
        if text.len() != 64 || !text.iter().all(is_digit) {
            return None;
        }
        let mut hash = [0; 32];
        for (byte, digits) in hash.iter_mut().zip(text.chunks(2)) {
            *byte = u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?;
        }
        Some(PasswordHash(hash))
    }

    pub fn to_hex(self) -> String {
        self.0.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

/// In a time that does not tell how much of a guess is right.
impl PartialEq for PasswordHash {
    fn eq(&self, other: &PasswordHash) -> bool {
        self.0.iter().zip(other.0).fold(0, |difference, (own, given)| difference | (own ^ given))
            == 0
    }
}

/// Neither the password nor what it could be guessed by.
impl std::fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_is_written_as_redis_writes_it() {
        let text = "2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae";
        let hash = PasswordHash::of(b"foo");
        assert_eq!(hash.to_hex(), text);
        assert_eq!(PasswordHash::from_hex(text.as_bytes()), Some(hash));
        assert_eq!(PasswordHash::from_hex(text.to_uppercase().as_bytes()), None);
        assert_eq!(PasswordHash::from_hex(&text.as_bytes()[2..]), None);
        assert!(hash != PasswordHash::of(b"fo") && hash != PasswordHash::of(b""));
    }
}
