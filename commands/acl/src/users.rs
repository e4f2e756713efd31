//! The set of all users, and the ACL file format.

use std::collections::HashSet;
use std::sync::Arc;

use ringfort_resp::text::utf8::{check_line_endings, without_byte_order_mark};
use rpds::RedBlackTreeMapSync;

use super::{BadRule, DefaultChannels, PasswordHash, RuleErrorKind, User};

/// The name of the user that every new connection starts as. This user always exists.
pub const DEFAULT_NAME: &[u8] = b"default";

/// All ACL users, by name. Cloning is O(1), and clones share unchanged users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Users(RedBlackTreeMapSync<Box<[u8]>, Arc<User>>);

impl Users {
    /// Creates a set with only the default user, which has all permissions and requires `password`,
    /// or has `nopass` for `None`.
    pub fn new(password: Option<&[u8]>) -> Users {
        let user = User::new(DEFAULT_NAME, DefaultChannels::All)
            .with([&b"on"[..], b"~*", b"+@all"], DefaultChannels::All);
        let mut users = Users(RedBlackTreeMapSync::new_sync());
        users.put(user.expect("the default user's rules are valid").with_password(password));
        users
    }

    pub fn named(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.0.get(name)
    }

    pub fn default_user(&self) -> &Arc<User> {
        self.named(DEFAULT_NAME).expect("the default user is never removed")
    }

    /// Returns the user if it is enabled and the password matches. The password is always hashed,
    /// so an unknown name takes as long as a wrong password.
    pub fn authenticate(&self, name: &[u8], password: &[u8]) -> Option<&Arc<User>> {
        let given = PasswordHash::of(password);
        self.named(name).filter(|user| user.logs_in_with(given))
    }

    /// Iterates over the users, sorted by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &User> {
        self.0.values().map(|user| &**user)
    }

    /// Adds a user, replacing any user with the same name.
    pub fn put(&mut self, user: User) {
        self.0.insert_mut(user.name().into(), Arc::new(user));
    }

    /// Removes a user. Returns `false` if it does not exist or is the default user.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        name != DEFAULT_NAME && self.0.remove_mut(name)
    }

    pub fn to_file(&self) -> Vec<u8> {
        self.iter().flat_map(|user| user.line().into_iter().chain([b'\n'])).collect()
    }

    /// Returns these users plus those defined in the ACL file `text`, which replace any of the same
    /// name. `channels` is their initial channel permission. The error lists the invalid lines of
    /// `file_name`, omitting anything that may be a password.
    pub fn with_file(
        mut self,
        file_name: &str,
        text: &[u8],
        channels: DefaultChannels,
    ) -> Result<Users, String> {
        /// The most invalid lines reported when loading an ACL file, because it may not be an ACL
        /// file at all.
        const FAULTS_MAX: usize = 20;
        let (mut names, mut faults) = (HashSet::new(), Vec::new());
        let text = without_byte_order_mark(text);
        check_line_endings(text).map_err(|reason| format!("{file_name}: {reason}."))?;
        for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii)) {
            let words: Vec<&[u8]> =
                line.split(|byte| *byte == b' ').map(<[u8]>::trim_ascii).collect();
            let place = format!("{file_name}:{number}");
            faults.push(match words[..] {
                [b""] | [[b'#', ..], ..] => continue,
                [b"user", name, ..] if !User::is_name(name) => {
                    format!("{place}: username contains invalid characters.")
                }
                [b"user", name, ..] if !names.insert(name) => {
                    format!(
                        "WARNING: Duplicate user '{}' found on line {number}.",
                        String::from_utf8_lossy(name)
                    )
                }
                [b"user", name, ref rules @ ..] => {
                    match User::new(name, channels).with(rules.iter().copied(), channels) {
                        Ok(user) => {
                            self.put(user);
                            continue;
                        }
                        Err(BadRule { rule, fault: fault @ RuleErrorKind::UnknownName }) => {
                            format!("{place}: Error in applying operation '{rule}': {fault}.")
                        }
                        Err(BadRule { fault, .. }) => format!("{place}: {fault}."),
                    }
                }
                _ => format!("{place} should start with user keyword followed by the username."),
            });
            if faults.len() == FAULTS_MAX {
                break;
            }
        }
        if faults.is_empty() { Ok(self) } else { Err(faults.join(" ")) }
    }
}
