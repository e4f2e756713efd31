"""What the tests of packages and containers share. `run` has set the two folders."""

import os
import subprocess
import time
from pathlib import Path

SOURCE = Path(__file__).resolve().parents[2]
SCRATCH = Path(os.environ["SCRATCH"])
DEBIAN = SCRATCH / "debian"
(DEB,) = Path(os.environ["PACKAGES"]).glob("*.deb")
(ARCHIVE,) = Path(os.environ["PACKAGES"]).glob("*.tar.gz")

# Generous: builds may share the cores.
DEADLINE_S = 120


def run(*words, check=True, timeout=DEADLINE_S, **options):
    """What a command prints on both streams."""
    done = subprocess.run(
        [str(word) for word in words],
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=timeout, **options,
    )
    assert not check or done.returncode == 0, f"{words} ended with {done.returncode}:\n{done.stdout}"
    return done.stdout.strip()


def eventually(what, holds, deadline_s=DEADLINE_S):
    """Asks again until `holds` gives something."""
    end = time.monotonic() + deadline_s
    while not (found := holds()):
        assert time.monotonic() < end, f"waited in vain: {what}"
        time.sleep(0.1)
    return found


def unpack_archive(folder):
    folder.mkdir(parents=True)
    run("tar", "-xf", ARCHIVE, "--strip-components", "1", "-C", folder)


def commands_of(page, heading):
    """The lines of the first block of commands under a heading of the manual."""
    section = (SOURCE / page).read_text().split(f"# {heading}\n")[1]
    return section.split("```bash\n")[1].split("```")[0].splitlines()
