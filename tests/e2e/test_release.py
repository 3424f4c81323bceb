"""Installs and uses the files of `scripts/release/build` as users do. Starts three nodes, writes a
key, and reads it from another node, with:

- the wheel and the archive for x86-64, in a Debian with nothing but Python
- the binaries for x86-64 and arm64, each alone in an empty root, without /proc, /etc and /tmp
- the image, in Docker, also from a registry
- the Debian package, under systemd

The binary for macOS cannot run here. Its wheel, its signature and its minimum macOS are checked.

Needs root. BITACORA_TEST_ASSETS is the directory of the files, by default target/assets.
DEBIAN_MIRROR names a mirror of Debian; without it, debootstrap chooses one.
"""

import contextlib
import filecmp
import hashlib
import json
import logging
import os
import re
import shutil
import struct
import subprocess
import time
import zipfile
from pathlib import Path

import pytest

from cluster import ROOT, eventually, peers_option
from registry import registry

# Removed, because a node refuses variables that it does not know.
ASSETS = Path(os.environ.pop("BITACORA_TEST_ASSETS", ROOT / "target/assets")).resolve()
X86_64 = "x86_64-unknown-linux-musl"
ARM64 = "aarch64-unknown-linux-musl"
MACOS = "aarch64-apple-darwin"
TIMEOUT_S = 120
WHEEL_TO_WRITE_MAX_S = 60
PORTS = [5000, 5001, 5002]
_, PEERS = peers_option(PORTS)


def run(*command, **options):
    subprocess.run(command, check=True, **options)


def run_isolated(script, *arguments):
    """Runs a script that has no network but loopback. Its processes and mounts go away with it."""
    unshare = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount"]
    run(
        *unshare,
        "bash",
        "-euc",
        f"ip link set lo up; {script}",
        "bash",
        *arguments,
        timeout=TIMEOUT_S,
    )


def find_asset(pattern):
    paths = list(ASSETS.glob(pattern))
    assert len(paths) == 1, f"expected one {pattern} in {ASSETS}: run scripts/release/build"
    return paths[0]


@pytest.fixture(scope="module", autouse=True)
def prerequisites():
    assert os.geteuid() == 0, "chroot and namespaces need root"
    find_asset("SHA256SUMS")
    run(ROOT / ".ci/needs", "debootstrap", "ip", "qemu-aarch64-static", "unshare")
    run(ROOT / ".ci/needs", "systemd-nspawn")


@pytest.fixture(scope="module")
def archives(workdir):
    """The unpacked archives, by target."""
    directories = {target: workdir / target for target in (X86_64, ARM64, MACOS)}
    for target, directory in directories.items():
        directory.mkdir()
        archive = find_asset(f"bitacora-*-{target}.tar.gz")
        run("tar", "-xzf", archive, "--strip-components=1", "-C", directory)
    return directories


@pytest.fixture(scope="module")
def debian(workdir):
    """The root of a Debian with nothing but Python and systemd, and the packages in /srv."""
    root = workdir / "debian"
    mirror = os.environ.get("DEBIAN_MIRROR", "").split()
    try:
        packages = "--include=python3-pip,systemd,dbus"
        run("debootstrap", "--variant=minbase", packages, "bookworm", root, *mirror)
        # It finds PyPI, and trusts it, as this machine does.
        shutil.copy("/etc/resolv.conf", root / "etc")
        shutil.copy("/etc/ssl/certs/ca-certificates.crt", root / "etc/ssl/certs")
        for package in (*ASSETS.glob("*.whl"), *ASSETS.glob("*.deb")):
            shutil.copy(package, root / "srv")
        yield root
    finally:
        run("rm", "-rf", "--one-file-system", root)


@pytest.fixture(scope="module")
def wheel_install_s(debian):
    """Installs the wheel in `debian`, and returns the elapsed time."""
    wheel = find_asset("bitacora_kv-*manylinux*_x86_64*.whl")
    started = time.monotonic()
    install = ["pip", "install", "--break-system-packages", f"/srv/{wheel.name}"]
    run("chroot", debian, *install, timeout=TIMEOUT_S)
    return time.monotonic() - started


def test_checksums_match():
    run("sha256sum", "--check", "SHA256SUMS", cwd=ASSETS)


def test_the_sboms_name_what_the_binary_contains():
    def names(part):
        sbom = json.loads(find_asset(f"bitacora-*-{part}.cdx.json").read_text())
        return {component["name"] for component in sbom["components"]}

    crates = names(X86_64)
    assert {"openraft", "tokio"} <= crates
    assert not {"proptest", "bitacora-checker"} & crates
    assert "preact" in names("web-ui")


def test_files_carry_the_licences_of_the_dependencies(archives):
    licences = (archives[X86_64] / "THIRD-PARTY-LICENSES").read_text()
    # Evans wrote jemalloc, which is C code inside a crate.
    for expected in ("\ntokio 1.", "\nopenraft ", "Mozilla Public License", "Evans", "preact"):
        assert expected in licences
    for wheel in map(zipfile.ZipFile, ASSETS.glob("*.whl")):
        (name,) = (it for it in wheel.namelist() if it.endswith("THIRD-PARTY-LICENSES"))
        assert wheel.read(name).decode() == licences


def test_debian_package_runs_a_node_under_systemd(debian):
    script = r"""
        dpkg -i /srv/bitacora_*_amd64.deb
        [ "$(systemctl is-active bitacora)" = inactive ]
        bitacora secret new --file cluster.secret
        install -m 640 -g bitacora cluster.secret /etc/bitacora/
        echo 'node_id = "a"
              peers = "a=http://127.0.0.1:5000"
              backup_dir = "/var/backups/bitacora"' >>/etc/bitacora/bitacora.toml
        export BITACORA_CLUSTER_SECRET_FILE=/etc/bitacora/cluster.secret
        export BITACORA_URL=127.0.0.1:5000
        # The wheel installs another binary in /usr/local/bin.
        PATH=/usr/bin:/usr/sbin
        systemctl enable --now bitacora
        bitacora probe ready
        bitacora put colour blue
        dpkg -i /srv/bitacora_*_amd64.deb
        systemctl restart bitacora
        systemctl status bitacora | grep 'Status: "ready: leader'
        [ "$(bitacora get colour)" = blue ]
        until ls /var/backups/bitacora/*.bitacora; do sleep 1; done
        dpkg --purge bitacora
        [ "$(systemctl is-active bitacora)" = inactive ]
        ls /var/lib/bitacora/identity
        touch /srv/passed
    """
    (debian / "srv/check").write_text(script)
    command = "/bin/bash -ex /srv/check"
    nspawn = ["systemd-nspawn", "--quiet", "--register=no", "--keep-unit", "--private-network"]
    boot = [f'systemd.run="{command}"', "systemd.default_standard_output=journal+console"]
    run(*nspawn, "--directory", debian, "--boot", "--", *boot, timeout=TIMEOUT_S)
    assert (debian / "srv/passed").exists()


@pytest.mark.parametrize("target", [X86_64, ARM64])
def test_binary_runs_in_an_empty_root(archives, tmp_path, target):
    (tmp_path / "data").mkdir()
    shutil.copy(archives[target] / "bitacora", tmp_path)
    command = ["/bitacora"]
    if target == ARM64:
        shutil.copy(shutil.which("qemu-aarch64-static"), tmp_path / "qemu")
        command.insert(0, "/qemu")
    script = r"""
        peers=$1; shift
        for n in 1 2 3; do
            "$@" serve --node-id "node$n" --listen "127.0.0.1:$((4999 + n))" \
                --data-dir "/data/node$n" --peers "$peers" --log-level warn &
        done
        until "$@" status >/dev/null 2>&1; do sleep 0.2; done
        "$@" status
        "$@" put colour blue --url 127.0.0.1:5000
        [ "$("$@" get colour --url 127.0.0.1:5002)" = blue ]
    """
    run_isolated(script, PEERS, "chroot", tmp_path, *command)


def test_two_commands_lead_from_the_wheel_to_a_replicated_write(debian, wheel_install_s):
    script = r"""
        mount -t proc proc "$1/proc"
        awk "{ print } /are a majority/ { found = 1; exit } END { exit !found }" \
            < <(chroot "$1" bitacora demo)
    """
    started = time.monotonic()
    run_isolated(script, debian)
    elapsed_s = wheel_install_s + time.monotonic() - started
    logging.info(f"{elapsed_s:.1f} s from the wheel to a replicated write")
    assert elapsed_s < WHEEL_TO_WRITE_MAX_S


@pytest.mark.usefixtures("wheel_install_s")
def test_archive_works_with_python_client_and_completions(archives, debian):
    shutil.copytree(archives[X86_64], debian / "srv/bitacora")
    script = """
        cd /srv/bitacora
        ./bitacora up &
        until ./bitacora status >/dev/null 2>&1; do sleep 0.2; done
        ./bitacora put colour blue
        python3 -c 'import bitacora_kv; assert bitacora_kv.connect()["colour"] == "blue"'
        . completions/bitacora.bash
        COMP_WORDS=(bitacora stat) COMP_CWORD=1
        _bitacora bitacora stat bitacora
        [ "${COMPREPLY[*]}" = status ]
        ls man/man1/bitacora.1 man/man1/bitacora-status.1
    """
    run_isolated('mount -t proc proc "$1/proc"; chroot "$1" bash -ec "$2"', debian, script)


@pytest.mark.parametrize(
    ("platform", "target"), [("manylinux2014_aarch64", ARM64), ("macosx_11_0_arm64", MACOS)]
)
def test_wheel_has_the_binary_of_its_platform(archives, debian, platform, target):
    wheel = find_asset(f"bitacora_kv-*{platform}*.whl")
    install = ["pip", "install", "--no-deps", "--only-binary=:all:", "--platform", platform]
    run("chroot", debian, *install, "--target", f"/srv/{platform}", f"/srv/{wheel.name}")
    installed = debian / "srv" / platform / "bin/bitacora"
    assert filecmp.cmp(installed, archives[target] / "bitacora", shallow=False)


def test_macos_binary_is_signed_and_needs_macos_11(archives):
    binary = (archives[MACOS] / "bitacora").read_bytes()
    magic, processor, _, _, commands = struct.unpack_from("<5I", binary)
    assert (magic, processor) == (0xFEEDFACF, 0x0100000C), "it is not a binary for arm64"
    oldest = signature = None
    offset = 32
    for _ in range(commands):
        command, length, first, second = struct.unpack_from("<4I", binary, offset)
        if command == 0x32:  # LC_BUILD_VERSION
            oldest = second >> 16
        elif command == 0x1D:  # LC_CODE_SIGNATURE
            signature = first
        offset += length
    assert oldest == 11, f"it needs macOS {oldest}"
    # macOS kills a binary if the hash of one of its pages is wrong.
    assert signature, "it is not offset signed"
    (directory,) = struct.unpack_from(">I", binary, signature + 16)
    directory += signature
    hashes, _, _, pages, end = struct.unpack_from(">5I", binary, directory + 16)
    size = 1 << binary[directory + 39]
    for page in range(pages):
        found = hashlib.sha256(binary[page * size : min(end, (page + 1) * size)]).digest()
        position = directory + hashes + 32 * page
        assert found == binary[position : position + 32], (
            f"page {page} does not match the signature"
        )


def docker(*arguments):
    return subprocess.check_output(["docker", *arguments], text=True).rstrip("\n")


@pytest.fixture
def image(request):
    """Loads the image of the architecture in the parameter, and returns its name."""
    run(ROOT / ".ci/engine")
    output = docker("load", "--input", find_asset(f"bitacora-*-image-{request.param}.tar"))
    (name,) = re.findall(r"^Loaded image: (.+)", output, re.M)
    yield name
    docker("image", "rm", name)


@pytest.fixture
def containers(image):
    """Three nodes that share the network namespace of the first one."""
    with contextlib.ExitStack() as stack:
        ids = []
        for number, port in enumerate(PORTS, 1):
            network = f"container:{ids[0]}" if ids else "none"
            container = docker(
                "run",
                "--detach",
                f"--network={network}",
                "--read-only",
                "--cap-drop=ALL",
                f"--env=BITACORA_NODE_ID=node{number}",
                f"--env=BITACORA_LISTEN=127.0.0.1:{port}",
                f"--env=BITACORA_PEERS={PEERS}",
                f"--env=BITACORA_URL=http://127.0.0.1:{port}",
                image,
            )
            stack.callback(docker, "rm", "--force", "--volumes", container)
            # pytest shows this output after a failure.
            stack.callback(run, "docker", "logs", container)
            ids.append(container)
        yield ids


@pytest.mark.parametrize("image", ["arm64"], indirect=True)
def test_image_declares_its_architecture(image):
    assert docker("image", "inspect", "--format", "{{.Architecture}}", image) == "arm64"


@pytest.mark.parametrize("image", ["amd64"], indirect=True)
def test_image_runs_a_cluster(containers):
    def all_healthy():
        states = docker("inspect", "--format", "{{.State.Health.Status}}", *containers)
        return states.split() == ["healthy"] * len(containers)

    eventually("all containers are healthy", all_healthy, TIMEOUT_S)
    docker("exec", containers[0], "bitacora", "put", "colour", "blue")
    assert docker("exec", containers[2], "bitacora", "get", "colour") == "blue"


def test_pushed_image_has_both_architectures(tools_env, tmp_path):
    run(ROOT / ".ci/engine")
    with registry(tmp_path) as address:
        name = f"{address}/bitacora:1.2.3"
        run(ROOT / "scripts/release/push", ASSETS, name, env=tools_env)
        for architecture in ("amd64", "arm64"):
            docker("pull", f"--platform=linux/{architecture}", name)
            assert docker("image", "inspect", "--format", "{{.Architecture}}", name) == architecture
            docker("image", "rm", name)
