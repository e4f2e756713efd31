"""Sets up Podman in the scratch directory, and builds the image `ringfort` without a registry.

The fresh Debian replaces the Dockerfile's base image, and the archive's binary its first stage.
"""

import functools
import os

from support import DEBIAN, SCRATCH, SOURCE, run, unpack_archive

HOME = SCRATCH / "podman"
SETTINGS = {
    "CONTAINERS_STORAGE_CONF": f"""
        [storage]
        driver="overlay"
        graphroot="{HOME}/images"
        runroot="{HOME}/run"
        """,
    "CONTAINERS_CONF": f"""
        [containers]
        cgroups="disabled"
        default_ulimits=[]
        log_driver="k8s-file"
        [network]
        network_backend="netavark"
        network_config_dir="{HOME}/networks"
        [engine]
        runtime="crun"
        cgroup_manager="cgroupfs"
        events_logger="none"
        tmp_dir="{HOME}/tmp"
        volume_path="{HOME}/volumes"
        """,
}


@functools.cache
def build_image():
    unpack_archive(HOME / "archive")
    (HOME / "stage").mkdir()
    (HOME / "archive/bin").rename(HOME / "stage/out")
    # Podman refuses to store layers on overlayfs, which is the root of a CI job's container.
    # Volumes stay on the disk. The mount ends with the tests' mount namespace.
    run("mount", "--mkdir", "-t", "tmpfs", "none", HOME / "images")
    for variable, text in SETTINGS.items():
        (HOME / variable).write_text(text)
        os.environ[variable] = str(HOME / variable)
    run("tar", "-C", DEBIAN, "-cf", HOME / "debian.tar", ".")
    path = "ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin"
    run("podman", "import", "--change", path, HOME / "debian.tar", "debian:bookworm-slim")
    run(
        *("podman", "build", "--pull=never", "--network=host", "--isolation=chroot"),
        f"--build-context=build={HOME}/stage",
        *("-f", SOURCE / "containers/Dockerfile", "-t", "ringfort", SOURCE),
        timeout=600,
    )
