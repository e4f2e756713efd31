//! The AlgorithmIdentifier of a key or a signature. Source: RFC 5280 section 4.1.1.2.

use bcder::Tag;
use rustls::pki_types::{AlgorithmIdentifier, alg_id};

use crate::asn1::{self, Reader, Result, malformed};

const RSA_PSS: &str = "1.2.840.113549.1.1.10";
const MGF1: &str = "1.2.840.113549.1.1.8";
const SHA_256: &str = "2.16.840.1.101.3.4.2.1";
const SHA_384: &str = "2.16.840.1.101.3.4.2.2";
const SHA_512: &str = "2.16.840.1.101.3.4.2.3";

/// Reads an AlgorithmIdentifier and returns its content, by which rustls identifies algorithms.
pub(super) fn read(input: &mut Reader) -> Result<Vec<u8>> {
    let encoded = input.capture_one()?;
    asn1::parse(&encoded, |input| input.take_sequence(skip_fields)).ok_or_else(malformed)?;
    let content = asn1::parse(&encoded, |input| input.take_sequence(|fields| fields.capture_all()));
    Ok(content.ok_or_else(malformed)?.to_vec())
}

/// Validates and skips the fields of an AlgorithmIdentifier.
pub(super) fn skip_fields(fields: &mut Reader) -> Result<()> {
    asn1::oid(fields)?;
    let _parameters = fields.take_opt_value(asn1::skip_any)?;
    Ok(())
}

/// Converts the content of a signature's AlgorithmIdentifier to the encoding that rustls knows.
/// RSA-PSS has several equivalent ones (RFC 4055 sections 2.1 and 3.1).
pub(super) fn normalize(identifier: &[u8]) -> Vec<u8> {
    let pss = asn1::parse(identifier, |fields| {
        asn1::require(asn1::oid(fields)? == RSA_PSS)?;
        fields.take_sequence(read_pss_parameters)
    });
    pss.as_deref().unwrap_or(identifier).to_vec()
}

fn read_pss_parameters(fields: &mut Reader) -> Result<AlgorithmIdentifier> {
    let hash = fields.take_constructed_if(Tag::CTX_0, read_hash)?;
    let mask_hash = fields.take_constructed_if(Tag::CTX_1, |mask| {
        mask.take_sequence(|fields| {
            asn1::require(asn1::oid(fields)? == MGF1)?;
            read_hash(fields)
        })
    })?;
    let salt_bytes = fields.take_constructed_if(Tag::CTX_2, |field| field.take_u8())?;
    let _trailer = fields.take_opt_constructed_if(Tag::CTX_3, |field| field.skip_u8_if(1))?;
    asn1::require(mask_hash == hash)?;
    match (hash.as_str(), salt_bytes) {
        (SHA_256, 32) => Ok(alg_id::RSA_PSS_SHA256),
        (SHA_384, 48) => Ok(alg_id::RSA_PSS_SHA384),
        (SHA_512, 64) => Ok(alg_id::RSA_PSS_SHA512),
        _ => Err(malformed()),
    }
}

fn read_hash(input: &mut Reader) -> Result<String> {
    input.take_sequence(|fields| {
        let oid = asn1::oid(fields)?;
        fields.take_opt_null().map(|()| oid)
    })
}
