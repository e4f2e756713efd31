//! The reason an ACL check denied a command, and its error text in each context (direct call,
//! script, EXEC, ACL DRYRUN).

use std::borrow::Cow;

use ringfort_commands::table::Command;
use ringfort_resp::error::Error;

use super::User;

/// A failed ACL check. If several selectors deny a command, the denial that sorts last is reported,
/// because that selector came closest to allowing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Denial {
    pub reason: DenialReason,
    /// The index of the command argument (such as a key or channel) that the ACL check denied, or 0
    /// if the command itself is denied.
    pub at: usize,
}

/// The kind of ACL permission that a denied command lacks. The variants are in the order in which a
/// selector checks them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DenialReason {
    Database,
    Command,
    Key,
    Channel,
    /// An ACL denial of the BY or GET option of SORT, which can read any key.
    SortPattern,
    /// An ACL denial of a script whose commands cannot be checked, because a proxy would forward
    /// it.
    UncheckedScript,
}

impl Denial {
    /// Returns the denied key, channel, database number or command name.
    pub fn object<'a>(&self, command: &Command<'a>) -> &'a [u8] {
        if self.at == 0 { command.spec.name.as_bytes() } else { command.args.at(self.at) }
    }

    /// Returns the error reply, usually NOPERM, for a command that the ACL denied to `user`.
    pub fn error(&self, user: &User, command: &Command) -> Error {
        self.with_code("NOPERM", &self.brief(user, command))
    }

    pub fn error_in_script(&self, user: &User, command: &Command) -> Error {
        self.with_code("ERR ACL failure in script:", &self.brief(user, command))
    }

    /// Returns the error for a queued command that is denied at EXEC, as an element of EXEC's
    /// reply.
    pub fn error_in_exec(&self, user: &User, command: &Command) -> Error {
        let to = match self.reason {
            DenialReason::Database => "",
            DenialReason::Command => " to execute the command or subcommand",
            DenialReason::Key => " to touch the specified keys",
            DenialReason::Channel => " to access one of the channels used as arguments",
            DenialReason::SortPattern | DenialReason::UncheckedScript => {
                return self.error(user, command);
            }
        };
        Error::text(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no \
             longer allowed for the following reason: no permission{to}"
        ))
    }

    /// Returns the reply to ACL DRYRUN, which names the user and the denied object.
    pub fn explanation(&self, user: &User, command: &Command) -> String {
        let object = String::from_utf8_lossy(self.object(command));
        let deed = match self.reason {
            DenialReason::Database => {
                format!("access database {}", String::from_utf8_lossy(command.args.at(self.at)))
            }
            DenialReason::Command => format!("run the '{object}' command"),
            DenialReason::Key => format!("access the '{object}' key"),
            DenialReason::Channel => format!("access the '{object}' channel"),
            DenialReason::UncheckedScript => {
                "run scripts through a proxy, which cannot check the commands that they call"
                    .to_owned()
            }
            DenialReason::SortPattern => {
                let option = object.to_uppercase();
                return format!(
                    "{option} option of SORT denied due to insufficient ACL permissions."
                );
            }
        };
        format!("User {} has no permissions to {deed}", String::from_utf8_lossy(user.name()))
    }

    /// Returns the message for an ACL denial. It omits key and channel names, because errors end up
    /// in application logs.
    fn brief(&self, user: &User, command: &Command) -> Cow<'static, str> {
        match self.reason {
            DenialReason::Database => "No permissions to access database".into(),
            DenialReason::Key => "No permissions to access a key".into(),
            DenialReason::Channel => "No permissions to access a channel".into(),
            _ => self.explanation(user, command).into(),
        }
    }

    fn with_code(&self, code: &str, text: &str) -> Error {
        // Redis reports this as an error of SORT itself, not as NOPERM.
        let code = if self.reason == DenialReason::SortPattern { "ERR" } else { code };
        Error::text(format!("{code} {text}"))
    }
}
