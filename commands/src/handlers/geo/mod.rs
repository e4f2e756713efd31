//! The geospatial commands. Locations are stored as sorted set members whose scores are their
//! geohashes.
//!
//! Replies, keyspace events and propagated commands follow the redis.io command reference, and were
//! checked against redis-server 7.0.15.

mod decimal;
mod nearest;
pub mod radius;
pub mod read;
pub mod search;
pub mod write;

#[cfg(test)]
mod tests;

use decimal::with_decimals;
use ringfort_collections::geo::Position;
use ringfort_resp::Reply;
use ringfort_resp::error::Error;
use ringfort_resp::text::number;

/// Parses and validates a longitude and a latitude.
fn parse_position(longitude: &[u8], latitude: &[u8]) -> Result<Position, Error> {
    let longitude = number::parse_double(longitude).ok_or(Error::NOT_A_FLOAT)?;
    let latitude = number::parse_double(latitude).ok_or(Error::NOT_A_FLOAT)?;
    let position = Position { longitude, latitude };
    if !position.is_valid() {
        return Err(Error::text(format!(
            "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
        )));
    }
    Ok(position)
}

/// Parses a distance unit and returns its length in meters.
fn parse_unit(text: &[u8]) -> Result<f64, Error> {
    match () {
        () if text.eq_ignore_ascii_case(b"m") => Ok(1.0),
        () if text.eq_ignore_ascii_case(b"km") => Ok(1000.0),
        () if text.eq_ignore_ascii_case(b"ft") => Ok(0.3048),
        () if text.eq_ignore_ascii_case(b"mi") => Ok(1609.34),
        () => Err(Error::new("ERR unsupported unit provided. please use M, KM, FT, MI")),
    }
}

/// Writes a distance with four decimals, as a bulk string in both RESP2 and RESP3.
fn reply_distance(reply: &mut Reply, distance: f64) {
    with_decimals::<4>(distance, |text| reply.bulk(text));
}

/// Writes longitude and latitude as a two-element array, with up to 17 decimals.
fn reply_position(reply: &mut Reply, position: Position) {
    reply.array(2);
    for coordinate in [position.longitude, position.latitude] {
        with_decimals::<17>(coordinate, |mut text| {
            while let [rest @ .., b'0'] = text {
                text = rest;
            }
            let text = text.strip_suffix(b".").unwrap_or(text);
            let text = if text == b"-0" { b"0" } else { text };
            if reply.is_resp3() {
                [b",", text, b"\r\n"].into_iter().for_each(|part| reply.raw(part));
            } else {
                reply.bulk(text);
            }
        });
    }
}
