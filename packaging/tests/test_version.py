"""How packaging/build finds the commit that is part of a package's version."""

import os
import shutil
import tempfile
import unittest
from pathlib import Path

from support import ARCHIVE, DEB, SCRATCH, SOURCE, run

# `echo` stands in for Cargo. The empty configurations trust no other user's checkout.
ENVIRONMENT = {
    "PATH": os.environ["PATH"],
    "CARGO": "echo",
    "GIT_CONFIG_GLOBAL": os.devnull,
    "GIT_CONFIG_SYSTEM": os.devnull,
}


class Version(unittest.TestCase):
    def setUp(self):
        self.checkout = Path(tempfile.mkdtemp(dir=SCRATCH))
        shutil.copytree(SOURCE / "packaging", self.checkout / "packaging")
        shutil.copy(SOURCE / ".gitattributes", self.checkout)
        self.sh(
            "git init; git add .; git -c user.name=test -c user.email=test@localhost commit -m test"
        )

    def sh(self, script, check=True):
        return run("bash", "-ec", script, cwd=self.checkout, env=ENVIRONMENT, check=check)

    def test_the_package_and_the_archive_name_their_commit(self):
        version = run("dpkg-deb", "--field", DEB, "Version")
        self.assertRegex(version, r"^[\d.]+\+\d{8}\.\d{6}\.[0-9a-f]+$")
        self.assertIn(version, ARCHIVE.name)

    def test_a_checkout_that_git_refuses_stops_the_build(self):
        """Regression: the build fails with git's reason instead of omitting the commit."""
        printed = self.sh("chown -R nobody .; ! packaging/build target")
        self.assertRegex(printed, r"(?s)dubious ownership.*cannot determine the commit[^\n]*$")

    def test_a_copy_does_not_take_the_commit_of_a_surrounding_checkout(self):
        printed = self.sh("mkdir copy; cp -r packaging copy; ! copy/packaging/build target")
        self.assertIn("cannot determine the commit", printed)

    def test_an_exported_source_has_its_commit(self):
        self.sh("git archive --prefix=exported/ HEAD | tar -x")
        self.assertEqual(
            self.sh("cat exported/packaging/commit"), self.sh("git log --format='%ct %h'")
        )
        self.assertRegex(self.sh("exported/packaging/build target", check=False), "^rustc ")
