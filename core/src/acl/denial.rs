//! Why a command is refused, and the words for it in each place where one can be.

use std::borrow::Cow;

use super::User;
use crate::command_table::Command;
use crate::error::Error;

/// Of the denials of several selectors the largest is told: that selector came closest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Denial {
    pub reason: Reason,
    /// The argument that it is about; 0: the command as such.
    pub at: usize,
}

/// In the order in which a selector asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Database,
    Command,
    Key,
    Channel,
    /// BY or GET of SORT, which may lead to any key.
    SortPattern,
    /// A script that would run where its commands cannot be checked.
    UncheckedScript,
}

impl Denial {
    /// What was refused: a key, a channel, a database, or the command's name.
    pub fn object<'a>(&self, command: &Command<'a>) -> &'a [u8] {
        if self.at == 0 { command.spec.name.as_bytes() } else { command.args.at(self.at) }
    }

    /// The reply to the command.
    pub fn error(&self, user: &User, command: &Command) -> Error {
        self.with_code("NOPERM", &self.brief(user, command))
    }

    pub fn error_in_script(&self, user: &User, command: &Command) -> Error {
        self.with_code("ERR ACL failure in script:", &self.brief(user, command))
    }

    /// Its place in the reply to EXEC.
    pub fn error_in_exec(&self, user: &User, command: &Command) -> Error {
        let to = match self.reason {
            Reason::Database => "",
            Reason::Command => " to execute the command or subcommand",
            Reason::Key => " to touch the specified keys",
            Reason::Channel => " to access one of the channels used as arguments",
            Reason::SortPattern | Reason::UncheckedScript => return self.error(user, command),
        };
        Error::text(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no \
             longer allowed for the following reason: no permission{to}"
        ))
    }

    /// The reply to ACL DRYRUN, which names user and object.
    pub fn explanation(&self, user: &User, command: &Command) -> String {
        let object = String::from_utf8_lossy(self.object(command));
        let deed = match self.reason {
            Reason::Database => {
                format!("access database {}", String::from_utf8_lossy(command.args.at(self.at)))
            }
            Reason::Command => format!("run the '{object}' command"),
            Reason::Key => format!("access the '{object}' key"),
            Reason::Channel => format!("access the '{object}' channel"),
            Reason::UncheckedScript => {
                "run scripts through a proxy, which cannot check the commands that they call"
                    .to_owned()
            }
            Reason::SortPattern => {
                let option = object.to_uppercase();
                return format!(
                    "{option} option of SORT denied due to insufficient ACL permissions."
                );
            }
        };
        format!("User {} has no permissions to {deed}", String::from_utf8_lossy(user.name()))
    }

    /// Names no key: errors end up in the logs of applications.
    fn brief(&self, user: &User, command: &Command) -> Cow<'static, str> {
        match self.reason {
            Reason::Database => "No permissions to access database".into(),
            Reason::Key => "No permissions to access a key".into(),
            Reason::Channel => "No permissions to access a channel".into(),
            _ => self.explanation(user, command).into(),
        }
    }

    fn with_code(&self, code: &str, text: &str) -> Error {
        // For Redis that is an error of the command's own.
        let code = if self.reason == Reason::SortPattern { "ERR" } else { code };
        Error::text(format!("{code} {text}"))
    }
}
