//! Parses a PEM private key as OpenSSL writes it: unencrypted, or encrypted with a pass phrase in
//! either of two formats.
//!
//! Source: RFC 7468 section 11 for PKCS #8; PEM_read_PrivateKey(3), "PEM ENCRYPTION FORMAT", for
//! the traditional format, which is the default in OpenSSL 1.1 and still in `openssl ec`.

use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt, KeyInit, KeyIvInit};
use md5::{Digest, Md5};
use pkcs8::EncryptedPrivateKeyInfoRef;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;

const NO_KEY: &str = "the file has no private key in PEM format";
const NO_PASS_PHRASE: &str = "the key is encrypted, and no pass phrase is configured";
const WRONG_PASS_PHRASE: &str = "the pass phrase is wrong";
const UNKNOWN_ENCRYPTION: &str =
    "the key's encryption is not supported; convert it with 'openssl pkey -aes256'";

/// Parses a PEM private key, decrypting it if necessary. The error says what is wrong with the
/// file.
pub(crate) fn parse(
    text: &str,
    pass_phrase: Option<&[u8]>,
) -> Result<PrivateKeyDer<'static>, &'static str> {
    // The PEM reader supports neither headers nor this label.
    let lines: Vec<&str> = text.lines().filter(|line| !line.contains(':')).collect();
    let bare = lines.join("\n").replace("ENCRYPTED PRIVATE KEY", "PRIVATE KEY");
    let key = PrivateKeyDer::from_pem_slice(bare.as_bytes()).map_err(|_| NO_KEY)?;
    let pass_phrase = pass_phrase.ok_or(NO_PASS_PHRASE);
    let open = if let Some(how) = text.lines().find_map(|line| line.strip_prefix("DEK-Info:")) {
        decrypt_traditional(key.secret_der(), how.trim(), pass_phrase?)?
    } else if text.contains("BEGIN ENCRYPTED PRIVATE KEY") {
        let encrypted = EncryptedPrivateKeyInfoRef::try_from(key.secret_der());
        let open = encrypted.map_err(|_| UNKNOWN_ENCRYPTION)?.decrypt(pass_phrase?);
        open.map_err(|_| WRONG_PASS_PHRASE)?.as_bytes().to_vec()
    } else {
        return Ok(key);
    };
    PrivateKeyDer::try_from(open).map_err(|_| WRONG_PASS_PHRASE)
}

/// Decrypts a key in the traditional format. `how` is the `DEK-Info` value: a cipher name, a comma,
/// and the initialisation vector in hexadecimal.
fn decrypt_traditional(bytes: &[u8], how: &str, phrase: &[u8]) -> Result<Vec<u8>, &'static str> {
    let (cipher, vector) = how.split_once(',').ok_or(NO_KEY)?;
    let vector = u128::from_str_radix(vector, 16).map_err(|_| NO_KEY)?.to_be_bytes();
    let open = match cipher {
        "AES-128-CBC" => decrypt_cbc::<aes::Aes128>(bytes, &vector, phrase),
        "AES-192-CBC" => decrypt_cbc::<aes::Aes192>(bytes, &vector, phrase),
        "AES-256-CBC" => decrypt_cbc::<aes::Aes256>(bytes, &vector, phrase),
        "DES-EDE3-CBC" => decrypt_cbc::<des::TdesEde3>(bytes, &vector[8..], phrase),
        _ => return Err(UNKNOWN_ENCRYPTION),
    };
    open.ok_or(WRONG_PASS_PHRASE)
}

fn decrypt_cbc<C: BlockCipherDecrypt + KeyInit>(
    bytes: &[u8],
    vector: &[u8],
    phrase: &[u8],
) -> Option<Vec<u8>> {
    let salt = &vector[..8];
    let first = Md5::digest([phrase, salt].concat());
    let key = [&first[..], &Md5::digest([&first[..], phrase, salt].concat())].concat();
    let cipher = cbc::Decryptor::<C>::new_from_slices(&key[..C::key_size()], vector).ok()?;
    Some(cipher.decrypt_padded::<Pkcs7>(&mut bytes.to_vec()).ok()?.to_vec())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rustls::crypto::aws_lc_rs::sign::any_supported_type;

    use super::*;
    use crate::testing::CertificateDirectory;

    fn public_key(text: &str, pass_phrase: Option<&[u8]>) -> Vec<u8> {
        let key = any_supported_type(&parse(text, pass_phrase).unwrap()).unwrap();
        key.public_key().unwrap().to_vec()
    }

    #[test]
    fn keys_are_read_in_all_forms_that_openssl_writes() {
        let directory = CertificateDirectory::create();
        for make in ["genrsa -out key 2048", "ecparam -genkey -name secp384r1 -out key"] {
            directory.openssl(make);
            let expected = public_key(&directory.text("key"), None);
            for form in ["", "-traditional"] {
                let open = directory.openssl(&format!("pkey -in key {form}"));
                assert_eq!(public_key(&open, Some(b"not needed")), expected);
                for cipher in ["-aes128", "-aes192", "-aes256", "-des3"] {
                    let command = format!("pkey -in key {form} {cipher} -passout pass:secret");
                    let text = directory.openssl(&command);
                    assert_eq!(public_key(&text, Some(b"secret")), expected, "{command}");
                    assert_eq!(public_key(&text.replace('\n', "\r\n"), Some(b"secret")), expected);
                    assert_eq!(parse(&text, None), Err(NO_PASS_PHRASE));
                    assert_eq!(parse(&text, Some(b"other")), Err(WRONG_PASS_PHRASE));
                }
                let command = format!("pkey -in key {form} -camellia128 -passout pass:secret");
                assert_eq!(
                    parse(&directory.openssl(&command), Some(b"secret")),
                    Err(UNKNOWN_ENCRYPTION)
                );
            }
        }
    }

    proptest! {
        #[test]
        fn garbage_is_rejected_as_a_key(how in "(AES-256-CBC|DES-EDE3-CBC|.{0,3}),?[0-9A-G]{0,34}", body in "[a-z+=]{0,64}") {
            for (label, header) in [("RSA", format!("DEK-Info: {how}\n\n")), ("ENCRYPTED", String::new())] {
                let text = format!("-----BEGIN {label} PRIVATE KEY-----\n{header}{body}\n-----END {label} PRIVATE KEY-----\n");
                prop_assert!(parse(&text, Some(b"secret")).is_err());
            }
        }
    }
}
