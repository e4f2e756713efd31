//! The AlgorithmIdentifier of a key or a signature. Source: RFC 5280 section 4.1.1.2.

use crate::asn1::{self, Reader, Result, malformed};

/// Reads an AlgorithmIdentifier and returns its content, by which rustls identifies algorithms.
pub(super) fn read(input: &mut Reader) -> Result<Vec<u8>> {
    let encoded = input.capture_one()?;
    asn1::parse(&encoded, |input| input.take_sequence(skip_fields)).ok_or_else(malformed)?;
    let content = asn1::parse(&encoded, |input| input.take_sequence(|it| it.capture_all()));
    Ok(content.ok_or_else(malformed)?.to_vec())
}

/// Validates and skips the fields of an AlgorithmIdentifier.
pub(super) fn skip_fields(fields: &mut Reader) -> Result<()> {
    asn1::oid(fields)?;
    let _parameters = fields.take_opt_value(asn1::skip_any)?;
    Ok(())
}
