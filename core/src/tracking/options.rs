//! A session's tracking options: the arguments of CLIENT TRACKING and CLIENT CACHING, and the reply
//! to CLIENT TRACKINGINFO.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;

use super::readers::TrackerId;

/// The mode of CLIENT TRACKING, which selects the keys for which the client receives invalidations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrackingMode {
    /// The default mode of CLIENT TRACKING: invalidations for all keys that the client has read.
    Default,
    /// The OPTIN mode of CLIENT TRACKING: invalidations only for keys read directly after CLIENT
    /// CACHING YES.
    OptIn,
    /// The OPTOUT mode of CLIENT TRACKING: invalidations for all keys that the client has read,
    /// except directly after CLIENT CACHING NO.
    OptOut,
    /// The BCAST mode of CLIENT TRACKING: invalidations for all keys that match one of the client's
    /// prefixes.
    Broadcast,
}

/// The CLIENT TRACKING settings of a connection that has client-side caching enabled.
#[derive(Debug)]
pub struct TrackingOptions {
    pub id: TrackerId,
    pub mode: TrackingMode,
    pub no_loop: bool,
    /// The CLIENT ID of the connection that receives the invalidations instead (REDIRECT).
    pub redirect: Option<u64>,
    pub is_redirect_broken: bool,
    pub prefixes: BTreeSet<Arc<[u8]>>,
}

impl TrackingOptions {
    /// Returns the memory use of a client's CLIENT TRACKING settings, in bytes. Excludes the prefix
    /// strings, which are shared between clients.
    pub fn memory_bytes(&self) -> usize {
        size_of::<TrackingOptions>()
            + self.prefixes.len() * (size_of::<Arc<[u8]>>() + size_of::<TrackerId>())
    }
}

/// The parsed options that follow ON or OFF in CLIENT TRACKING.
#[derive(Debug, Default)]
pub struct TrackingRequest<'a> {
    pub redirect: Option<u64>,
    pub no_loop: bool,
    prefixes: Vec<&'a [u8]>,
    broadcast: bool,
    opt_in: bool,
    opt_out: bool,
}

impl<'a> TrackingRequest<'a> {
    pub fn parse(args: &Args<'a>) -> Result<TrackingRequest<'a>, Error> {
        let mut request = TrackingRequest::default();
        let mut words = args.iter().skip(3);
        while let Some(word) = words.next() {
            match &word.to_ascii_lowercase()[..] {
                b"bcast" => request.broadcast = true,
                b"optin" => request.opt_in = true,
                b"optout" => request.opt_out = true,
                b"noloop" => request.no_loop = true,
                b"prefix" => request.prefixes.push(words.next().ok_or(Error::SYNTAX)?),
                b"redirect" => {
                    let client = words.next().ok_or(Error::SYNTAX)?;
                    if request.redirect.is_some() {
                        return Err(Error::new(
                            "ERR A client can only redirect to a single other client",
                        ));
                    }
                    // No client has the ID 0 or a negative one.
                    request.redirect = Some(number::integer(client)?.max(0) as u64);
                }
                _ => return Err(Error::SYNTAX),
            }
        }
        Ok(request)
    }

    /// Returns the mode that a CLIENT TRACKING command requests. Fails if its options conflict with
    /// each other or with the session's `current` settings.
    pub fn mode(&self, current: Option<&TrackingOptions>) -> Result<TrackingMode, Error> {
        let cannot_switch = |what| {
            Err(Error::text(format!(
                "ERR You can't switch {what} before disabling tracking for this client, and then re-enabling it with a \
                 different mode."
            )))
        };
        if !self.broadcast && !self.prefixes.is_empty() {
            return Err(Error::new("ERR PREFIX option requires BCAST mode to be enabled"));
        }
        let before = current.map(|options| options.mode);
        if before.is_some_and(|mode| (mode == TrackingMode::Broadcast) != self.broadcast) {
            return cannot_switch("BCAST mode on/off");
        }
        match (self.broadcast, self.opt_in, self.opt_out, before) {
            (true, false, false, _) => {
                self.check_prefixes(current).map(|()| TrackingMode::Broadcast)
            }
            (true, ..) => Err(Error::new("ERR OPTIN and OPTOUT are not compatible with BCAST")),
            (_, true, true, _) => {
                Err(Error::new("ERR You can't specify both OPTIN mode and OPTOUT mode"))
            }
            (_, true, _, Some(TrackingMode::OptOut)) | (_, _, true, Some(TrackingMode::OptIn)) => {
                cannot_switch("OPTIN/OPTOUT mode")
            }
            (_, true, ..) => Ok(TrackingMode::OptIn),
            (_, _, true, _) => Ok(TrackingMode::OptOut),
            _ => Ok(TrackingMode::Default),
        }
    }

    /// Returns the key prefixes that a CLIENT TRACKING command subscribes to. BCAST without a
    /// prefix gives the empty prefix, which matches all keys.
    pub fn prefixes(&self) -> &[&'a [u8]] {
        if self.broadcast && self.prefixes.is_empty() { &[b""] } else { &self.prefixes }
    }

    fn check_prefixes(&self, current: Option<&TrackingOptions>) -> CommandResult {
        let overlap = |one, which, other| {
            let (one, other) = (String::from_utf8_lossy(one), String::from_utf8_lossy(other));
            Err(Error::text(format!(
                "ERR Prefix '{one}' overlaps with {which} prefix '{other}'. Prefixes for a single client must not overlap."
            )))
        };
        let mut given = BTreeSet::new();
        for &prefix in &self.prefixes {
            if let Some(earlier) = overlapping(&given, prefix).copied() {
                return overlap(earlier, "another provided", prefix);
            }
            if let Some(known) = current.and_then(|it| overlapping(&it.prefixes, prefix)) {
                return overlap(prefix, "an existing", known);
            }
            given.insert(prefix);
        }
        Ok(())
    }
}

/// Finds a BCAST prefix in `all` that overlaps `prefix`, meaning that one starts with the other.
/// The prefixes in `all` do not overlap each other, so only the two neighbours need checking, plus
/// the empty prefix, which is added unchecked.
fn overlapping<'s, T: Borrow<[u8]> + Ord>(all: &'s BTreeSet<T>, prefix: &[u8]) -> Option<&'s T> {
    let before = all.range::<[u8], _>((Unbounded, Included(prefix))).next_back();
    let after = all.range::<[u8], _>((Included(prefix), Unbounded)).next();
    let overlaps =
        |other: &&T| T::borrow(other).iter().zip(prefix).all(|(one, other)| one == other);
    [all.first(), before, after].into_iter().flatten().find(overlaps)
}
