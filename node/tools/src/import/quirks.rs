//! Reads the data that Dragonfly and Garnet store differently from Redis. A value that has no
//! equivalent in the target fails its key, unless the user has said what to do with it.
//!
//! Sources: Dragonfly's manual for FIELDTTL; Garnet's for ZTTL, and its `GeoHash.cs` and `HyperLogLog.cs`.

use std::ffi::OsString;
use std::ops::Range;

use clap::Args;
use ringfort_client::text;
use ringfort_collections::geo::Position;
use ringfort_net::clock;
use ringfort_resp::Value;
use ringfort_resp::text::glob::{self, Case};

use super::parts::{ExpiryCommand, KeyReader, Part, Refusal};
use crate::deployment::{Batch, Deployment};
use crate::error::Result;
use crate::server::{integer, is_unknown_command};

/// The scores of all locations outside Antarctica. Times in milliseconds are below them.
const GEOHASHES: Range<f64> = (1u64 << 44) as f64..(1u64 << 52) as f64;

// The user's decisions about values that cannot be copied as they are. A doc comment would become
// part of the command's help.
#[derive(Args, Clone, Default)]
pub struct Conversions {
    /// From Garnet, convert the locations of the sorted sets that match this pattern, and copy all
    /// other scores unchanged. It can be repeated
    #[arg(long, value_name = "PATTERN")]
    geo_keys: Vec<OsString>,
    /// Copy the members of Dragonfly's sets and Garnet's sorted sets without their TTLs, instead of
    /// failing those keys
    #[arg(long)]
    drop_member_ttls: bool,
}

/// How a server differs from Redis 7. The default is one that does not.
#[derive(Clone, Default)]
pub struct Quirks {
    pub expiry: ExpiryCommand,
    pub conversions: Conversions,
    is_garnet: bool,
    /// Whether the server has Garnet's ZTTL.
    has_sorted_set_ttl: bool,
    /// Whether the server has Dragonfly's FIELDTTL.
    pub has_field_ttl: bool,
    /// Whether that is its only command for reading the TTLs of hash fields.
    pub needs_field_ttl: bool,
}

impl Quirks {
    /// A target's values are compared as they are stored.
    pub fn of_target(target: &mut Deployment) -> Result<Quirks> {
        Ok(Quirks { expiry: expiry_command(target)?, ..Quirks::default() })
    }

    pub fn of_source(source: &mut Deployment, conversions: Conversions) -> Result<Quirks> {
        let expiry = expiry_command(source)?;
        let server = source.primaries()[0].info("server")?;
        let is_garnet = server.field("garnet_version").is_some();
        // Some proxies close the connection after an unknown command, so only Dragonfly is asked.
        let is_dragonfly = server.field("dragonfly_version").is_some();
        let has_field_ttl = is_dragonfly && has_command(source, b"FIELDTTL", &[b"field"])?;
        let needs_field_ttl =
            has_field_ttl && !has_command(source, b"HPEXPIRETIME", &[b"FIELDS", b"1", b"field"])?;
        let has_sorted_set_ttl =
            is_garnet && has_command(source, b"ZTTL", &[b"MEMBERS", b"1", b"member"])?;
        Ok(Quirks {
            expiry,
            conversions,
            is_garnet,
            has_sorted_set_ttl,
            has_field_ttl,
            needs_field_ttl,
        })
    }

    /// Whether a value of this type must be inspected, so that DUMP must not copy it.
    pub fn needs_parts(&self, type_name: &[u8]) -> bool {
        match type_name {
            b"string" | b"zset" => self.is_garnet,
            // The payloads of later releases have a type for TTLs, which the target rejects.
            b"hash" | b"set" => self.needs_field_ttl,
            _ => false,
        }
    }

    /// Fails if `start` begins one of Garnet's HyperLogLogs. Its elements set other registers than
    /// in Redis, so even a converted one would count them again.
    pub fn check_string(&self, start: &[u8]) -> Result<(), Refusal> {
        if self.is_garnet && matches!(start, [0, 0, 0, 0 | 1, b'L', b'L', b'Y', b'H', ..]) {
            return Err(b"only Garnet can read its HyperLogLogs; add the elements again".to_vec());
        }
        Ok(())
    }

    /// Fails if one of a set's `members` has a TTL.
    pub async fn check_members(
        &self,
        reader: &KeyReader<'_>,
        members: &[Vec<u8>],
    ) -> Result<(), Refusal> {
        if !self.has_field_ttl || self.conversions.drop_member_ttls {
            return Ok(());
        }
        let ttls = reader.ask_about_each("FIELDTTL", members).await?;
        refuse_member_ttls(&ttls)
    }

    /// Fails if a member has a TTL, among a sorted set's `pairs` of a score and a member.
    pub async fn check_scored_members(
        &self,
        reader: &KeyReader<'_>,
        pairs: &[Vec<u8>],
    ) -> Result<(), Refusal> {
        if !self.has_sorted_set_ttl || self.conversions.drop_member_ttls || pairs.is_empty() {
            return Ok(());
        }
        let count = (pairs.len() / 2).to_string();
        let mut arguments = vec![b"MEMBERS", count.as_bytes()];
        arguments.extend(pairs.iter().skip(1).step_by(2).map(Vec::as_slice));
        refuse_member_ttls(reader.ask("ZTTL", &arguments).await?.members())
    }

    /// Converts the locations among `pairs` of a score and a member. Garnet's geohashes span other
    /// latitudes than Redis's, and nothing tells them from ordinary scores.
    pub async fn convert_scores(
        &self,
        reader: &KeyReader<'_>,
        pairs: &mut [Vec<u8>],
    ) -> Result<(), Refusal> {
        if !self.is_garnet || pairs.is_empty() {
            return Ok(());
        }
        let patterns = &self.conversions.geo_keys;
        if patterns.is_empty() && pairs.iter().step_by(2).any(|score| may_be_geohash(score)) {
            let reason = "its scores may be locations, which Garnet encodes differently; name the \
                          keys with locations in --geo-keys, or give --geo-keys '' if there are none";
            return Err(reason.into());
        }
        let matches = |pattern: &OsString| {
            glob::matches(pattern.as_encoded_bytes(), reader.key, Case::Sensitive)
        };
        if !patterns.iter().any(matches) {
            return Ok(());
        }
        let members: Vec<&[u8]> = pairs.iter().skip(1).step_by(2).map(Vec::as_slice).collect();
        let reply = reader.ask("GEOPOS", &members).await?;
        for (at, pair) in pairs.chunks_exact_mut(2).enumerate() {
            let Some(position) = reply.members().get(at).and_then(parse_position) else {
                return Err(b"a member has no location, or was removed while it was read".to_vec());
            };
            if !position.is_valid() {
                return Err(b"a location is beyond the latitude of 85.05 degrees".to_vec());
            }
            pair[0] = position.to_score().to_string().into_bytes();
        }
        Ok(())
    }
}

fn refuse_member_ttls(ttls: &[Value]) -> Result<(), Refusal> {
    if ttls.iter().any(|seconds| integer(seconds) >= Some(0)) {
        let reason = "its members have TTLs, which the target does not support; \
                      --drop-member-ttls copies them without";
        return Err(reason.into());
    }
    Ok(())
}

/// Emits the expiry times of a hash's `fields`, from the whole seconds that FIELDTTL reports.
pub async fn read_field_ttls(reader: &KeyReader<'_>, fields: &[Vec<u8>]) -> Result<(), Refusal> {
    let ttls = reader.ask_about_each("FIELDTTL", fields).await?;
    let now_seconds = clock::wall_clock_ms() / 1000;
    for (field, ttl) in fields.iter().zip(&ttls) {
        match integer(ttl) {
            Some(-1) => {}
            // The field has expired or been deleted since it was read.
            Some(..0) | None => reader.command("HDEL", &[field]),
            Some(seconds) => {
                let at = now_seconds.saturating_add(seconds).saturating_mul(1000);
                reader.emit(Part::FieldExpiry { field: field.clone(), at, is_exact: false });
            }
        }
    }
    Ok(())
}

fn expiry_command(deployment: &mut Deployment) -> Result<ExpiryCommand> {
    let is_absolute = has_command(deployment, b"PEXPIRETIME", &[])?;
    Ok(if is_absolute { ExpiryCommand::Absolute } else { ExpiryCommand::Relative })
}

fn has_command(deployment: &mut Deployment, verb: &[u8], arguments: &[&[u8]]) -> Result<bool> {
    let key = &b"ringfort"[..];
    let mut batch = Batch::new(0);
    batch.push(key, &[&[verb, key], arguments].concat());
    Ok(!matches!(&deployment.run(batch)?[0], Value::Error(error) if is_unknown_command(error)))
}

fn may_be_geohash(score: &[u8]) -> bool {
    let score = String::from_utf8_lossy(score).parse::<f64>();
    score.is_ok_and(|score| GEOHASHES.contains(&score) && score.fract() == 0.0)
}

fn parse_position(reply: &Value) -> Option<Position> {
    let [longitude, latitude] = reply.members() else { return None };
    Some(Position {
        longitude: text(longitude).parse().ok()?,
        latitude: text(latitude).parse().ok()?,
    })
}
