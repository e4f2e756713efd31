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
    links.names().for_each(|name| reader.emit(Part::Link(name.to_vec())));
    let with_links = match dump::load(&payload, &decode_context()).map(|it| it.value) {
        Ok(StoredValue::Collection(Collection::Large(LargeValue::Extension(mut series)))) => {
            let has_changed = links.apply_to(&mut *series);
            has_changed.then(|| payload_of_extension(series))
        }
        // Another target than Ringfort may be able to read it.
        _ if links.names().next().is_none() => None,
        _ => return Err("its rules cannot be added to the source's payload".into()),
    };
    reader.emit(Part::Payload(with_links.unwrap_or(payload)));
    Ok(())
}
