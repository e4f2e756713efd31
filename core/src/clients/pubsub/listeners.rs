//! One worker's subscribers of one channel or pattern.

use std::ops::Range;

use ahash::HashMap;

use super::{Subscriber, Version};

/// The subscribers, each with the versions of the messages that it receives. Many channels have only
/// one, for which a table would triple the memory.
#[derive(Debug)]
pub(super) enum Listeners {
    One(Subscriber, Range<Version>),
    Many(Box<HashMap<Subscriber, Range<Version>>>),
}

const ALL_VERSIONS: Range<Version> = Version(0)..Version::NEVER;

impl Listeners {
    pub(super) fn of(client: Subscriber) -> Listeners {
        Listeners::One(client, ALL_VERSIONS)
    }

    /// Has `client` receive all versions.
    pub(super) fn add(&mut self, client: Subscriber) {
        match self {
            Listeners::One(first, versions) => {
                let both = [(*first, versions.clone()), (client, ALL_VERSIONS)];
                *self = Listeners::Many(Box::new(both.into_iter().collect()));
            }
            Listeners::Many(all) => _ = all.insert(client, ALL_VERSIONS),
        }
    }

    /// Removes `client`. Returns whether it was the last, in which case the caller must drop `self`.
    #[must_use]
    pub(super) fn remove(&mut self, client: Subscriber) -> bool {
        match self {
            Listeners::One(only, _) => *only == client,
            Listeners::Many(all) => {
                all.remove(&client);
                all.is_empty()
            }
        }
    }

    pub(super) fn versions_mut(&mut self, client: Subscriber) -> Option<&mut Range<Version>> {
        match self {
            Listeners::One(only, versions) => (*only == client).then_some(versions),
            Listeners::Many(all) => all.get_mut(&client),
        }
    }

    /// Returns the subscribers that receive a message of this `version`.
    #[inline]
    pub(super) fn counted(&self, version: Version) -> impl Iterator<Item = Subscriber> {
        let (one, many) = match self {
            Listeners::One(only, versions) => (Some((only, versions)), None),
            Listeners::Many(all) => (None, Some(all.iter())),
        };
        let all = many.into_iter().flatten().chain(one);
        all.filter(move |(_, versions)| versions.contains(&version)).map(|(client, _)| *client)
    }
}
