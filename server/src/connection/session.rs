//! A client's session: the per-connection state set by its earlier commands.
//!
//! Owned by the connection's worker. The socket is kept elsewhere. No IO and no clock.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringfort_acl::User;
use ringfort_commands::table::{Command, OwnedCommand, Spec};
use ringfort_core::keyspace::keys::Caller;
use ringfort_core::tracking::{self, Notices, TrackingMode};
use ringfort_resp::Protocol;
use ringfort_resp::args::OwnedArgs;

/// The mode set by CLIENT REPLY.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyMode {
    #[default]
    On,
    Off,
    /// Suppress the reply to the next command.
    Skip,
    /// Suppress the reply to the current command, which follows CLIENT REPLY SKIP.
    Skipping,
}

/// A client's open MULTI transaction: the commands queued for EXEC, and whether one failed to
/// queue.
#[derive(Debug, Default)]
pub struct Transaction {
    /// The commands queued since MULTI. Add to them with [`Transaction::push`].
    pub queued: Vec<OwnedCommand>,
    queued_bytes: usize,
    /// Whether a command failed to queue, in which case EXEC aborts.
    pub failed: bool,
    /// The database chosen by the last SELECT queued since MULTI, if any. Tracked only for users
    /// with restricted ACL permissions.
    pub database: Option<usize>,
}

impl Transaction {
    pub fn push(&mut self, command: OwnedCommand) {
        self.queued_bytes += command.args.memory_bytes() + size_of::<OwnedArgs>();
        self.queued.push(command);
    }

    /// Heap bytes of the queued commands (CLIENT LIST multi-mem).
    pub fn memory_bytes(&self) -> usize {
        self.queued_bytes
    }
}

/// The keys that a client has under WATCH, each with its database.
#[derive(Debug, Default)]
pub struct WatchedKeys(Option<Box<WatchList>>);

#[derive(Debug, Default)]
struct WatchList {
    keys: BTreeSet<(usize, Box<[u8]>)>,
    bytes: usize,
}

impl WatchedKeys {
    /// Adds a key to a client's WATCH list. Returns `false` if it is already watched.
    pub fn insert(&mut self, database: usize, key: &[u8]) -> bool {
        let list = self.0.get_or_insert_default();
        let is_new = list.keys.insert((database, key.into()));
        if is_new {
            // The key is stored twice: here and in its stripe's watch table.
            const PLACES_BYTES: usize = 340;
            list.bytes += PLACES_BYTES + 2 * key.len();
        }
        is_new
    }

    pub fn clear(&mut self) {
        self.0 = None;
    }

    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().flat_map(|list| &list.keys).map(|(_, key)| &**key)
    }

    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |list| list.keys.len())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

/// The state that a client's earlier commands have set, such as its database, user and transaction.
#[derive(Debug, Default)]
pub struct Session {
    pub database: usize,
    pub protocol: Protocol,
    pub authenticated: bool,
    /// The connection's ACL user. `None` for an internal connection, such as the link to the
    /// primary, to which ACL rules do not apply.
    user: Option<Arc<User>>,
    /// The connection's ACL user if it has restrictions, otherwise `None`. The ACL check for an
    /// unrestricted user is then a single comparison.
    restricted_user: Option<Arc<User>>,
    pub transaction: Option<Box<Transaction>>,
    pub watched: WatchedKeys,
    pub reply_mode: ReplyMode,
    pub caller: Caller,
    pub no_evict: bool,
    /// CLIENT CAPA redirect: a replica outside a cluster refers this client to its primary.
    pub follows_redirects: bool,
    pub name: Box<str>,
    pub library_name: Box<str>,
    pub library_version: Box<str>,
    /// The number of channel and pattern subscriptions. Shard channels are counted separately.
    pub subscriptions: usize,
    /// How many of the client's Pub/Sub subscriptions are to patterns.
    pub patterns: usize,
    pub shard_subscriptions: usize,
    /// The approximate memory of the client's subscriptions, of the command that it is blocked in,
    /// and of a long reply that waits for it.
    pub registry_bytes: usize,
    pub monitor: bool,
    /// The connection's CLIENT TRACKING options, or `None` if tracking is off. `caller` caches the
    /// parts of these and of `has_opted` that command handlers need.
    tracking: Option<Box<tracking::TrackingOptions>>,
    has_opted: bool,
}

impl Session {
    /// Creates the session of a newly connected client, with the default ACL user. It starts
    /// authenticated only if that user is enabled and needs no password.
    pub fn of_client(default_user: &Arc<User>) -> Session {
        let mut session = Session { authenticated: default_user.is_open(), ..Session::default() };
        session.set_user(Arc::clone(default_user));
        session
    }

    /// Creates the session of an internal connection, which has no user and no ACL restrictions.
    pub fn own() -> Session {
        Session { authenticated: true, ..Session::default() }
    }

    pub fn user(&self) -> Option<&Arc<User>> {
        self.user.as_ref()
    }

    /// Returns the user if it has ACL restrictions, or `None` if the session may do everything.
    #[inline]
    pub fn restricted_user(&self) -> Option<&Arc<User>> {
        self.restricted_user.as_ref()
    }

    pub fn set_user(&mut self, user: Arc<User>) {
        self.restricted_user = user.is_restricted().then(|| Arc::clone(&user));
        self.user = Some(user);
    }

    /// Returns whether the client is authenticated and in no special mode: MULTI, CLIENT REPLY OFF
    /// or SKIP, Pub/Sub, MONITOR, ASKING or CLIENT CACHING. Its commands can then take the fast
    /// path, which checks only the user's permissions.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.authenticated
            && self.transaction.is_none()
            && self.reply_mode == ReplyMode::On
            && self.subscriptions + self.shard_subscriptions == 0
            && !self.monitor
            && !self.caller.asking
            && !self.has_opted
    }

    /// Returns whether this is a RESP2 client with subscriptions. Such a client may run only a few
    /// commands, because RESP2 cannot distinguish pushes from replies.
    pub fn is_subscriber_only(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscriptions + self.shard_subscriptions > 0
    }

    /// Returns whether the connection has the name that the sentinels of Redis, Valkey and Ringfort
    /// give theirs.
    pub fn is_sentinel(&self) -> bool {
        self.name.starts_with("sentinel-")
    }

    /// Returns the approximate bytes used by queued commands, watched keys, subscriptions, a blocked
    /// command, tracking prefixes and names.
    pub fn memory_bytes(&self) -> usize {
        let tracking = self.tracking().map_or(0, tracking::TrackingOptions::memory_bytes);
        let watched = self.watched.0.as_ref().map_or(0, |list| list.bytes);
        let names = self.name.len() + self.library_name.len() + self.library_version.len();
        self.queued_bytes() + watched + self.registry_bytes + tracking + names
    }

    /// Heap bytes of the commands queued since MULTI.
    #[inline]
    pub fn queued_bytes(&self) -> usize {
        self.transaction.as_deref().map_or(0, Transaction::memory_bytes)
    }

    /// Returns the queued commands if `spec` is EXEC, and otherwise none.
    pub fn queued_for(&self, spec: &Spec) -> impl Iterator<Item = Command<'_>> + Clone + use<'_> {
        let transaction = if spec.is_exec() { self.transaction.as_ref() } else { None };
        transaction.map_or(&[][..], |transaction| &transaction.queued).iter().map(OwnedCommand::get)
    }

    /// Returns `command` and, if that is EXEC, the queued commands.
    pub fn with_queued<'a>(
        &'a self,
        command: &Command<'a>,
    ) -> impl Iterator<Item = Command<'a>> + use<'a> {
        std::iter::once(*command).chain(self.queued_for(command.spec))
    }

    /// Returns whether `test` holds for `command` or, if that is EXEC, for any queued command.
    pub fn runs_any(&self, command: &Command, test: impl Fn(&Command) -> bool) -> bool {
        match command.spec.is_exec() {
            true => self.queued_for(command.spec).any(|queued| test(&queued)),
            false => test(command),
        }
    }

    pub fn in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// Marks the open MULTI transaction, if any, as failed, so that EXEC aborts.
    pub fn fail_transaction(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.failed = true;
        }
    }
}

/// The session's state for client-side caching (CLIENT TRACKING and CLIENT CACHING).
impl Session {
    pub fn tracking(&self) -> Option<&tracking::TrackingOptions> {
        self.tracking.as_deref()
    }

    pub fn replace_tracking(
        &mut self,
        options: Option<tracking::TrackingOptions>,
    ) -> Option<tracking::TrackingOptions> {
        self.caller.tracker = options.as_ref().map(|options| options.id);
        let former = std::mem::replace(&mut self.tracking, options.map(Box::new));
        self.set_opted(self.has_opted);
        former.map(|former| *former)
    }

    /// Returns whether CLIENT CACHING has overridden the tracking mode for the next command or
    /// transaction.
    #[inline]
    pub fn has_opted(&self) -> bool {
        self.has_opted
    }

    pub fn set_opted(&mut self, has_opted: bool) {
        self.has_opted = has_opted;
        self.caller.caches = self.tracking().is_some_and(|options| match options.mode {
            TrackingMode::Default => true,
            TrackingMode::OptIn => has_opted,
            TrackingMode::OptOut => !has_opted,
            TrackingMode::Broadcast => false,
        });
    }

    /// Returns the reply to CLIENT GETREDIR: the ID of the client that receives the invalidations,
    /// 0 without a redirect, or -1 if tracking is off.
    pub fn redirect(&self) -> i64 {
        self.tracking().map_or(-1, |options| options.redirect.unwrap_or(0) as i64)
    }

    pub fn note_broken_redirect(&mut self, notices: &Notices) {
        if let Some(options) = &mut self.tracking {
            options.is_redirect_broken |=
                options.redirect.is_some_and(|to| notices.reports_closed_redirect(to));
        }
    }
}
