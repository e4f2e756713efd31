"""Follows one procedure of the manual under writes, and fails if an acknowledged write is lost.

Argument: a name from PROCEDURES. Run it in an empty directory and in new network and PID
namespaces, with `ringfort` on PATH: it uses fixed ports, and leaves its servers running.

The commands come from the manual. A procedure's shell block runs as it is written. For a procedure
in prose, the test must name every code span of the text, in order.
"""

import base64
import itertools
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
import urllib.request
from pathlib import Path

import redis

DOCS = Path(__file__).resolve().parents[3] / "docs"
HOST = "127.0.0.1"
PASSWORD = "secret"
TIMEOUT = 90
REDIS, RINGFORT = "redis-server", "ringfort"
AUTH = f"masterauth {PASSWORD}"
# The failure timeout is long, so that a loaded machine causes no unplanned failover.
DOWN_AFTER = 60000
# The barrier keeps a spare replica in its shard.
CLUSTER = (
    AUTH,
    "cluster-enabled yes",
    f"cluster-node-timeout {DOWN_AFTER}",
    "cluster-migration-barrier 9",
)
# One key in each third of the hash slots.
KEYS = ("{b}writes", "{c}writes", "{a}writes")
TLS_FILES = {"tls-cert-file": "node.crt", "tls-key-file": "node.key", "tls-ca-cert-file": "ca.crt"}


def wait(event, condition):
    """Returns the first true result of `condition`. An error from a server counts as false."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            result = condition()
        except redis.RedisError as error:
            result = error
        else:
            if result:
                return result
        assert time.monotonic() < deadline, f"timed out waiting for {event}: {result!r}"
        time.sleep(0.05)


def shell(script):
    """Runs shell code of the manual. A line that ends with `# → text` must print that text."""
    check = r'out=$(\1); echo "$out"; [[ $out == *"\2"* ]] || { echo "wanted: \2"; exit 1; }'
    script = re.sub(r"(?m)^(.*?) *# → (.*)$", check, script)
    environment = {**os.environ, "REDISCLI_AUTH": PASSWORD}
    subprocess.run(["bash", "-ec", script], env=environment, check=True, timeout=TIMEOUT)


def section(page, heading):
    """Returns the text between a heading of the manual and the next one."""
    parts = re.split(r"(?m)^#+ (.*)\n", (DOCS / page).read_text(encoding="utf-8"))
    return dict(zip(parts[1::2], parts[2::2]))[heading]


def blocks(page, heading, language="sh"):
    return re.findall(rf"(?s)```{language}\n(.*?)```", section(page, heading))


def lines_from(script, prefix):
    """Skips an example's setup, which ends before the first line that starts with `prefix`."""
    return script[script.index(f"\n{prefix}") :]


def exchange(text, first, second):
    """Exchanges the ports of two nodes in `text`."""
    ports = {str(first.port): str(second.port), str(second.port): str(first.port)}
    return re.sub("|".join(ports), lambda match: ports[match[0]], text)


class Steps:
    """The code spans of a procedure in prose, from the text `start` on."""

    def __init__(self, page, heading, start=""):
        prose = "".join(section(page, heading).split("```")[::2])
        self.spans = re.findall(r"`([^`]+)`", prose[prose.index(start) :])

    def __enter__(self):
        return self

    def __exit__(self, error, *_):
        assert error or not self.spans, f"the manual has untested steps: {self.spans}"

    def __call__(self, *expected):
        """Checks that these spans come next, and returns the first."""
        found, self.spans = self.spans[: len(expected)], self.spans[len(expected) :]
        assert found == list(expected), f"the manual has {found}, but the test has {expected}"
        return found[0]


class Server:
    """A process whose directory is named after its port, and has its configuration file."""

    def __init__(self, program, port, lines, options=()):
        self.program, self.port, self.options = program, port, options
        self.directory = Path(str(port)).resolve()
        self.directory.mkdir()
        self.file = self.directory / "node.conf"
        common = [f"port {port}", f"bind {HOST}", f"requirepass {PASSWORD}"]
        self.file.write_text("\n".join([*common, *lines, ""]))
        self.tls = {}
        self.start()

    def connect(self):
        address = {"host": HOST, "port": self.port, **self.tls}
        kind = redis.SSLConnection if self.tls else redis.Connection
        return kind(**address, password=PASSWORD, socket_timeout=TIMEOUT, decode_responses=True)

    def __call__(self, command, *arguments):
        connection = self.connect()
        try:
            connection.send_command(*command.split(), *arguments)
            return connection.read_response()
        finally:
            connection.disconnect()

    def info(self, name="replication"):
        return dict(line.split(":", 1) for line in self("INFO", name).splitlines() if ":" in line)

    def wait_for(self, field):
        """Waits until INFO replication has `field`, which is `name:value`."""
        wait(f"{field} on {self.port}", lambda: field in self("INFO replication").splitlines())

    def start(self):
        with open(self.directory / "output.log", "a") as log:
            command = [self.program, self.file, *self.options]
            self.process = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)
        wait(f"the startup of {self.port}", self.is_up)

    def is_up(self):
        assert self.process.poll() is None, f"{self.port} has exited"
        return self.info("persistence").get("loading") != "1"

    def stop(self):
        self.process.terminate()
        assert self.process.wait(TIMEOUT) == 0

    def restart(self):
        self.stop()
        self.start()

    def follows(self, primary):
        def is_linked():
            info = self.info()
            port = str(primary.tls.get("port", primary.port))
            return (info.get("master_port"), info.get("master_link_status")) == (port, "up")

        wait(f"{self.port} to follow {primary.port}", is_linked)

    def is_primary(self):
        return self.info()["role"] == "master"


def node(program, port, *lines):
    return Server(program, port, ["repl-diskless-sync-delay 0", *lines])


def replica(program, port, primary, *lines):
    server = node(program, port, AUTH, f"replicaof {HOST} {primary.port}", *lines)
    server.follows(primary)
    wait(f"{port} to be online", lambda: f"port={port},state=online" in primary("INFO replication"))
    return server


class Writers:
    """One client per node, which keeps its connection and reconnects only to the same node.

    So every node that accepts a write gets one, even after its primary's role has moved on.
    """

    def __init__(self, servers, keys=KEYS[:1]):
        self.servers, self.keys = servers, keys
        self.numbers = itertools.count()
        self.acknowledged = []
        self.start()

    def start(self):
        self.stopping = threading.Event()
        self.threads = [
            threading.Thread(target=self.write, args=[server], daemon=True)
            for server in self.servers
        ]
        for thread in self.threads:
            thread.start()
        self.progress()

    def write(self, server):
        connection = server.connect()
        commands = [["SADD"], ["EVAL", "return redis.call('SADD', KEYS[1], ARGV[1])", 1]]
        for command, key in itertools.cycle(itertools.product(commands, self.keys)):
            member = str(next(self.numbers))
            pause = 0.02
            try:
                connection.send_command(*command, key, member)
                connection.read_response()
                self.acknowledged.append((server, key, member))
                pause = 0.005
            except redis.ResponseError:
                pass
            except redis.RedisError:
                connection.disconnect()
                connection = server.connect()
            if self.stopping.wait(pause):
                return

    def progress(self, server=None):
        """Waits for ten more acknowledged writes, from `server` if it is given."""
        start = len(self.acknowledged)
        wait(
            "acknowledged writes",
            lambda: sum(server in (None, write[0]) for write in self.acknowledged[start:]) >= 10,
        )

    def stop(self):
        self.stopping.set()
        for thread in self.threads:
            thread.join()

    def verify(self, *primaries):
        """Checks that `primaries`, one for each key, accept writes and have lost none."""
        for primary in primaries:
            self.progress(primary)
        self.stop()
        stored = set()
        for key, primary in zip(self.keys, primaries, strict=True):
            stored.update(wait(key, lambda key=key, primary=primary: primary("SMEMBERS", key)))
        lost = sum(member not in stored for _, _, member in self.acknowledged)
        result = f"{lost} of {len(self.acknowledged)} acknowledged writes were lost"
        assert not lost, result
        print(result)


def restart_all(writers, primary, *replicas):
    """Restarts each node under writes, and checks that it keeps its role."""
    writers.progress(primary)
    for server in replicas:
        server.restart()
        assert not server.is_primary(), f"{server.port} has restarted as a primary"
        server.wait_for("master_link_status:up")
    primary.restart()
    assert primary.is_primary(), f"{primary.port} has restarted as a replica"
    writers.progress(primary)


def start_sentinels(program, primary, replicas):
    """Starts three sentinels for the group `name`, and waits until they know every node."""
    lines = [
        f"sentinel monitor name {HOST} {primary.port} 2",
        f"sentinel auth-pass name {PASSWORD}",
        f"sentinel down-after-milliseconds name {DOWN_AFTER}",
    ]
    sentinels = [Server(program, port, lines, ["--sentinel"]) for port in (26379, 26380, 26381)]
    if program == REDIS:
        for sentinel in sentinels:
            # Shortens the waits, and keeps a loaded machine from causing TILT mode.
            sentinel("SENTINEL DEBUG info-period 500 tilt-trigger", DOWN_AFTER)
        # The leader demotes an old primary sooner. The others keep their time to hear from it.
        sentinels[0]("SENTINEL DEBUG publish-period 500")
    for sentinel in sentinels:
        wait_for_discovery(sentinel, replicas)
    return sentinels


def entries(reply):
    """Converts a sentinel's list of nodes into a dictionary of their fields by port."""
    rows = [dict(zip(row[::2], row[1::2])) for row in reply]
    return {int(row["port"]): row for row in rows}


def wait_for_discovery(sentinel, replicas):
    def is_complete():
        known = entries(sentinel("SENTINEL REPLICAS name"))
        linked = {port for port, row in known.items() if row["master-link-status"] == "ok"}
        peers = entries(sentinel("SENTINEL SENTINELS name")).values()
        connected = sum(row["flags"] == "sentinel" for row in peers)
        return connected == 2 and linked >= {server.port for server in replicas}

    wait(f"sentinel {sentinel.port} to discover the group", is_complete)


def wait_for_sentinels(sentinels, primary):
    def knows(sentinel):
        row = entries([sentinel("SENTINEL MASTER name")]).get(primary.port)
        return row and row["flags"] == "master"

    wait(f"the sentinels to announce {primary.port}", lambda: all(map(knows, sentinels)))


def start_cluster(program, ports):
    """Starts three primaries in the order of KEYS, and a replica of the first."""
    servers = [node(program, port, *CLUSTER) for port in ports]
    for index, server in enumerate(servers[:3]):
        server("CLUSTER ADDSLOTSRANGE", index * 16384 // 3, (index + 1) * 16384 // 3 - 1)
        server("CLUSTER SET-CONFIG-EPOCH", index + 1)
    for first, second in itertools.combinations(servers, 2):
        first("CLUSTER MEET", HOST, second.port)
    wait("a replica", lambda: servers[3]("CLUSTER REPLICATE", servers[0]("CLUSTER MYID")))
    servers[3].follows(servers[0])
    wait_for_cluster(servers)
    return servers


def wait_for_cluster(servers):
    """Waits until all nodes are connected to each other, and agree on the roles."""

    def view(server):
        rows = [line.split() for line in server("CLUSTER NODES").splitlines()]
        is_ready = "cluster_state:ok" in server("CLUSTER INFO") and len(rows) == len(servers)
        is_ready = is_ready and all(row[7] == "connected" for row in rows)
        return is_ready and frozenset((row[0], row[3], *row[8:]) for row in rows)

    def agree():
        views = set(map(view, servers))
        return len(views) == 1 and all(views)

    wait("the cluster to agree", agree)


def migrate_offline():
    """The old server does not save by itself, and has an older snapshot."""
    old = node(REDIS, 6390, 'save ""')
    copy = replica(REDIS, 6391, old)
    old("SET greeting hello")
    old("SAVE")
    Path("data").symlink_to(old.directory)
    writers = Writers([old, copy])
    script = lines_from(*blocks("migrating.md", "Offline migration"), "redis-cli")
    shell(script.replace(f"{RINGFORT} ", f"{RINGFORT} {old.file} "))
    copy.follows(old)
    writers.verify(old)


def migrate_standalone():
    """The old primary has no `masterauth`, and its older replica must not be promoted."""
    old = node(REDIS, 6361)
    copy = replica(REDIS, 6363, old)
    new = replica(RINGFORT, 6362, old)
    writers = Writers([old, copy, new])
    script = blocks("migrating.md", "Live migration of a standalone server")[-1]

    def resume():
        """Lets the successor lag until the other replica has caught up with the paused primary."""
        idle = r"(?s)role:master.*no-failover"
        wait("the failover to begin", lambda: not re.search(idle, old("INFO replication")))
        caught_up = r"(?s)role:slave|port=6363,state=online,offset=(\d+),.*master_repl_offset:\1\b"
        wait("the other replica", lambda: re.search(caught_up, old("INFO replication")))
        new.process.send_signal(signal.SIGCONT)

    # The script first waits for the successor's link, so the successor stops only after that.
    link_wait, rest = script.split("; done\n", 1)
    threading.Thread(target=resume, daemon=True).start()
    shell(f"{link_wait}; done\nkill -STOP {new.process.pid}\n{rest}")
    restart_all(writers, new, old, copy)
    # Going back.
    shell(exchange(script, old, new))
    restart_all(writers, old, new, copy)
    writers.verify(old)


def fail_over_with_redis_sentinels(sentinels, writers, old, new, other):
    sentinel = sentinels[0]
    with Steps("migrating.md", "Live migration under Sentinel") as step:
        other(step("CONFIG SET replica-priority 0"))
        listing, status = step("SENTINEL REPLICAS name"), step("ok")

        def is_listed():
            rows = entries(sentinel(listing))
            successor = rows.get(new.port, {})
            is_excluded = rows.get(other.port, {}).get("slave-priority") == "0"
            return is_excluded and successor.get("master-link-status") == status

        wait("the sentinel to list the replicas", is_listed)
        old(step("CONFIG SET min-replicas-to-write 99 min-replicas-max-lag 10"))
        field = step("master_repl_offset")
        offset = int(old.info()[field])
        wait("the replica to catch up", lambda: int(new.info()[field]) >= offset)
        failover = step("SENTINEL FAILOVER name")
        wait("the failover to begin", lambda: sentinel(failover))
        writers.progress(new)
        old.wait_for(step("master_link_status:up"))
        other("CONFIG SET replica-priority 100")
        old("CONFIG SET min-replicas-to-write 0")
        rewrite = step("CONFIG REWRITE")
        for server in (old, new, other):
            server(rewrite)
    wait_for_sentinels(sentinels, new)
    other.follows(new)


def migrate_sentinel():
    old = node(REDIS, 6361, AUTH)
    copy = replica(REDIS, 6363, old)
    new = replica(RINGFORT, 6362, old)
    sentinels = start_sentinels(REDIS, old, [copy, new])
    writers = Writers([old, copy, new])
    fail_over_with_redis_sentinels(sentinels, writers, old, new, copy)
    restart_all(writers, new, old, copy)
    # Going back.
    fail_over_with_redis_sentinels(sentinels, writers, new, old, copy)
    restart_all(writers, old, new, copy)
    writers.verify(old)


def migrate_cluster():
    old, second, third, copy = start_cluster(REDIS, [7100, 7102, 7103, 7104])
    new = node(RINGFORT, 7101, *CLUSTER)
    servers = [old, second, third, copy, new]
    writers = Writers(servers, KEYS)
    heading = "Live migration of a cluster"
    join, failover = blocks("migrating.md", heading)
    with Steps("migrating.md", heading) as step:
        step("CLUSTER NODES", "cluster-node-timeout")
        remove = step("redis-cli --cluster del-node")
    shell(lines_from(join, "id="))
    wait_for_cluster(servers)
    # The second round goes back.
    for script, primary, removed in [
        (failover, new, copy),
        (exchange(failover, old, new), old, new),
    ]:
        shell(script)
        writers.progress(primary)
        for server in set(servers) - {primary, second, third}:
            server.follows(primary)
        wait_for_cluster(servers)
        shell(f"{remove} {HOST}:{primary.port} {removed('CLUSTER MYID')}")
        servers.remove(removed)
    writers.verify(old, second, third)


def swap_roles():
    old = node(RINGFORT, 6371, AUTH)
    copy = replica(REDIS, 6373, old)
    new = replica(RINGFORT, 6372, old)
    writers = Writers([old, copy, new])
    shell(*blocks("replication.md", "Swapping roles"))
    restart_all(writers, new, old, copy)
    writers.verify(new)


def start_members(*lines):
    """Starts three nodes, and turns synchronous replication on under writes."""
    primary = node(RINGFORT, 6351, AUTH, *lines)
    members = [primary, *(replica(RINGFORT, port, primary, *lines) for port in (6352, 6353))]
    writers = Writers(members)
    set_sync_replicas(members, 1)
    primary.wait_for("quorum_connected_members:3")
    primary.wait_for("quorum_status:ok")
    for member in members:
        member.wait_for("quorum_members:3")
        member.wait_for("quorum_log_complete:1")
    writers.progress()
    return members, writers


def set_sync_replicas(members, count):
    with Steps("durability.md", "Turning it on and off") as step:
        setting, rewrite = step("CONFIG SET min-sync-replicas"), step("CONFIG REWRITE")
    for member in members:
        member(setting, count)
        member(rewrite)


def synchronous_failover():
    (old, new, other), writers = start_members()
    shell(blocks("durability.md", "Example")[1])
    old.process.wait(TIMEOUT)
    old.start()
    new.wait_for("quorum_connected_members:3")
    old.wait_for("quorum_log_complete:1")
    restart_all(writers, new, other, old)
    new.wait_for("quorum_status:ok")
    set_sync_replicas([new, other, old], 0)
    restart_all(writers, new, other, old)
    writers.verify(new)


def force_quorum():
    """All members crash, and cannot vote because they lack `appendfsync always`."""
    members, writers = start_members("appendonly yes")
    # The first to crash misses some writes, so the choice of the node matters.
    for member in reversed(members):
        member.process.kill()
        member.process.wait()
        if member is members[-1]:
            writers.progress()
    for member in members:
        member.start()
    with Steps("durability.md", "Recovering without a quorum", "\n1. ") as step:
        fields = step("quorum_log_term"), step("master_repl_offset")
        chosen = max(members, key=lambda member: [int(member.info()[name]) for name in fields])
        others = [member for member in members if member is not chosen]
        nominate = step("REPLICAOF NO ONE", "CLUSTER FAILOVER TAKEOVER")
        if not chosen.is_primary():
            chosen(nominate)
        chosen(step("QUORUM FORCE"))
        follow = step("REPLICAOF host port").replace("host port", f"{HOST} {chosen.port}")
        for member in others:
            member(follow)
        rewrite = step("CONFIG REWRITE")
        for member in members:
            member(rewrite)
    chosen.wait_for("quorum_connected_members:3")
    chosen.wait_for("quorum_status:ok")
    restart_all(writers, chosen, *others)
    writers.verify(chosen)


def force_quorum_under_sentinel():
    """As `force_quorum`, but the sentinels must first move to a replica."""
    members, writers = start_members("appendonly yes")
    sentinels = start_sentinels(RINGFORT, members[0], members[1:])
    writers.stop()
    offset = int(members[0].info()["master_repl_offset"])
    chosen = members[1]
    wait("the replica to catch up", lambda: int(chosen.info()["master_repl_offset"]) >= offset)
    # With every write in its AOF, this replica is a right choice.
    stored = {"aof_buffer_length:0", "aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"}
    wait("the replica's AOF", lambda: stored <= set(chosen("INFO persistence").splitlines()))
    for member in members:
        member.process.kill()
        member.process.wait()
    for member in members:
        member.start()
    others = [member for member in members if member is not chosen]

    def set_down_after(milliseconds):
        for sentinel in sentinels:
            sentinel("SENTINEL SET name down-after-milliseconds", milliseconds)

    with Steps("durability.md", "Recovering under Sentinel") as step:
        exclude = step("CONFIG SET replica-priority 0")
        for member in others:
            member(exclude)
        address = step("SENTINEL GET-MASTER-ADDR-BY-NAME name")
        set_down_after(1000)
        for sentinel in sentinels:
            wait("the chosen node", lambda s=sentinel: s(address)[1] == str(chosen.port))
        set_down_after(DOWN_AFTER)
        chosen(step("QUORUM FORCE"))
        chosen.wait_for("quorum_connected_members:3")
        rewrite = step("CONFIG REWRITE")
        for member in members:
            member("CONFIG SET replica-priority 100")
            member(rewrite)
    chosen.wait_for("quorum_status:ok")
    wait_for_sentinels(sentinels, chosen)
    writers.start()
    writers.verify(chosen)


def back_up_and_flush(writers, primary):
    """Takes a backup under writes, and then loses the data. Only earlier writes must return."""
    covered = len(writers.acknowledged)
    shell(f"ringfort backup redis://{HOST}:{primary.port} monday")
    primary("FLUSHALL")
    writers.progress()
    writers.stop()
    del writers.acknowledged[covered:]


def restore_sentinel():
    primary = node(RINGFORT, 6321, AUTH, "appendonly yes")
    copy = replica(RINGFORT, 6322, primary, "appendonly yes")
    start_sentinels(RINGFORT, primary, [copy])
    writers = Writers([primary, copy])
    back_up_and_flush(writers, primary)
    with Steps("backups.md", "Restoring", "\n1. ") as step:
        shell(step("ringfort restore BACKUP --dry-run").replace("BACKUP", "monday"))
        primary(step("FLUSHALL", "--merge"))
        arguments = f"monday redis://{HOST}:{primary.port}"
        shell(step("ringfort restore BACKUP URL").replace("BACKUP URL", arguments))
    writers.start()
    restart_all(writers, primary, copy)
    writers.verify(primary)
    wait("the replica's copy", lambda: copy("SCARD", KEYS[0]) == primary("SCARD", KEYS[0]))


def restore_file():
    primary = node(RINGFORT, 6321, "appendonly yes")
    writers = Writers([primary])
    back_up_and_flush(writers, primary)
    primary.stop()
    assert "new, empty directory" in section("backups.md", "Starting from the file")
    with Steps("backups.md", "Starting from the file") as step:
        directory = Path("restored").resolve()
        directory.mkdir()
        shutil.copy(Path("monday", step("dump.rdb")), directory)
        primary.options = [f"--{step('dir')}", directory]
    primary.start()
    writers.start()
    restart_all(writers, primary)
    writers.verify(primary)


def enable_tls():
    servers = start_cluster(RINGFORT, [7201, 7202, 7203, 7204])
    shell(blocks("tls.md", "Setup")[0].partition("printf")[0])
    writers = Writers(servers, KEYS)
    with Steps("tls.md", "Enabling TLS in a running cluster") as step:
        rewrite = step("CONFIG REWRITE")
        configure = step("CONFIG SET", *TLS_FILES, "tls-port")

        def apply(settings):
            for server in servers:
                server(configure, *settings(server))
                server(rewrite)

        files = [word for name, file in TLS_FILES.items() for word in (name, os.path.abspath(file))]
        apply(lambda server: [*files, "tls-port", server.port + 100])
        shards = step("CLUSTER SHARDS")
        wait("the TLS ports", lambda: all(str(s(shards)).count("tls-port") == 4 for s in servers))
        for setting in step("tls-replication yes"), step("tls-cluster yes", "cluster-node-timeout"):
            apply(lambda _, setting=setting: setting.split())
            writers.progress()
        writers.stop()
        for server in servers:
            server.tls = {
                "port": server.port + 100,
                "ssl_ca_certs": "ca.crt",
                "ssl_certfile": "alice.crt",
                "ssl_keyfile": "alice.key",
            }
        writers.start()
        setting = step("port 0", "tls-port")
        apply(lambda _: setting.split())
    old, second, third, new = servers
    for server in (new, second, third):
        server.restart()
        wait_for_cluster(servers)
    new.follows(old)
    new("CLUSTER FAILOVER")
    old.follows(new)
    old.restart()
    old.follows(new)
    writers.verify(new, second, third)


def upgrade(writers, old, new, move_role):
    """Restarts a primary and its replica. `move_role` gets the manual's failover commands."""
    with Steps("operations.md", "Upgrading") as step:
        new(step("CONFIG REWRITE"))
        new.restart()
        new.wait_for(step("master_link_status:up"))
        move_role(step("CLUSTER FAILOVER"), step("SENTINEL FAILOVER name COORDINATED"))
        old.wait_for(step("master_link_status:up"))
        rewrite = step("CONFIG REWRITE")
        new(rewrite)
        old(rewrite)
    old.restart()
    old.follows(new)


def upgrade_standalone():
    """The replica got its role at runtime, so its configuration file lacks it."""
    old, new = node(RINGFORT, 6371, AUTH), node(RINGFORT, 6372, AUTH)
    new("REPLICAOF", HOST, old.port)
    new.follows(old)
    writers = Writers([old, new])
    upgrade(writers, old, new, lambda *_: shell(*blocks("replication.md", "Swapping roles")))
    restart_all(writers, new, old)
    writers.verify(new)


def upgrade_sentinel():
    old = node(RINGFORT, 6371, AUTH)
    new = replica(RINGFORT, 6372, old)
    sentinels = start_sentinels(RINGFORT, old, [new])
    writers = Writers([old, new])

    def move_role(_, failover):
        wait("the failover to begin", lambda: sentinels[0](failover))

    upgrade(writers, old, new, move_role)
    for sentinel in sentinels:
        sentinel.restart()
    wait_for_sentinels(sentinels, new)
    writers.verify(new)


def upgrade_cluster():
    old, second, third, new = servers = start_cluster(RINGFORT, [7001, 7002, 7003, 7004])
    writers = Writers(servers, KEYS)
    upgrade(writers, old, new, lambda failover, _: new(failover))
    writers.verify(new, second, third)


def scrape_metrics():
    (settings,) = blocks("monitoring.md", "Access control", "text")
    (job,) = blocks("monitoring.md", "Metrics", "yaml")
    server = node(RINGFORT, 6395, settings)
    login = ":".join(re.search(r"username: (\w+), password: (\w+)", job).groups())
    headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"}
    request = urllib.request.Request(f"http://{HOST}:{server.port}/metrics", headers=headers)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    assert b"\nredis_slowlog_length " in opener.open(request, timeout=TIMEOUT).read()


PROCEDURES = [
    migrate_offline,
    migrate_standalone,
    migrate_sentinel,
    migrate_cluster,
    swap_roles,
    synchronous_failover,
    force_quorum,
    force_quorum_under_sentinel,
    restore_sentinel,
    restore_file,
    enable_tls,
    upgrade_standalone,
    upgrade_sentinel,
    upgrade_cluster,
    scrape_metrics,
]


def main():
    procedures = {procedure.__name__: procedure for procedure in PROCEDURES}
    if len(sys.argv) != 2 or sys.argv[1] not in procedures:
        sys.exit(f"usage: procedures.py {' | '.join(procedures)}")
    try:
        procedures[sys.argv[1]]()
    except BaseException:
        for log in sorted(Path().glob("[0-9]*/output.log")):
            print(f"==> {log}", *log.read_text(errors="replace").splitlines()[-40:], sep="\n")
        raise


if __name__ == "__main__":
    main()
