"""Finds the binaries to compare with, on PATH or in current Debian packages.

The packages are unpacked but not installed.
"""

import os
import re
import shutil
import subprocess
from pathlib import Path

# Stable releases have old versions of etcd and NATS, and a Redis without WAITAOF.
SUITE = "testing"
KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
BINARIES = {"etcd": "etcd-server", "nats-server": "nats-server", "redis-server": "redis-server"}
# The first version with WAITAOF.
REDIS_VERSION_MIN = (7, 2)


class Missing(Exception):
    """A binary cannot be found or downloaded. The message says what to do."""


def find(binary, work):
    """The command that starts `binary`, as a list of arguments."""
    installed = shutil.which(binary)
    if installed and is_new_enough(binary, [installed]):
        return [installed]
    root = work / "root"
    if not unpacked(binary, root):
        fetch(work, root)
    found = unpacked(binary, root)
    if not found:
        raise Missing(f"Debian's {BINARIES[binary]} has no {binary}; install it and put it on PATH")
    return found


def is_new_enough(binary, command):
    return binary != "redis-server" or version_numbers(version(command)) >= REDIS_VERSION_MIN


def version(command):
    """The first version number in the output, for example of `etcd Version: 3.5.30`."""
    text = subprocess.run(
        [*command, "--version"], capture_output=True, text=True, check=True
    ).stdout
    return re.search(r"\d+\.\d+\.\d+", text).group()


def version_numbers(text):
    return tuple(int(number) for number in text.split("."))


def unpacked(binary, root):
    """The command for an unpacked binary.

    It uses the unpacked C library, because the machine's may be too old.
    """
    found = [
        path
        for directory in ("usr/bin", "usr/sbin")
        if (path := root / directory / binary).exists()
    ]
    loaders = sorted(root.glob("usr/lib*/ld-linux*.so.*"))
    if not found or not loaders:
        return None
    libraries = ":".join(sorted({str(path.parent) for path in root.glob("usr/lib/**/libc.so.6")}))
    return [str(loaders[0]), "--library-path", libraries, str(found[0])]


def fetch(work, root):
    """Downloads the packages with apt.

    It uses its own directories and ignores the packages of this machine.
    """
    if not shutil.which("apt-get") or not Path(KEYRING).exists():
        raise Missing(
            f"put {', '.join(BINARIES)} (Redis from 7.2) on PATH: only Debian's packages can be fetched"
        )
    apt = work / "apt"
    for directory in (
        "etc/apt/apt.conf.d",
        "etc/apt/preferences.d",
        "var/lib/apt/lists/partial",
        "var/cache/apt/archives/partial",
        "var/lib/dpkg",
    ):
        (apt / directory).mkdir(parents=True, exist_ok=True)
    (apt / "var/lib/dpkg/status").touch()
    (apt / "etc/apt/sources.list").write_text(
        f"deb [signed-by={KEYRING}] {mirror()} {SUITE} main\n"
    )
    options = {
        "Dir": apt,
        "Dir::State::status": apt / "var/lib/dpkg/status",
        "Acquire::Languages": "none",
    }
    if os.geteuid() == 0:
        # Otherwise apt changes to another user, who cannot read a directory of root.
        options["APT::Sandbox::User"] = "root"
    command = ["apt-get", "-qq", *(f"-o{name}={value}" for name, value in options.items())]
    subprocess.run([*command, "update"], check=True)
    # Redis needs several libraries. The others need only the C library, which is among them.
    archives = apt / "var/cache/apt/archives"
    redis = [
        "install",
        "--yes",
        "--download-only",
        "--no-install-recommends",
        BINARIES["redis-server"],
    ]
    subprocess.run([*command, *redis], check=True)
    subprocess.run(
        [*command, "download", BINARIES["etcd"], BINARIES["nats-server"]], check=True, cwd=archives
    )
    for package in archives.glob("*.deb"):
        subprocess.run(["dpkg-deb", "--extract", package, root], check=True)


def mirror():
    """The Debian mirror that this machine uses."""
    sources = [
        Path("/etc/apt/sources.list"),
        *sorted(Path("/etc/apt/sources.list.d").glob("debian*")),
    ]
    for source in sources:
        text = source.read_text() if source.exists() else ""
        found = re.search(
            r"^(?:URIs:|deb(?: \[[^]]*\])?)\s+(https?://\S+/debian/?)(?=\s|$)", text, re.MULTILINE
        )
        if found:
            return found.group(1)
    raise Missing(
        "no Debian mirror in /etc/apt: put etcd, nats-server and redis-server (from 7.2) on PATH"
    )
