"""Fixtures for the tests in deploy/ and e2e/."""

import os
import signal
import subprocess
from pathlib import Path

import pytest

from cluster import ROOT

WORKDIR = pytest.StashKey[Path]()


def pytest_configure():
    # Handled like Ctrl-C, so that fixtures stop what they started. A signal that the caller has
    # ignored, as nohup does, stays ignored.
    numbers = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)

    def interrupt(*_):
        for number in numbers:
            signal.signal(number, signal.SIG_IGN)
        raise KeyboardInterrupt

    for number in numbers:
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, interrupt)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Adds the tail of each log in `workdir` to the first failure of a module."""
    report = yield
    stash = item.getparent(pytest.Module).stash
    if report.failed and WORKDIR in stash:
        for log in sorted(stash[WORKDIR].glob("*.log")):
            report.sections.append((str(log), log.read_text(errors="replace")[-3000:]))
        del stash[WORKDIR]
    return report


@pytest.fixture(scope="module")
def workdir(request, tmp_path_factory):
    """A directory for the data and the logs of a module's processes."""
    path = request.node.stash[WORKDIR] = tmp_path_factory.mktemp(request.path.stem)
    return path


@pytest.fixture(scope="session")
def tools_env():
    """The environment with the commands of `.ci/tools` in PATH."""
    directory = os.environ.get("BITACORA_TOOLS", "target/tools")
    script = 'exports=$(.ci/tools "$1") && eval "$exports" && env -0'
    output = subprocess.check_output(["bash", "-c", script, "bash", directory], cwd=ROOT, text=True)
    return dict(item.split("=", 1) for item in output.split("\0") if "=" in item)


@pytest.fixture(scope="session")
def pypi_tool():
    """Installs a large tool in a virtualenv of its own, and returns the path of its command."""

    def install(name, version):
        command = [ROOT / ".ci/venv", name, f"{name}=={version}"]
        return Path(subprocess.check_output(command, text=True).strip(), name)

    return install
