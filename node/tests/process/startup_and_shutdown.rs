//! Startup with redis-server's command line and configuration syntax, and clean shutdown.

use std::fs;
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::process::{Command, Output, Stdio};

use crate::common::node::{Process, TemporaryDirectory, ringfort_binary};
use crate::common::ports::free_port;
use crate::common::{Client, Node, Reply, Start, eventually};

/// Runs the server binary under test with `arguments` until it exits, and returns its exit status
/// and output.
fn run(arguments: &[&str]) -> Output {
    Command::new(ringfort_binary())
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .expect("run the binary")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn config(client: &mut Client, name: &str) -> String {
    client.call(&["CONFIG", "GET", name]).field(name).text()
}

#[test]
fn startup_logs_the_lines_that_supervisors_wait_for() {
    let mut node = Node::ringfort(2);
    let log = node.log();
    assert!(log.contains(&format!("PID: {}", node.pid())), "{log}");
    assert!(log.contains("Server initialized"), "{log}");
    let (initialized, ready) =
        (log.find("Server initialized"), log.find("Ready to accept connections"));
    assert!(initialized < ready, "{log}");
    assert!(log.contains(&format!("{}", node.port())), "{log}");
    assert!(log.contains("Ready to accept connections tcp"), "{log}");
    assert!(node.is_running());
}

#[test]
fn version_and_help_are_printed() {
    let output = run(&["--version"]);
    // Tools treat the first version number in the output as the Redis version.
    let version = text(&output.stdout);
    let version = version.split_once(" v=").map(|(_, behind)| behind);
    assert!(version.is_some_and(|version| version.starts_with("7.")), "{output:?}");
    let output = run(&["--help"]);
    let said = text(&output.stdout) + &text(&output.stderr);
    assert!(said.contains("Usage:") && said.contains("redis.conf"), "{said}");
}

#[test]
fn configuration_files_are_read_as_redis_reads_them() {
    let directory = TemporaryDirectory::new();
    let write = |name: &str, text: &str| {
        let path = directory.path().join(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    write("part-1.conf", "maxmemory-samples 7\n");
    write("part-2.conf", "timeout 77\nhz 20\n");
    let included = write("included.conf", "maxclients 123\n");
    let text = format!(
        "# a comment\n\nsave \"\"\nsave 900 1\nsave 60 100\n   maxmemory   \"64mb\"  \nMAXMEMORY-POLICY allkeys-lru\nproc-title-template 'a b'\n\
         include {included}\ninclude {}/part-*.conf\nslowlog-max-len 16\n\
         client-output-buffer-limit normal 1mb 512kb 10\nclient-output-buffer-limit pubsub 2mb 0 0\n\
         notify-keyspace-events \"\"\nrequirepass \"pass \\x41 word\"\ntcp-keepalive 0\nhz 30\r\n",
        directory.path().display()
    );
    let node =
        Start::ringfort(2).configuration(&text).option("--slowlog-log-slower-than", "5").node();
    let mut client = node.connect();
    assert_eq!(client.run("AUTH \"pass A word\""), Reply::ok());
    let expected = [
        ("maxmemory", "67108864"),
        ("maxmemory-policy", "allkeys-lru"),
        ("maxclients", "123"),
        ("maxmemory-samples", "7"),
        ("timeout", "77"),
        ("hz", "30"),
        ("slowlog-max-len", "16"),
        ("slowlog-log-slower-than", "5"),
        ("notify-keyspace-events", ""),
        ("tcp-keepalive", "0"),
        ("save", "900 1 60 100"),
        ("databases", "16"),
        ("proto-max-bulk-len", "536870912"),
    ];
    for (name, value) in expected {
        assert_eq!(config(&mut client, name), value, "{name}");
    }
    let limits = config(&mut client, "client-output-buffer-limit");
    assert!(limits.starts_with("normal 1048576 524288 10 "), "{limits}");
    assert!(limits.ends_with(" pubsub 2097152 0 0"), "{limits}");
}

#[test]
fn command_line_options_are_accepted_in_every_form() {
    let node = Start::ringfort(2)
        .words(&[
            "--maxmemory 700mb",
            "--maxmemory-policy",
            "volatile-ttl",
            "--save",
            "",
            "--timeout",
            "5",
        ])
        .words(&[
            "--client-output-buffer-limit",
            "normal",
            "1",
            "2",
            "3",
            "--appendonly",
            "no",
            "--databases",
            "4",
        ])
        .node();
    let mut client = node.connect();
    assert_eq!(config(&mut client, "maxmemory"), (700 << 20).to_string());
    assert_eq!(config(&mut client, "maxmemory-policy"), "volatile-ttl");
    assert_eq!(config(&mut client, "save"), "");
    assert_eq!(config(&mut client, "timeout"), "5");
    assert!(config(&mut client, "client-output-buffer-limit").starts_with("normal 1 2 3 "));
    assert_eq!(client.run("SELECT 3"), Reply::ok());
    assert_eq!(client.run("SELECT 4").error(), "ERR DB index is out of range");
}

#[test]
fn the_configuration_may_come_through_standard_input() {
    let port = free_port();
    let directory = TemporaryDirectory::new();
    let text =
        format!("port {port}\ndir {}\nmaxmemory 5mb\nsave \"\"\n", directory.path().display());
    let file = directory.path().join("input");
    fs::write(&file, text).unwrap();
    let script = format!("exec {} - --timeout 9 < {}", ringfort_binary().display(), file.display());
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]);
    let mut process = Process::spawn(shell);
    assert!(process.wait_for_log("Ready to accept connections"), "{}", process.log());
    let mut client = Client::connect(([127, 0, 0, 1], port).into());
    assert_eq!(config(&mut client, "maxmemory"), "5242880");
    assert_eq!(config(&mut client, "timeout"), "9");
}

#[test]
fn a_bad_configuration_is_an_error_with_its_line() {
    let directory = TemporaryDirectory::new();
    let path = directory.path().join("bad.conf");
    let name = path.display().to_string();
    let lines = [
        "nosuchdirective 1",
        "port abc",
        "port 65536",
        "maxmemory 1xb",
        "maxmemory-policy nosuch",
        "loglevel loud",
        "databases 0",
        "timeout -1",
        "timeout",
        "timeout 1 2",
        "client-output-buffer-limit normal 1",
        "client-output-buffer-limit nosuch 1 1 1",
        "appendonly perhaps",
        "save 1",
        "save x 1",
        "requirepass \"unbalanced",
        "unixsocketperm 999",
        "notify-keyspace-events Q",
        "include /nosuch/directory/file.conf",
        "dir /nosuch/directory",
    ];
    for line in lines {
        fs::write(&path, format!("# the first line\nhz 10\n{line}\ntcp-backlog 100\n")).unwrap();
        let output = run(&[&name]);
        let said = text(&output.stderr) + &text(&output.stdout);
        assert_eq!(output.status.code(), Some(1), "{line}: {said}");
        if line.starts_with("include") {
            assert!(said.contains("/nosuch/directory/file.conf"), "{said}");
            continue;
        }
        assert!(text(&output.stderr).contains("FATAL CONFIG FILE ERROR"), "{line}: {said}");
        assert!(
            said.contains("at line 3") && said.contains(&format!(">>> '{line}'")),
            "{line}: {said}"
        );
    }
    let missing = run(&[&directory.path().join("nosuch.conf").display().to_string()]);
    assert_eq!(missing.status.code(), Some(1));
    let said = text(&missing.stderr) + &text(&missing.stdout);
    assert!(said.contains("nosuch.conf"), "{said}");
    let option = run(&["--nosuchoption", "1"]);
    assert_eq!(option.status.code(), Some(1));
    assert!(text(&option.stderr).contains("FATAL CONFIG FILE ERROR"), "{option:?}");
}

/// Regression: Redis Stack's packages load a module that Ringfort lacks, whether or not it is used.
#[test]
fn a_missing_module_stops_startup_only_if_a_key_needs_it() {
    let start = || Start::ringfort(1).configuration("loadmodule /lib/redisgears.so\n");
    let log = start().node().log();
    assert!(log.contains("The module /lib/redisgears.so is not loaded"), "{log}");

    let rdb = b"REDIS0010\x07\x07sensors\x81\xbd\xe7\x2d\xa2\xbb\x1e\xb4\x00";
    let (status, log) = start().with_file("dump.rdb", rdb).refused();
    assert!(!status.success(), "{log}");
    assert!(log.contains("key \"sensors\": value of the module type 'vectorset'"), "{log}");
}

#[test]
fn port_in_use_stops_startup() {
    let node = Node::ringfort(2);
    let directory = TemporaryDirectory::new();
    let path = directory.path().display().to_string();
    let output = run(&["--port", &node.port().to_string(), "--dir", &path, "--save", ""]);
    let said = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("Failed listening on port"), "{said}");
    assert_eq!(node.connect().run("PING"), Reply::Simple("PONG".into()));
}

#[test]
fn a_node_that_would_listen_nowhere_does_not_start() {
    let output = run(&["--port", "0", "--save", ""]);
    let said = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("Configured to not listen anywhere, exiting."), "{said}");
}

/// Regression: a restart right after a kill must not fail with "Address already in use". The kernel
/// closes the old sockets a few milliseconds after the process exits.
#[test]
fn a_killed_node_can_be_started_again_at_once() {
    let mut node = Start::ringfort(4).node();
    for _ in 0..8 {
        let clients: Vec<Client> = (0..20).map(|_| node.connect()).collect();
        node.signal(9);
        node.wait();
        drop(clients);
        node.restart_without_retry();
    }
}

/// Regression: CONFIG SET must be able to change `port` and `bind` at runtime. If the new address
/// cannot be bound, it fails and the old listeners stay.
#[test]
fn port_and_addresses_can_be_changed() {
    let node = Start::ringfort(2).option("--bind", "*").node();
    let mut client = node.connect();
    let taken = Node::ringfort(1);
    let refused = client.call(&["CONFIG", "SET", "port", &taken.port().to_string()]);
    assert_eq!(
        refused.error(),
        "ERR CONFIG SET failed (possibly related to argument 'port') - Unable to listen on this port. Check server logs."
    );
    // No machine has an address in TEST-NET-1.
    let refused = client.run("CONFIG SET bind 192.0.2.1");
    assert_eq!(
        refused.error(),
        "ERR CONFIG SET failed (possibly related to argument 'bind') - Failed to bind to specified addresses."
    );
    assert_eq!(config(&mut client, "port"), node.port().to_string());
    let listens = |host: &str, port: u16| TcpStream::connect((host, port)).is_ok();
    assert!(listens("127.0.0.2", node.port()));

    // The old wildcard address includes the new one.
    assert_eq!(client.run("CONFIG SET bind 127.0.0.1"), Reply::ok());
    eventually("the node listens on one address only", || {
        (!listens("127.0.0.2", node.port())).then_some(())
    });
    assert_eq!(node.connect().run("PING"), Reply::Simple("PONG".into()));

    let port = free_port();
    assert_eq!(client.call(&["CONFIG", "SET", "port", &port.to_string()]), Reply::ok());
    assert!(listens("127.0.0.1", port));
    eventually("the old port is closed", || (!listens("127.0.0.1", node.port())).then_some(()));
    // Existing connections stay open and can revert the change.
    let back = ["CONFIG", "SET", "port", &node.port().to_string(), "bind", "*"];
    assert_eq!(client.call(&back), Reply::ok());
    assert!(listens("127.0.0.2", node.port()));
}

/// Regression: the Valkey-specific directives in Valkey's stock configuration must not stop
/// startup.
#[test]
fn valkey_directives_are_accepted() {
    let text = "primaryauth secret\ncommandlog-execution-slower-than 5000\ndual-channel-replication-enabled no\n\
                commandlog-large-reply-max-len 128\nrdb-version-check strict\nhide-user-data-from-log yes\n";
    let node = Start::ringfort(2).configuration(text).node();
    let mut client = node.connect();
    assert_eq!(config(&mut client, "masterauth"), "secret");
    assert_eq!(config(&mut client, "slowlog-log-slower-than"), "5000");
    let log = node.log();
    let warning = log.lines().find(|line| line.contains("without effect")).unwrap_or_default();
    assert!(warning.contains("rdb-version-check"), "{log}");
}

/// Regression: if a worker's driver fails, the whole process must exit instead of running without
/// that worker.
#[test]
fn node_exits_when_a_worker_fails() {
    for worker in ["0", "1", "2"] {
        let mut node = Start::ringfort(3).node();
        node.connect().send_command(&["DEBUG", "LOSE-RING", worker]);
        assert_eq!(node.wait().code(), Some(1));
        let log = node.log();
        assert!(log.contains(&format!("Worker {worker} stopped: ")), "{log}");
    }
}

#[test]
fn a_rewritten_configuration_starts_the_same_node() {
    let text = "# keep this comment\nmaxmemory 10mb\n\nhz 10\n# and this\n";
    let mut node = Start::ringfort(2).configuration(text).node();
    let mut client = node.connect();
    let settings = [
        ("maxmemory", "20971520"),
        ("timeout", "7"),
        ("requirepass", "with \"quotes\" and \\"),
        ("maxmemory-policy", "allkeys-lfu"),
        (
            "client-output-buffer-limit",
            "normal 1048576 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
        ),
        ("save", "3600 1"),
        ("notify-keyspace-events", "AKE"),
    ];
    for (name, value) in settings {
        assert_eq!(client.call(&["CONFIG", "SET", name, value]), Reply::ok(), "{name}");
    }
    assert_eq!(client.run("CONFIG REWRITE"), Reply::ok());
    let written = fs::read_to_string(node.directory().join("redis.conf")).unwrap();
    assert!(written.starts_with("# keep this comment\n"), "{written}");
    assert!(written.contains("\n# and this\n") && written.contains("\ntimeout 7\n"), "{written}");
    assert_eq!(
        written.lines().filter(|line| line.starts_with("maxmemory ")).count(),
        1,
        "{written}"
    );
    // A second rewrite changes nothing.
    assert_eq!(client.run("CONFIG REWRITE"), Reply::ok());
    let again = fs::read_to_string(node.directory().join("redis.conf")).unwrap();
    assert_eq!(again.trim_end(), written.trim_end());
    // Keep the old node's directory, because the rewritten file refers to it.
    node.signal(15);
    assert_eq!(node.wait().code(), Some(0));

    let again = Start::ringfort(2).configuration(&written).node();
    let mut client = again.connect();
    assert_eq!(client.call(&["AUTH", settings[2].1]), Reply::ok());
    for (name, value) in settings {
        assert_eq!(config(&mut client, name), value, "{name}");
    }
}

#[test]
fn shutdown_exits_and_removes_pid_file_and_socket() {
    for words in [&["SHUTDOWN"][..], &["SHUTDOWN", "NOSAVE"], &["SHUTDOWN", "NOW", "FORCE"]] {
        let directory = TemporaryDirectory::new();
        let (pidfile, socket) =
            (directory.path().join("node.pid"), directory.path().join("node.sock"));
        let mut node = Start::ringfort(2)
            .option("--pidfile", pidfile.to_str().unwrap())
            .option("--unixsocket", socket.to_str().unwrap())
            .node();
        let pid = fs::read_to_string(&pidfile).expect("read the PID file");
        assert_eq!(pid.trim(), node.pid().to_string());
        let (mut client, mut other) = (node.connect(), node.connect());
        client.send_command(words);
        assert_eq!(client.read_to_close(), b"");
        assert_eq!(other.read_to_close(), b"");
        assert_eq!(node.wait().code(), Some(0), "{words:?}\n{}", node.log());
        assert!(!pidfile.exists() && !socket.exists(), "{words:?} left files");
    }
}

#[test]
fn signals_shut_down_cleanly() {
    for signal in [15, 2] {
        let mut node = Node::ringfort(4);
        let mut clients: Vec<Client> = (0..8).map(|_| node.connect()).collect();
        for client in &mut clients {
            client.run("SET a 1");
        }
        node.signal(signal);
        assert_eq!(node.wait().code(), Some(0), "signal {signal}\n{}", node.log());
        for mut client in clients {
            assert_eq!(client.read_to_close(), b"");
        }
    }
}

/// Kills the process with this PID on drop.
struct Reaper(String);

impl Drop for Reaper {
    fn drop(&mut self) {
        let _ =
            Command::new("sh").args(["-c", &format!("kill -9 {} 2>/dev/null", self.0)]).status();
    }
}

/// Starts a server with the command-line `arguments`, which must make it daemonize, on `port` and
/// with its files in `directory`. Checks its PID file and log, runs a command, and shuts it down.
fn check_daemon(port: u16, arguments: &[&str], directory: &TemporaryDirectory) {
    let path = |name: &str| directory.path().join(name).display().to_string();
    let (pidfile, logfile) = (path("daemon.pid"), path("daemon.log"));
    let port_text = port.to_string();
    let mut all = arguments.to_vec();
    all.extend(["--port", &port_text, "--pidfile", &pidfile, "--logfile", &logfile, "--dir"]);
    let place = directory.path().display().to_string();
    all.push(&place);
    let output = run(&all);
    assert_eq!(output.status.code(), Some(0), "the parent process exits successfully: {output:?}");
    let pid = eventually("the PID file exists", || {
        fs::read_to_string(&pidfile).ok().filter(|text| text.ends_with('\n'))
    });
    let pid = pid.trim().to_owned();
    let reaper = Reaper(pid.clone());
    eventually("the log says it is ready", || {
        fs::read_to_string(&logfile).ok().filter(|log| log.contains("Ready to accept connections"))
    });
    let mut client = Client::connect(([127, 0, 0, 1], port).into());
    assert_eq!(crate::common::node::info_field(&mut client, "process_id"), pid);
    assert_eq!(client.run("SET a 1"), Reply::ok());
    client.send_command(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(client.read_to_close(), b"");
    eventually("the daemon is gone", || {
        (!fs::exists(format!("/proc/{pid}/cwd")).unwrap_or(false)).then_some(())
    });
    std::mem::forget(reaper);
}

#[test]
fn a_daemon_goes_to_the_background() {
    let directory = TemporaryDirectory::new();
    check_daemon(free_port(), &["--daemonize", "yes", "--save", ""], &directory);
}

/// A daemonized server under test: its port, a connection to it, and a guard that kills it by PID
/// if the test fails.
struct Daemon {
    port: u16,
    client: Client,
    reaper: Reaper,
}

/// Starts a daemon with the command-line arguments `words`, and asserts that it accepts connections
/// as soon as the start command returns.
fn start_daemon(words: &[&str], directory: &TemporaryDirectory) -> Daemon {
    let port = free_port();
    let place = directory.path().display().to_string();
    let port_text = port.to_string();
    let output =
        run(&[words, &["--port", &port_text, "--dir", &place, "--daemonize", "yes"]].concat());
    assert_eq!(output.status.code(), Some(0), "{words:?}: {output:?}");
    let connected = Client::try_connect(([127, 0, 0, 1], port).into());
    let mut client = connected.unwrap_or_else(|error| panic!("{words:?}: {error}"));
    let pid = crate::common::node::info_field(&mut client, "process_id");
    Daemon { port, client, reaper: Reaper(pid) }
}

impl Daemon {
    /// Sends SHUTDOWN and returns as soon as the daemon closes the connection.
    fn shut_down(&mut self) {
        self.client.send_command(&["SHUTDOWN", "NOSAVE"]);
        assert_eq!(self.client.read_to_close(), b"");
    }

    fn wait(self) {
        let place = format!("/proc/{}/cwd", self.reaper.0);
        eventually("the daemon is gone", || (!fs::exists(&place).unwrap_or(false)).then_some(()));
        std::mem::forget(self.reaper);
    }
}

fn fill(client: &mut Client, keys: usize) {
    let script = "for key = 1, ARGV[1] do redis.call('SET', 'key:' .. key, 'v') end";
    let reply = client.call(&["EVAL", script, "0", &keys.to_string()]);
    assert!(!reply.is_error(), "{reply:?}");
}

/// Regression: with `daemonize yes`, the start command must return only once the node serves
/// clients. Otherwise the next commands of a setup script fail, which can lose data when the script
/// sets up replication.
#[test]
fn a_daemon_serves_clients_when_its_start_returns() {
    let node = Start::ringfort(1).node();
    let mut client = node.connect();
    fill(&mut client, 200_000);
    assert_eq!(client.run("SAVE"), Reply::ok());
    let directory = TemporaryDirectory::new();
    fs::copy(node.directory().join("dump.rdb"), directory.path().join("dump.rdb")).unwrap();

    // The RDB is already loaded.
    let mut daemon = start_daemon(&["--shards", "2"], &directory);
    assert_eq!(daemon.client.run("GET key:200000"), Reply::bulk("v"));

    let backend = format!("127.0.0.1:{}", daemon.port);
    let mut proxy = start_daemon(&["proxy", "--backend", "group", "0", &backend], &directory);
    assert_eq!(proxy.client.run("GET key:1"), Reply::bulk("v"));

    let file = directory.path().join("sentinel.conf");
    fs::write(&file, format!("sentinel monitor main 127.0.0.1 {} 1\n", daemon.port)).unwrap();
    let mut sentinel = start_daemon(&[file.to_str().unwrap(), "--sentinel"], &directory);
    let known = sentinel.client.run("SENTINEL GET-MASTER-ADDR-BY-NAME main");
    assert_eq!(known.texts(), ["127.0.0.1".to_owned(), daemon.port.to_string()]);

    for mut one in [sentinel, proxy, daemon] {
        one.shut_down();
        one.wait();
    }
}

/// Regression: if the daemon fails to start, the start command must exit with status 1 and print
/// the reason.
#[test]
fn failed_daemon_startup_exits_with_an_error() {
    let directory = TemporaryDirectory::new();
    let place = directory.path().display().to_string();
    let node = Node::ringfort(1);
    let fails = |port: u16, why: &str| {
        let output = run(&["--port", &port.to_string(), "--dir", &place, "--daemonize", "yes"]);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(text(&output.stderr).contains(why), "{output:?}");
    };
    fails(node.port(), "Failed listening on port");
    // This failure happens after the daemon has started listening and replying LOADING.
    fs::write(directory.path().join("dump.rdb"), "REDIS0010 and then nothing that we know")
        .unwrap();
    fails(free_port(), "Fatal error loading the DB");
}

/// Regression: a node that exits slowly must not delete the PID file and socket of a successor that
/// has already started.
#[test]
fn exiting_node_leaves_its_successors_files() {
    let directory = TemporaryDirectory::new();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let (pidfile, socket) = (path("node.pid"), path("node.sock"));
    let words = ["--pidfile", &pidfile, "--unixsocket", &socket];
    let mut old = start_daemon(&words, &directory);
    fill(&mut old.client, 300_000);
    old.shut_down();
    let mut new = start_daemon(&words, &directory);
    old.wait();
    assert_eq!(fs::read_to_string(&pidfile).unwrap().trim_end(), new.reaper.0);
    assert_eq!(Client::connect_unix(socket.as_ref()).run("PING"), Reply::Simple("PONG".into()));
    new.shut_down();
    new.wait();
    assert!(!fs::exists(&pidfile).unwrap() && !fs::exists(&socket).unwrap());
}

#[test]
#[ignore = "needs root: make test-shipping"]
fn the_stock_configuration_of_debian_starts_a_node() {
    let stock = fs::read_to_string("/etc/redis/redis.conf").expect("read Debian's redis.conf");
    assert!(stock.contains("daemonize yes"));
    // The file is copied unchanged. Command-line options override the port, files and directory.
    let directory = TemporaryDirectory::new();
    let copy = directory.path().join("redis.conf");
    fs::write(&copy, stock).unwrap();
    check_daemon(free_port(), &[copy.to_str().unwrap()], &directory);
}

#[test]
fn the_log_goes_to_its_file() {
    let directory = TemporaryDirectory::new();
    let logfile = directory.path().join("node.log");
    let port = free_port().to_string();
    let mut command = Command::new(ringfort_binary());
    command
        .args(["--port", &port, "--save", "", "--logfile"])
        .arg(&logfile)
        .arg("--dir")
        .arg(directory.path());
    let mut process = Process::spawn(command);
    eventually("the log file says it is ready", || {
        assert!(process.is_running(), "{}", process.log());
        fs::read_to_string(&logfile).ok().filter(|log| log.contains("Ready to accept connections"))
    });
    assert!(!process.log().contains("Ready to accept"), "{}", process.log());
    process.signal(15);
    assert_eq!(process.wait().code(), Some(0));
}

#[test]
fn a_supervisor_is_notified() {
    let directory = TemporaryDirectory::new();
    let address = directory.path().join("notify");
    let socket = UnixDatagram::bind(&address).unwrap();
    socket.set_read_timeout(Some(crate::common::node::DEADLINE)).unwrap();
    let mut command = Command::new(ringfort_binary());
    command.env("NOTIFY_SOCKET", &address).arg("--dir").arg(directory.path());
    command.args(["--port", &free_port().to_string(), "--save", "", "--supervised", "systemd"]);
    let process = Process::spawn(command);
    let mut told = String::new();
    let mut buffer = [0; 4096];
    while !told.contains("READY=1") {
        let count = socket
            .recv(&mut buffer)
            .unwrap_or_else(|error| panic!("{error}\n{told}\n{}", process.log()));
        told.push_str(&text(&buffer[..count]));
    }
}

#[test]
fn a_node_may_listen_on_a_unix_socket_alone() {
    let directory = TemporaryDirectory::new();
    let path = directory.path().join("only.sock");
    let mut command = Command::new(ringfort_binary());
    command
        .args(["--port", "0", "--save", "", "--unixsocket"])
        .arg(&path)
        .arg("--dir")
        .arg(directory.path());
    let mut process = Process::spawn(command);
    assert!(process.wait_for_log("eady to accept connections"), "{}", process.log());
    let mut client = Client::connect_unix(&path);
    assert_eq!(client.run("PING"), Reply::Simple("PONG".into()));
    process.signal(15);
    assert_eq!(process.wait().code(), Some(0));
}

/// Regression: the log must warn if an AOF exists but is not loaded.
#[test]
fn ignored_aof_is_logged() {
    let start = Start::ringfort(1).with_file("appendonly.aof", b"*1\r\n$4\r\nPING\r\n");
    let node = start.node_after_log_line("appendonly.aof is not loaded");
    assert_eq!(node.connect().run("DBSIZE"), Reply::Integer(0));
}
