"""The package in a fresh Debian that systemd has booted, and the archive where there is nothing else."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from support import DEB, DEBIAN, SCRATCH, SOURCE, commands_of, eventually, run, unpack_archive

UNITS = "ringfort ringfort-sentinel ringfort-proxy"


class Package(unittest.TestCase):
    def setUp(self):
        self.root = Path(tempfile.mkdtemp(dir=SCRATCH)) / "debian"
        run("cp", "-a", DEBIAN, self.root)
        self.addCleanup(shutil.rmtree, self.root)
        (self.root / "root/target/package").mkdir(parents=True)
        shutil.copy(DEB, self.root / "root/target/package")
        self.boot()

    def boot(self):
        self.machine = subprocess.Popen(
            ["systemd-nspawn", "--quiet", "--boot", "--directory", self.root, "--private-network", "--register=no", "--keep-unit",
             "--link-journal=no", "--console=pipe"],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, env=os.environ | {"SYSTEMD_LOG_LEVEL": "warning"},
        )
        self.addCleanup(self.power_off)

        def has_booted():
            self.assertIsNone(self.machine.poll())
            self.init = run("pgrep", "--parent", self.machine.pid, "--exact", "systemd", check=False)
            return self.init and self.sh("systemctl is-system-running", check=False) in ("running", "degraded")

        eventually("Debian has booted", has_booted)

    def power_off(self):
        self.machine.terminate()
        self.machine.wait(120)

    def sh(self, script, check=True):
        environment = {"PATH": "/usr/sbin:/usr/bin", "DEBIAN_FRONTEND": "noninteractive", "HOME": "/root"}
        return run("nsenter", "--all", "--target", self.init, "bash", "-ec", f"cd; {script}", check=check, env=environment)

    def install(self):
        self.sh("apt-get install -y ./target/package/*.deb")

    def states(self):
        return self.sh(f"systemctl is-active {UNITS}", check=False).split()

    def test_the_commands_of_the_manual_give_a_node_that_outlasts_a_reboot(self):
        lines = commands_of("docs/installing.md", "Debian and Ubuntu")
        lines.remove(next(line for line in lines if line.startswith("make package")))
        printed = self.sh("\n".join(line.removeprefix("sudo ") for line in lines))
        self.assertEqual(printed.splitlines()[-1], "OK")
        self.power_off()
        self.boot()
        self.assertEqual(self.states(), ["active", "inactive", "inactive"])
        self.assertEqual(self.sh("redis-cli get greeting"), "hello")

    def test_all_roles_work_within_their_hardening(self):
        self.install()
        self.assertEqual(self.states(), ["inactive"] * 3)
        self.assertEqual(self.sh(f"systemd-analyze verify {UNITS.replace(' ', '.service ')}.service"), "")
        self.sh(f"for unit in {UNITS}; do systemd-analyze security --threshold=15 $unit; done")
        # Here a call that is filtered ends the process, so none goes unnoticed.
        self.sh(f"""
            for unit in {UNITS}; do
              mkdir /etc/systemd/system/$unit.service.d
              printf '[Service]\\nSystemCallErrorNumber=kill\\nRestart=no\\n' > /etc/systemd/system/$unit.service.d/strict.conf
            done
            cd /etc/ringfort
            openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=node -keyout key -out certificate; chown ringfort key
            printf '%s\\n' 'shards 2' 'appendonly yes' 'unixsocket /run/ringfort/socket' 'tls-port 6378' 'tls-auth-clients no' \\
              "tls-cert-file $PWD/certificate" "tls-key-file $PWD/key" >> ringfort.conf
            systemctl daemon-reload; systemctl start {UNITS}""")
        for command, expected in [
            ("-p 6380 set through proxy", "OK"),
            ("-s /run/ringfort/socket get through", "proxy"),
            ("-p 6378 --tls --insecure eval \"return redis.call('get', 'through')\" 0", "proxy"),
            ("save", "OK"),
            ("config set maxclients 12000", "OK"),
            ("config rewrite", "OK"),
            ("-p 26379 sentinel set main quorum 1", "OK"),
        ]:
            self.assertEqual(self.sh(f"redis-cli {command}"), expected)
        self.sh("grep -x 'sentinel monitor main 127.0.0.1 6379 1' /etc/ringfort/sentinel.conf")
        for port in (6379, 6380, 26379):
            self.assertIn("\nredis_up 1\n", self.sh(f"curl -sf localhost:{port}/metrics"))
        stacks = self.sh("""
            redis-benchmark -l -q -t get -P 16 > /dev/null &
            curl -sf -H 'X-Ringfort: 1' 'localhost:6379/profile?seconds=2'; kill $!""")
        self.assertRegex(stacks, r"reactor::run;.*run_input")
        self.assertEqual(self.states(), ["active"] * 3)
        self.sh(f"systemctl stop {UNITS}")
        self.assertEqual(self.states(), ["inactive"] * 3)

    def test_what_the_manual_adds_to_a_unit_allows_what_it_says(self):
        self.install()
        self.sh("""
            install -d -o ringfort /srv/data; cd /etc/ringfort
            printf '%s\\n' 'dir /srv/data' 'port 379' 'unixsocket /run/ringfort/socket' 'unixsocketperm 770' >> ringfort.conf
            printf '#!/bin/sh\\necho "$1" >> /var/log/ringfort/events\\n' > notify; chmod 755 notify
            echo "sentinel notification-script main $PWD/notify" >> sentinel.conf
            cd /etc/systemd/system; mkdir ringfort.service.d ringfort-sentinel.service.d
            printf '%s\\n' [Service] ReadWritePaths=/srv/data {CapabilityBoundingSet,AmbientCapabilities}=CAP_NET_BIND_SERVICE \\
              > ringfort.service.d/override.conf
            printf '%s\\n' [Service] 'ExecPaths=/etc/ringfort/notify /bin/sh' > ringfort-sentinel.service.d/override.conf
            systemctl daemon-reload; systemctl start ringfort ringfort-sentinel""")
        self.assertEqual(self.sh("redis-cli -p 379 save; ls /srv/data").split(), ["OK", "dump.rdb"])
        self.assertEqual(self.sh("runuser -u nobody -g ringfort -- redis-cli -s /run/ringfort/socket ping"), "PONG")
        eventually("the script has run", lambda: "+sdown" in self.sh("cat /var/log/ringfort/events", check=False))

    def test_every_role_gives_its_socket_to_another_group(self):
        """Regression: `unixsocketgroup` works in the units' sandbox, and admits only that group."""
        self.install()
        for unit in UNITS.split():
            socket = f"/run/{unit}/socket"
            self.sh(f"""
                printf '%s\\n' 'unixsocket {socket}' 'unixsocketperm 770' 'unixsocketgroup www-data' \\
                  >> /etc/ringfort/{unit.removeprefix('ringfort-')}.conf
                mkdir /etc/systemd/system/{unit}.service.d
                printf '%s\\n' [Service] SupplementaryGroups=www-data > /etc/systemd/system/{unit}.service.d/override.conf
                systemctl daemon-reload; systemctl start {unit}""")
            self.assertEqual(self.sh(f"runuser -u www-data -- redis-cli -s {socket} ping"), "PONG")
            self.assertIn("Permission denied", self.sh(f"runuser -u nobody -- redis-cli -s {socket} ping", check=False))

    def test_an_upgrade_and_a_removal_keep_data_and_configuration(self):
        self.install()
        self.sh("""
            systemctl start ringfort ringfort-sentinel
            redis-cli config set maxmemory 123456789; redis-cli config rewrite; redis-cli set unsaved 1""")
        kept = "redis-cli get unsaved; redis-cli config get maxmemory; redis-cli -p 26379 sentinel myid"
        process = "systemctl show --value -p MainPID ringfort"
        before, old_process = self.sh(kept), self.sh(process)
        self.assertEqual(before.split()[:3], ["1", "maxmemory", "123456789"])

        self.sh("""
            dpkg-deb -R target/package/*.deb next
            sed -i 's/^Version: .*/&.1/' next/DEBIAN/control
            echo '# new' | tee -a next/usr/share/ringfort/sentinel.conf >> next/etc/ringfort/proxy.conf
            dpkg-deb -Znone -b next next.deb; apt-get install -y ./next.deb""")
        self.assertEqual(self.states(), ["active", "active", "inactive"])
        self.assertNotEqual(self.sh(process), old_process)
        self.assertEqual(self.sh(kept), before)
        self.assertEqual(self.sh("runuser -u ringfort -- tail -n 1 /etc/ringfort/proxy.conf"), "# new")

        self.sh("redis-cli set later 2; apt-get remove -y ringfort")
        self.assertEqual(self.states(), ["inactive"] * 3)
        self.sh("apt-get install -y ./next.deb; systemctl start ringfort ringfort-sentinel")
        self.assertEqual(self.sh(kept), before)

        self.sh("apt-get purge -y ringfort; test ! -e /etc/ringfort")
        self.install()
        self.assertEqual(self.sh("systemctl start ringfort; redis-cli mget unsaved later").split(), ["1", "2"])

    def test_logs_rotate_and_other_users_read_nothing(self):
        self.install()
        self.sh("systemctl start ringfort; logrotate --force /etc/logrotate.d/ringfort; redis-cli save")
        self.sh("cd /var/log/ringfort; grep 'Ready to accept' ringfort.log.1; grep 'saved' ringfort.log")
        self.assertEqual(self.sh("find /etc/ringfort /var/lib/ringfort /var/log/ringfort -perm /o=rwx"), "")

    def test_manual_pages_completions_and_checks_are_there(self):
        self.install()
        for page in ("ringfort", "ringfort-sentinel", "ringfort-check", "ringfort.conf"):
            self.assertEqual(self.sh(f"man --warnings {page} > /dev/null"), "")
        for line, expected in [
            ("ringfort che", "check"),
            ("ringfort --http-", "--http-enabled --http-hosts"),
            ("ringfort --maxmemory-policy allkeys-l", "allkeys-lru allkeys-lfu"),
            ("ringfort check --f", "--fix"),
            ("ringfort check /etc/ringfort/r", "/etc/ringfort/ringfort.conf"),
        ]:
            self.assertEqual(self.sh(f"""
                set +e; . /usr/share/bash-completion/bash_completion; _completion_loader ringfort
                COMP_LINE='{line}' COMP_POINT={len(line)} COMP_WORDS=({line}) COMP_CWORD={line.count(' ')}
                _ringfort 2> /dev/null; echo "${{COMPREPLY[*]}}" """), expected)
        self.sh("""
            for file in /etc/ringfort/*.conf; do ringfort check $file; done
            systemctl start ringfort; redis-cli save; /usr/lib/ringfort/redis-check-rdb /var/lib/ringfort/dump.rdb""")


class Archive(unittest.TestCase):
    def test_its_binary_needs_no_library_not_even_for_names(self):
        root = SCRATCH / "nothing-else"
        unpack_archive(root)
        (root / "etc/hosts").write_text("127.0.0.1 primary\n")
        # A source whose library is not there would end the look-up.
        (root / "etc/nsswitch.conf").write_text("hosts: other [UNAVAIL=return] files\n")
        (root / "dev").mkdir()
        (root / "proc").mkdir()
        printed = run("unshare", "--net", "--pid", "--fork", "--kill-child", "--mount", "bash", "-ec", f"""
            ip link set lo up; mount --rbind /dev {root}/dev; mount -t proc none {root}/proc
            chroot {root} /bin/ringfort --daemonize yes
            chroot {root} /bin/ringfort --daemonize yes --port 6380 --dbfilename replica.rdb --replicaof primary 6379
            printf 'set greeting hello\\nwait 1 60000\\n' | redis-cli; redis-cli -p 6380 get greeting""")
        self.assertEqual(printed.split(), ["OK", "1", "hello"])
        self.assertEqual((root / "LICENSE").read_text(), (SOURCE / "LICENSE").read_text())
        self.assertIn("===== rustls ", (root / "share/doc/ringfort/THIRD-PARTY").read_text())
