"""Builds the tests of Go packages that Debian ships as source.

Go and the sources are packages of a newer Debian suite. They are unpacked in target/kubernetes, not
installed: 1.5 GB.
"""

import json
import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

from cluster import ROOT

DIRECTORY = ROOT / "target/kubernetes"
GOPATH = DIRECTORY / "root/usr/share/gocode"
SOURCES = GOPATH / "src"
DEBIAN_PACKAGES = ["golang-etcd-server-dev", "golang-k8s-apiserver-dev", "golang-go"]


def unpack() -> None:
    if not (DIRECTORY / ".unpacked").exists():
        subprocess.check_call([ROOT / ".ci/unpack", DIRECTORY, "--with=^golang-", *DEBIAN_PACKAGES])
        (DIRECTORY / ".unpacked").touch()


def build_tests(package: str, overlay: Mapping[Path, Path | None]) -> Path:
    """Builds the test binary of an unpacked package, and returns its path.

    `overlay` maps a source file to its replacement, or to None to leave it out.
    """
    goroot = max(DIRECTORY.glob("root/usr/lib/go-1.*"), key=lambda path: int(path.suffix[1:]))
    env = os.environ | {
        "GOROOT": str(goroot),
        "GOPATH": str(GOPATH),
        "GOCACHE": str(DIRECTORY / "cache"),
        "GO111MODULE": "off",
        "GOTOOLCHAIN": "local",
        "GOPROXY": "off",
        "CGO_ENABLED": "0",
        "GOFLAGS": "",
    }
    binary = DIRECTORY / f"{Path(package).name}.test"
    overlay_file = binary.with_suffix(".json")
    replacements = {str(old): str(new or "") for old, new in overlay.items()}
    overlay_file.write_text(json.dumps({"Replace": replacements}))
    # Without optimisation, the build takes half the time.
    build = [goroot / "bin/go", "test", "-vet=off", "-gcflags=all=-N -l", "-c"]
    subprocess.check_call([*build, "-overlay", overlay_file, "-o", binary, package], env=env)
    return binary
