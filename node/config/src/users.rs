//! Loads and stores ACL users: `requirepass`, `user` lines and the ACL file.
//!
//! Unless one of the two files declares the default user, it has all permissions and the password
//! of `requirepass`.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::PathBuf;

use ringfort_acl::{BadRule, DEFAULT_NAME, DefaultChannels, PasswordHash, User, Users};
use ringfort_server::os_error_text;

use super::directive::{Reason, RewriteLine};
use super::load::{ConfigError, ConfigLine, read_file};
use super::{AclPubsubDefault, Config, quote, rewrite};

/// A `user` line of the configuration. Its rules are parsed last, because `acl-pubsub-default` may
/// appear after it.
pub(super) struct UserLine {
    pub place: ConfigLine,
    pub name: Vec<u8>,
    pub rules: Vec<Vec<u8>>,
    pub is_included: bool,
}

/// Returns a warning for each line that overrides an earlier definition of its user.
pub(super) fn repeated_users(lines: &[UserLine]) -> Vec<String> {
    let mut latest = HashMap::new();
    let mut warnings = Vec::new();
    for line in lines {
        let Some(earlier) = latest.insert(&line.name, &line.place) else { continue };
        let subject = format!("The user '{}'", line.name.escape_ascii());
        warnings.push(defined_twice(&subject, earlier, &line.place));
    }
    warnings
}

pub(super) fn defined_twice(subject: &str, first: &ConfigLine, second: &ConfigLine) -> String {
    format!(
        "{subject} is defined twice: at line {} {}, and at line {} {}. Only the second definition \
         applies, so changes to the first have no effect. Remove one of them",
        first.line, first.source, second.line, second.source
    )
}

impl UserLine {
    pub(super) fn user(&self, channels: DefaultChannels) -> Result<User, ConfigError> {
        if !User::is_name(&self.name) {
            return Err(self.error("Spaces not allowed in ACL usernames"));
        }
        let with = |first| {
            User::new(&self.name, first).with(self.rules.iter().map(Vec::as_slice), channels)
        };
        // Redis 6.0 has no channel rules and writes an unrestricted default user into every file it
        // rewrites. Give that user all channels.
        let of_redis_6 = with(DefaultChannels::All)
            .ok()
            .filter(|user| self.name == DEFAULT_NAME && !user.is_restricted());
        of_redis_6.map_or_else(|| with(channels), Ok).map_err(|BadRule { rule, fault }| {
            self.error(format!("Error in user declaration '{rule}': {fault}"))
        })
    }

    /// Builds a configuration error for this `user` line with its passwords redacted, because the
    /// error may be logged.
    fn error(&self, reason: impl Into<Reason>) -> ConfigError {
        let rules =
            self.rules.iter().map(|rule| if rule.starts_with(b">") { b">..." } else { &rule[..] });
        let text = quote::join([b"user", &self.name[..]].into_iter().chain(rules));
        ConfigLine { text, ..self.place.clone() }.error(reason)
    }
}

fn line_of(user: &User) -> RewriteLine {
    let text = quote::join(user.line().split(|byte| *byte == b' ').skip(1));
    RewriteLine::new("user", &text, true)
}

impl Config {
    pub fn new_channels(&self) -> DefaultChannels {
        match self.access.acl_pubsub_default {
            AclPubsubDefault::AllChannels => DefaultChannels::All,
            AclPubsubDefault::ResetChannels => DefaultChannels::None,
        }
    }

    pub fn has_acl_file(&self) -> bool {
        !self.access.aclfile.is_empty()
    }

    /// Reads and parses the ACL file with blocking I/O. The error describes each problem and its
    /// location.
    pub fn read_acl_file(&self) -> Result<Users, String> {
        let name = self.access.aclfile.to_string();
        let text = read_file(&self.acl_path());
        let text = text.map_err(|error| {
            format!("Error loading ACLs, opening file '{name}': {}.", os_error_text(&error))
        })?;
        self.undeclared_users().with_file(&name, &text, self.new_channels())
    }

    /// Writes the users to the ACL file with blocking I/O.
    pub fn write_acl_file(&self) -> io::Result<()> {
        rewrite::update_file(&self.acl_path(), |_| self.users.to_file())
    }

    /// Whether `requirepass` is set but a `user default` line overrides it.
    pub fn is_requirepass_overridden(&self) -> bool {
        let user = self.users.default_user();
        let is_overruled =
            |password| user.is_open() || !user.logs_in_with(PasswordHash::of(password));
        self.access.requirepass.as_option().is_some_and(is_overruled)
    }

    /// Updates the default user's password after CONFIG SET requirepass.
    pub(super) fn apply_requirepass(&mut self) {
        let user = User::clone(self.users.default_user());
        self.users.put(user.with_password(self.access.requirepass.as_option()));
    }

    /// Builds the initial users from the ACL file or from the `user` lines.
    pub(super) fn declared_users(&self, lines: &[UserLine]) -> Result<Users, ConfigError> {
        if self.has_acl_file() {
            return match lines.first() {
                Some(line) => Err(line.error("Users cannot be defined in both the configuration and the aclfile: move this line to the aclfile")),
                None => self.read_acl_file().map_err(ConfigError::AclFile),
            };
        }
        let (mut users, mut latest) = (self.undeclared_users(), HashMap::new());
        for line in lines {
            // A user from a different source is overridden without an error, because CONFIG REWRITE
            // writes the users of options, and those of included files that clients have changed.
            let before = latest.insert(&line.name[..], line);
            if before.is_some_and(|before| before.place.source == line.place.source) {
                let text = "Duplicate user found. A user can only be defined once in config files";
                return Err(line.error(text));
            }
            users.put(line.user(self.new_channels())?);
        }
        match latest.get(DEFAULT_NAME) {
            Some(line) if users.default_user().is_open() && self.access.requirepass.as_option().is_some() => Err(line.error(
                "This line allows login without a password, but requirepass is set: remove one of the two",
            )),
            _ => Ok(users),
        }
    }

    /// Returns the `user` lines for CONFIG REWRITE, or none if an ACL file is in use. Omits the users
    /// of included files, and a default user that `requirepass` fully describes, because an operator
    /// who edits the first definition could overlook the second.
    pub(super) fn user_lines(&self) -> Vec<RewriteLine> {
        let undeclared = self.undeclared_users();
        let included = self.included_users();
        let users = self.users.iter().filter(|_| !self.has_acl_file());
        let declared = users.filter(|user| **user != **undeclared.default_user());
        declared.filter(|user| !included.contains_key(user.name())).map(line_of).collect()
    }

    /// Returns the `user` lines that must follow the included files: for those of their users that a
    /// client has changed. A deleted one becomes a user without a password or any permission.
    pub(super) fn overriding_user_lines(&self) -> Vec<RewriteLine> {
        let mut lines = Vec::new();
        for (name, included) in self.included_users() {
            match self.users.iter().find(|user| user.name() == name) {
                Some(user) if user == included => {}
                Some(user) => lines.push(line_of(user)),
                None => lines.push(line_of(&User::new(name, DefaultChannels::None))),
            }
        }
        lines
    }

    /// Returns the last definition of each user in the included files.
    fn included_users(&self) -> BTreeMap<&[u8], &User> {
        let users = self.included.iter().flat_map(|included| &included.users);
        users.map(|user| (user.name(), user)).collect()
    }

    fn undeclared_users(&self) -> Users {
        Users::new(self.access.requirepass.as_option())
    }

    fn acl_path(&self) -> PathBuf {
        self.persistence.dir.as_path().join(self.access.aclfile.as_path())
    }
}
