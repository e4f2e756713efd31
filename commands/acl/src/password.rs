//! Password hashes. Only the hash of a password is stored, as in Redis's ACL files.

use ringfort_resp::text::number::hex;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// The SHA-256 of a password.
#[derive(Clone, Copy, Eq)]
pub struct PasswordHash([u8; 32]);

impl PasswordHash {
    pub fn of(password: &[u8]) -> PasswordHash {
        PasswordHash(Sha256::digest(password).into())
    }

    /// Parses 64 lower-case hexadecimal digits, as written by [`PasswordHash::to_hex`].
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
        hex(&self.0)
    }
}

/// Compares password hashes in constant time, so that timing does not reveal how much of a guess
/// matches.
impl PartialEq for PasswordHash {
    fn eq(&self, other: &PasswordHash) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

/// Prints a placeholder instead of the password hash, which could be used to guess the password
/// offline.
impl std::fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hex_format_matches_redis() {
        let text = "2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae";
        let hash = PasswordHash::of(b"foo");
        assert_eq!(hash.to_hex(), text);
        assert_eq!(PasswordHash::from_hex(text.as_bytes()), Some(hash));
        assert_eq!(PasswordHash::from_hex(text.to_uppercase().as_bytes()), None);
        assert_eq!(PasswordHash::from_hex(&text.as_bytes()[2..]), None);
        assert!(hash != PasswordHash::of(b"fo") && hash != PasswordHash::of(b""));
    }
}
