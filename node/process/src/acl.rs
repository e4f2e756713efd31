//! The ACL command, for every role. Users are part of the configuration, so a change reaches all
//! workers before the client gets its reply.

use ringfort_acl::{BadRule, DEFAULT_NAME, RuleErrorKind, User, Users};
use ringfort_commands::table::{Acl, NodeCommand, rows};
use ringfort_config::Config;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::text::number;
use ringfort_server::facts::Change;
use ringfort_server::tasks::blocking_io;
use ringfort_server::{Client, Role, lock};

use crate::reconfigure::{Reconfigure, begin_change, put_change};

type Answer = Result<Vec<u8>, Error>;

const NO_FILE: Error = Error::new(
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER command and then \
     issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the Redis configuration.",
);

/// Runs an ACL subcommand and returns its reply. Returns `None` if `which` is not one of them.
pub async fn run<R: Reconfigure<S>, S>(
    client: &Client<R>,
    which: NodeCommand,
    args: &OwnedArgs,
) -> Option<Answer> {
    use NodeCommand::*;
    let args = &args.args();
    let users = || client.worker.borrow().server().settings().users.clone();
    Some(match which {
        AclCat | AclGenpass | AclLog if args.len() > 3 => {
            Err(Error::subcommand_arity("ACL", args.at(1)))
        }
        AclSetuser => set_user(client, args).await,
        AclDeluser => delete_users(client, &args.from(2)).await,
        AclLoad => load(client).await,
        AclSave => save(client).await,
        AclGetuser => Ok(client.reply(|reply| match users().named(args.at(2)) {
            Some(user) => user.write(reply),
            None => reply.null(),
        })),
        AclList => Ok(list(client, users().iter().map(User::line))),
        AclUsers => Ok(list(client, users().iter().map(User::name))),
        AclWhoami => Ok(client.reply(|reply| match &client.user {
            Some(user) => reply.bulk(user.name()),
            None => reply.null(),
        })),
        AclCat => categories(client, args.get(2)),
        AclGenpass => password(client, args.get(2)),
        AclLog => log(client, args),
        AclDryrun => dry_run(client, args.at(2), args.from(3)),
        _ => return None,
    })
}

/// ACL SETUSER. Applies all rules, or none if any rule is invalid.
async fn set_user<R: Reconfigure<S>, S>(client: &Client<R>, args: &Args<'_>) -> Answer {
    let name = args.at(2);
    if !User::is_name(name) {
        return Err(Error::new("ERR Usernames can't contain spaces or null characters"));
    }
    let change = begin_change(client).await;
    let (mut users, channels) = (change.current().users.clone(), change.current().new_channels());
    let user =
        users.named(name).map_or_else(|| User::new(name, channels), |user| User::clone(user));
    users.put(user.with(args.from(3).iter(), channels).map_err(|BadRule { rule, fault }| {
        Error::text(match fault {
            RuleErrorKind::OpenSelector => {
                format!("ERR Unmatched parenthesis in acl selector starting at '{rule}'.")
            }
            _ => format!("ERR Error in ACL SETUSER modifier '{rule}': {fault}"),
        })
    })?);
    put_users(client, change, users).await;
    Ok(client.reply(|reply| reply.ok()))
}

async fn delete_users<R: Reconfigure<S>, S>(client: &Client<R>, names: &Args<'_>) -> Answer {
    if names.iter().any(|name| name == DEFAULT_NAME) {
        return Err(Error::new("ERR The 'default' user cannot be removed"));
    }
    let change = begin_change(client).await;
    let mut users = change.current().users.clone();
    let removed = names.iter().filter(|name| users.remove(name)).count();
    put_users(client, change, users).await;
    Ok(client.reply(|reply| reply.int(removed as i64)))
}

async fn load<R: Reconfigure<S>, S>(client: &Client<R>) -> Answer {
    let change = begin_change(client).await;
    let config = Some(change.current()).filter(|config| config.has_acl_file()).ok_or(NO_FILE)?;
    let read = blocking_io(&client.worker, move || Ok(config.read_acl_file())).await;
    let users = read.unwrap_or_else(|error| Err(error.to_string())).map_err(|faults| {
        Error::text(format!("ERR {faults} WARNING: ACL errors detected, no change to the previously active ACL rules was performed"))
    })?;
    put_users(client, change, users).await;
    Ok(client.reply(|reply| reply.ok()))
}

async fn save<R: Reconfigure<S>, S>(client: &Client<R>) -> Answer {
    // Take the configuration lock so that two commands cannot write the file concurrently.
    let change = begin_change(client).await;
    let config = Some(change.current()).filter(|config| config.has_acl_file()).ok_or(NO_FILE)?;
    blocking_io(&client.worker, move || config.write_acl_file()).await.map_err(|error| {
        ringfort_server::warning!("ACL SAVE failed: {error}");
        Error::new("ERR There was an error trying to save the ACLs. Please check the server logs for more information")
    })?;
    Ok(client.reply(|reply| reply.ok()))
}

async fn put_users<R: Reconfigure<S>, S>(client: &Client<R>, change: Change<Config>, users: Users) {
    put_change(client, &change, Config { users, ..Config::clone(&change.current()) }).await;
}

fn list<R: Role>(client: &Client<R>, texts: impl Iterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    let texts: Vec<_> = texts.collect();
    client.reply(|reply| {
        reply.array(texts.len());
        texts.iter().for_each(|text| reply.bulk(text.as_ref()));
    })
}

fn categories<R: Role>(client: &Client<R>, name: Option<&[u8]>) -> Answer {
    let Some(name) = name else { return Ok(list(client, Acl::WORDS.iter().map(|(_, word)| word))) };
    let unknown =
        || Error::text(format!("ERR Unknown category '{:.128}'", String::from_utf8_lossy(name)));
    let category = Acl::named(name).ok_or_else(unknown)?;
    let members =
        rows::ALL.iter().filter(|spec| spec.is_for(R::AUDIENCE) && spec.acl.intersects(category));
    Ok(list(client, members.map(|spec| spec.name)))
}

fn password<R: Role>(client: &Client<R>, bits: Option<&[u8]>) -> Answer {
    const BITS_MAX: usize = 4096;
    let bits = usize::try_from(bits.map_or(Ok(256), number::integer)?).unwrap_or(0);
    if !(1..=BITS_MAX).contains(&bits) {
        return Err(Error::text(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to {BITS_MAX}"
        )));
    }
    let digits = crate::random::bytes::<{ BITS_MAX / 4 }>()
        .map(|byte| b"0123456789abcdef"[usize::from(byte % 16)]);
    Ok(client.reply(|reply| reply.bulk(&digits[..bits.div_ceil(4)])))
}

fn log<R: Role>(client: &Client<R>, args: &Args) -> Answer {
    let worker = client.worker.borrow();
    let mut log = lock(&worker.server().shared().refusals);
    if args.is(2, "reset") {
        log.reset();
        return Ok(client.reply(|reply| reply.ok()));
    }
    let count = args.get(2).map_or(Ok(10), number::integer)?.max(0) as usize;
    Ok(client.reply(|reply| log.write(reply, count, client.now)))
}

fn dry_run<R: Role>(client: &Client<R>, name: &[u8], given: Args) -> Answer {
    let worker = client.worker.borrow();
    let server = worker.server();
    let not_found = |what, name| {
        Error::text(format!("ERR {what} '{}' not found", String::from_utf8_lossy(name)))
    };
    let user = server.settings().users.named(name).ok_or_else(|| not_found("User", name))?;
    let meant = server.settings().resolve_rename(&given);
    let command =
        meant.command(R::AUDIENCE, given).ok_or_else(|| not_found("Command", given.at(0)))?;
    if !command.spec.takes(given.len()) {
        return Err(Error::arity(command.spec.name));
    }
    Ok(client.reply(|reply| match server.check_permissions(user, &command, client.database) {
        Ok(()) => reply.ok(),
        Err(denial) => reply.text(&denial.explanation(user, &command)),
    }))
}
