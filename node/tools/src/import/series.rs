//! Reads a time series as a DUMP payload that has its rules.

use ringfort_resp::Value;
use ringfort_series::described::DescribedLinks;
use ringfort_store::rdb::{StoredValue, dump};
use ringfort_store::{Collection, LargeValue};

use super::parts::{KeyReader, Part, Refusal, payload_of_extension};
use crate::backup::decode_context;

pub const TYPE_NAME: &str = "TSDB-TYPE";

pub async fn read(reader: &KeyReader<'_>) -> Result<(), Refusal> {
    // The key has been deleted, which the question for its expiry time shows.
    let Value::Bulk(payload) = reader.ask("DUMP", &[]).await? else { return Ok(()) };
    let info = reader.ask("TS.INFO", &[]).await?;
    let links = DescribedLinks::parse(&info).ok_or("its rules cannot be read from TS.INFO")?;
    if links.is_empty() {
        reader.emit(Part::Payload(payload));
        return Ok(());
    }
    let loaded = dump::load(&payload, &decode_context()).map(|it| it.value);
    let Ok(StoredValue::Collection(Collection::Large(LargeValue::Extension(mut series)))) = loaded
    else {
        return Err("its rules cannot be added to the source's payload".into());
    };
    links.destinations().for_each(|name| reader.emit(Part::Destination(name.to_vec())));
    links.add_to(&mut *series);
    reader.emit(Part::Payload(payload_of_extension(series)));
    Ok(())
}
