//! Where users come from and go to: `requirepass`, lines that begin with `user`, and the ACL file.
//!
//! The default user may do everything and has the password of `requirepass`, unless a line of either file is about it.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;

use ringfort_core::acl::{BadRule, Channels, DEFAULT_NAME, PasswordHash, User, Users};
use ringfort_server::os_error_text;

use super::directive::Line;
use super::load::{ConfigError, Place, read_file};
use super::{AclPubsubDefault, Config, quote, rewrite};

/// A line that begins with `user`. Its rules are read last, as `acl-pubsub-default` may come behind it.
pub(super) struct UserLine {
    pub place: Place,
    pub name: Vec<u8>,
    pub rules: Vec<Vec<u8>>,
}

impl UserLine {
    fn user(&self, channels: Channels) -> Result<User, ConfigError> {
        if !User::is_name(&self.name) {
            return Err(self.error("Spaces not allowed in ACL usernames".to_owned()));
        }
        let with = |first| {
            User::new(&self.name, first).with(self.rules.iter().map(Vec::as_slice), channels)
        };
        // Redis 6.0, which has no rules for channels, adds such a line to every file that it rewrites.
        let of_redis_6 = with(Channels::All)
            .ok()
            .filter(|user| self.name == DEFAULT_NAME && !user.is_restricted());
        of_redis_6.map_or_else(|| with(channels), Ok).map_err(|BadRule { rule, fault }| {
            self.error(format!("Error in user declaration '{rule}': {fault}"))
        })
    }

    /// It may go to a log, so passwords are left out of the line.
    fn error(&self, reason: String) -> ConfigError {
        let rules =
            self.rules.iter().map(|rule| if rule.starts_with(b">") { b">..." } else { &rule[..] });
        let text = quote::join([b"user", &self.name[..]].into_iter().chain(rules));
        ConfigError::Line { place: Place { text, ..self.place.clone() }, reason: reason.into() }
    }
}

impl Config {
    pub fn new_channels(&self) -> Channels {
        match self.access.acl_pubsub_default {
            AclPubsubDefault::AllChannels => Channels::All,
            AclPubsubDefault::ResetChannels => Channels::None,
        }
    }

    pub fn has_acl_file(&self) -> bool {
        !self.access.aclfile.is_empty()
    }

    /// Blocks on the disk. Error: what is wrong, and where.
    pub fn read_acl_file(&self) -> Result<Users, String> {
        let name = self.access.aclfile.to_string();
        let text = read_file(&self.acl_path());
        let text = text.map_err(|error| {
            format!("Error loading ACLs, opening file '{name}': {}.", os_error_text(&error))
        })?;
        self.undeclared_users().with_file(&name, &text, self.new_channels())
    }

    /// Blocks on the disk.
    pub fn write_acl_file(&self) -> io::Result<()> {
        rewrite::update_file(&self.acl_path(), |_| self.users.to_file())
    }

    /// Whether `requirepass` is set, and a line about the default user says otherwise.
    pub fn is_requirepass_overruled(&self) -> bool {
        let user = self.users.default_user();
        let is_overruled =
            |password| user.is_open() || !user.logs_in_with(PasswordHash::of(password));
        self.access.requirepass.as_option().is_some_and(is_overruled)
    }

    /// CONFIG SET requirepass.
    pub(super) fn apply_requirepass(&mut self) {
        let user = User::clone(self.users.default_user());
        self.users.put(user.with_password(self.access.requirepass.as_option()));
    }

    /// The users at the start.
    pub(super) fn declared_users(&self, lines: &[UserLine]) -> Result<Users, ConfigError> {
        if self.has_acl_file() {
            return match lines.first() {
                Some(line) => Err(line.error("Users stand either in the configuration or in its aclfile: move this line there".to_owned())),
                None => self.read_acl_file().map_err(ConfigError::AclFile),
            };
        }
        let (mut users, mut latest) = (self.undeclared_users(), HashMap::new());
        for line in lines {
            // Another source's line gives way: CONFIG REWRITE writes the users of included files and of options too.
            if latest
                .insert(&line.name[..], line)
                .is_some_and(|before| before.place.source == line.place.source)
            {
                return Err(line.error(
                    "Duplicate user found. A user can only be defined once in config files"
                        .to_owned(),
                ));
            }
            users.put(line.user(self.new_channels())?);
        }
        match latest.get(DEFAULT_NAME) {
            Some(line) if users.default_user().is_open() && self.access.requirepass.as_option().is_some() => Err(line.error(
                "This line lets everybody in, and requirepass asks for a password: remove the one of the two that is out of date".to_owned(),
            )),
            _ => Ok(users),
        }
    }

    /// What the configuration file is to say of users. Nothing of a default user that `requirepass` says all about: a person may change
    /// that line, and would not think of the other.
    pub(super) fn user_lines(&self) -> Vec<Line> {
        let undeclared = self.undeclared_users();
        let declared = self
            .users
            .iter()
            .filter(|user| !self.has_acl_file() && **user != **undeclared.default_user());
        let text = |user: &User| quote::join(user.line().split(|byte| *byte == b' ').skip(1));
        declared.map(|user| Line::new("user", &text(user), true)).collect()
    }

    fn undeclared_users(&self) -> Users {
        Users::new(self.access.requirepass.as_option())
    }

    fn acl_path(&self) -> PathBuf {
        self.persistence.dir.as_path().join(self.access.aclfile.as_path())
    }
}
