//! Reads a JSON document as a DUMP payload, also from a server that has no such payload for it.

use ringfort_resp::Value;
use ringfort_store::extension::{self, Field, Fields};

use super::parts::{KeyReader, MODULE_TYPE_BYTE, Part, Refusal, payload_of_extension};

pub const TYPE_NAME: &str = "ReJSON-RL";

/// The encoding whose only field is the document's text.
const TEXT_ENCODING: u16 = 3;

/// Prefers DUMP, because Redis prints the floats of an array with fewer digits than they have.
/// Dragonfly has a payload type of its own for JSON.
pub async fn read(reader: &KeyReader<'_>) -> Result<(), Refusal> {
    let payload = match reader.ask("DUMP", &[]).await {
        Ok(Value::Bulk(payload)) if payload.first() == Some(&MODULE_TYPE_BYTE) => payload,
        _ => match reader.ask("JSON.GET", &[]).await? {
            Value::Bulk(text) => payload_of(text)?,
            // The key has been deleted, which the question for its expiry time shows.
            _ => return Ok(()),
        },
    };
    reader.emit(Part::Payload(payload));
    Ok(())
}

fn payload_of(text: Vec<u8>) -> Result<Vec<u8>, Refusal> {
    let json = extension::type_named(TYPE_NAME).expect("the types are registered at startup");
    let document = (json.load)(TEXT_ENCODING, &mut Fields::new(vec![Field::Bytes(text)]))?;
    Ok(payload_of_extension(document))
}
