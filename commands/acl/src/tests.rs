//! Tests of ACL rules and checks. The node's tests compare the features shared with Redis against a
//! real Redis.

// Only a debug build records its lookups.
#[cfg(debug_assertions)]
mod keys_used;
mod tracking;

use proptest::prelude::*;
use ringfort_commands::table::{Command, ProcessRole, rows};
use ringfort_resp::args::OwnedArgs;

use super::*;

const SCOPE: CheckContext = CheckContext { database: 0, databases: 4, role: ProcessRole::OfData };

fn user(rules: &str) -> User {
    User::new(b"ann", DefaultChannels::None)
        .with(rules.split(' ').map(str::as_bytes), DefaultChannels::None)
        .expect(rules)
}

/// Asserts the ACL verdicts for a user created from `rules`. Each of `lines` is a command and its
/// expected denial, as reason and object (`Key other`), or an empty string if it is allowed.
#[track_caller]
fn check(rules: &str, scope: CheckContext, lines: &[(&str, &str)]) {
    let user = user(rules);
    for (line, expected) in lines {
        let args = OwnedArgs::new(line.split(' ').map(str::as_bytes));
        let command = Command::of(args.args()).unwrap();
        let denial = user.check(&command, scope).err();
        let told =
            denial.map(|it| format!("{:?} {}", it.reason, it.object(&command).escape_ascii()));
        assert_eq!(told.unwrap_or_default(), *expected, "{line}");
        assert!(denial.is_none() || !user.surely_allows(&command, scope.database), "{line}");
    }
}

#[test]
fn command_needs_permission_for_every_database_it_uses() {
    check(
        "+@all ~* db=0,1",
        SCOPE,
        &[
            ("get a", ""),
            ("select 1", ""),
            ("select 2", "Database 2"),
            ("select 4", ""),
            ("move a 2", "Database 2"),
            ("copy a b db 1", ""),
            ("copy a b db 1 replace db 3", "Database 3"),
            ("copy db 3", ""),
            ("swapdb 0 1", ""),
            ("swapdb 1 2", "Database 2"),
            ("flushdb", ""),
            ("flushall", "Database flushall"),
        ],
    );
    check(
        "+@all ~* db=1",
        SCOPE,
        &[
            ("get a", "Database get"),
            ("move a 1", "Database move"),
            ("keys *", "Database keys"),
            ("watch a", "Database watch"),
            ("ping", ""),
        ],
    );
    check("+@all db=0,1,2,3", SCOPE, &[("flushall", "")]);
    check("+@all ~* db=0 (+@all ~* db=1)", SCOPE, &[("select 1", ""), ("move a 1", "Database 1")]);
}

#[test]
fn keyword_like_arguments_do_not_hide_keys() {
    check(
        "+@all ~own* ~keys ~streams",
        SCOPE,
        &[
            ("migrate host 1  0 0 keys other keys own", "Key other"),
            ("migrate host 1  0 0 auth keys keys own", ""),
            ("migrate host 1  0 0 auth2 keys own", "Key "),
            ("xreadgroup noack noack group streams own streams other >", "Key other"),
            ("georadius own 0 0 1 km store own storedist other", "Key other"),
            ("sort own store own store other", "Key other"),
            ("sort own by store store other", "Key other"),
            ("sort own limit 0 1 by other*", "SortPattern by"),
            ("pfmerge other", "Key other"),
        ],
    );
    check("+@all %R~* %W~own", SCOPE, &[("sort a get b* store own", "")]);
}

#[test]
fn unchecked_script_needs_full_permissions() {
    let scope = CheckContext { role: ProcessRole::OfProxy, ..SCOPE };
    check("+@all ~* &* -config -acl|setuser", scope, &[("eval x 0", "")]);
    for rules in ["+@all ~* &* -flushall", "+@all ~a* &*", "+@all ~*", "+@all ~* &* db=0"] {
        check(rules, scope, &[("fcall x 0", "UncheckedScript fcall")]);
    }
}

const HELLO: &str = "publish __sentinel__:hello text";
const HELLO_DENIED: &str = "Channel __sentinel__:hello";

/// Regression: permission for the channel alone must not let a user publish a hello.
#[test]
fn hello_needs_an_administrative_permission() {
    let lines = [
        (HELLO, HELLO_DENIED),
        ("spublish __sentinel__:hello text", HELLO_DENIED),
        ("subscribe __sentinel__:hello", ""),
        ("publish other __sentinel__:hello", ""),
    ];
    for role in [ProcessRole::OfData, ProcessRole::OfSentinel, ProcessRole::OfProxy] {
        for rules in
            ["+@all -@admin &*", "+@all -@dangerous &*", "+@pubsub &__sentinel__:hello &other"]
        {
            check(rules, CheckContext { role, ..SCOPE }, &lines);
        }
    }
}

#[test]
fn hello_is_not_allowed_by_a_command_of_another_role() {
    let sentinel = CheckContext { role: ProcessRole::OfSentinel, ..SCOPE };
    check("+@all -replicaof -slaveof &*", SCOPE, &[(HELLO, HELLO_DENIED)]);
    check("+@all -sentinel +sentinel|masters &*", sentinel, &[(HELLO, HELLO_DENIED)]);
}

#[test]
fn user_of_a_sentinel_may_publish_hellos() {
    for rules in [
        "+publish +slaveof allchannels",
        "+publish +replicaof &__sentinel__:hello",
        "+slaveof (+publish &__sentinel__:*)",
    ] {
        check(rules, SCOPE, &[(HELLO, "")]);
    }
    check("+publish +slaveof &other", SCOPE, &[(HELLO, HELLO_DENIED)]);
    let sentinel = CheckContext { role: ProcessRole::OfSentinel, ..SCOPE };
    check("+publish +sentinel|is-master-down-by-addr &*", sentinel, &[(HELLO, "")]);
}

#[test]
fn rules_about_names_of_peers_are_kept_and_change_no_permission() {
    let rules = "+get +@array -arset +vsim|key +vcard -@search +module|load +acl|setrole";
    let line = String::from_utf8(user(&rules.to_uppercase()).line()).unwrap();
    assert!(line.ends_with(&format!(" -@all {rules}")), "{line}");
    check(&format!("~* {rules}"), SCOPE, &[("get a", ""), ("acl list", "Command acl|list")]);
    assert!(!user("~* &* +@all -@array -vadd -arget").is_restricted());
    assert!(user("+arset +vsim|key -arset -vsim").line().ends_with(b" -@all -arset -vsim"));
}

#[test]
fn misspelled_names_of_peers_are_rejected() {
    for rule in "+arsett +@arrays +json.gte +json. -vsim|key +module|lod +backup|x +@ +".split(' ')
    {
        let error = user("").with([rule.as_bytes()], DefaultChannels::None).unwrap_err();
        assert_eq!(error.fault, RuleErrorKind::UnknownName, "{rule}");
    }
}

#[test]
fn name_in_both_the_table_and_the_list_of_peers_is_an_ordinary_command() {
    let shared = rows::ALL.iter().filter(|spec| peer_names::is_command(spec.name.as_bytes()));
    let shared: Vec<_> = shared.collect();
    assert!(!shared.is_empty());
    for spec in shared {
        assert!(user(&format!("+{}", spec.name)).may_run(spec), "{}", spec.name);
        assert!(!user(&format!("+@all -{}", spec.name)).may_run(spec), "{}", spec.name);
    }
}

#[test]
fn acl_file_errors_omit_passwords() {
    let text = b"# Ours.\r\nuser ann on\r\nuser ann\nuser bob <secret\nuser eve +nosuch\n>secret\n";
    assert_eq!(
        Users::new(None).with_file("f", text, DefaultChannels::None).unwrap_err(),
        "WARNING: Duplicate user 'ann' found on line 3. f:4: The password you are trying to remove from the user does not exist. \
         f:5: Error in applying operation '+nosuch': Unknown command or category name in ACL. \
         f:6 should start with user keyword followed by the username."
    );
}

fn rule() -> impl Strategy<Value = String> {
    let of_selector = r#"(~|%R~|%W~|%RW~|&)[a*()"'\\ \n]{0,3}|[+-](get|select|select\|[01 )]|config|config\|get|module|arset|arset\|a|@array|@read|@slow|@admin|@all)|db=[0-3,]{1,3}|(all|reset)(keys|channels|dbs)"#;
    prop_oneof![
        4 => of_selector,
        1 => prop::collection::vec(of_selector, 0..4).prop_map(|rules| format!("({})", rules.join(" "))),
        1 => "on|off|nopass|resetpass|[<>][a ]?|skip-sanitize-payload|.{0,3}",
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn any_user_round_trips_through_an_acl_file(rules in prop::collection::vec(rule(), 0..16)) {
        let take = |user: User, rule: &String| user.clone().with([rule.as_bytes()], DefaultChannels::None).unwrap_or(user);
        let mut users = Users::new(Some(b"secret"));
        users.put(rules.iter().fold(user(""), take));
        let file = users.to_file();
        let read = Users::new(None).with_file("f", &file, DefaultChannels::All);
        prop_assert!(read == Ok(users), "{}", file.escape_ascii());
    }

    #[test]
    fn any_acl_file_is_rejected_or_round_trips(lines in prop::collection::vec(prop::collection::vec(rule(), 0..4), 0..3), tail: Vec<u8>) {
        let lines = lines.iter().map(|rules| format!("user {}\n", rules.join(" ")));
        let text = [lines.collect::<String>().as_bytes(), b"user z ~", &tail].concat();
        if let Ok(users) = Users::new(None).with_file("f", &text, DefaultChannels::None) {
            prop_assert!(Users::new(None).with_file("f", &users.to_file(), DefaultChannels::None) == Ok(users));
        }
    }
}
