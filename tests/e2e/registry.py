"""A registry of images on loopback: Debian's docker-registry."""

import contextlib
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

from cluster import ROOT, Process, eventually, fetch, free_ports


@contextlib.contextmanager
def registry(directory: Path) -> Iterator[str]:
    """Runs an empty registry, and yields its address. Docker needs no TLS for loopback."""
    # Installing the package would start a service on port 5000.
    subprocess.check_call([ROOT / ".ci/unpack", directory, "docker-registry"])
    address = f"127.0.0.1:{free_ports(1)[0]}"
    storage = {"filesystem": {"rootdirectory": str(directory / "images")}}
    config = directory / "config.yml"
    config.write_text(json.dumps({"version": "0.1", "storage": storage, "http": {"addr": address}}))
    command = [directory / "root/usr/bin/docker-registry", "serve", config]
    with Process(command, directory / "registry.log"):
        eventually("the registry listens", lambda: fetch(f"http://{address}/v2/")[0] == 200)
        yield address
