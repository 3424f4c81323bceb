"""Checks the systemd unit. tests/e2e/test_release.py runs it."""

import subprocess

import pytest

from observability import ROOT


@pytest.fixture
def unit(tmp_path):
    """The unit, with a program that exists on this machine."""
    subprocess.run([ROOT / ".ci/needs", "systemd-analyze"], check=True)
    text = (ROOT / "deploy/systemd/bitacora.service").read_text()
    path = tmp_path / "bitacora.service"
    path.write_text(text.replace("/usr/bin/bitacora", "/bin/true"))
    return path


def test_systemd_accepts_the_unit(unit):
    verify = ["systemd-analyze", "verify", "--recursive-errors=no", unit]
    result = subprocess.run(verify, capture_output=True, text=True, check=True)
    assert "bitacora" not in result.stdout + result.stderr


def test_the_unit_is_hardened(unit):
    """The exposure is at most 2.0 of 10."""
    security = ["systemd-analyze", "security", "--offline=yes", "--threshold=20", unit]
    subprocess.run(security, check=True)
