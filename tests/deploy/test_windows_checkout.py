"""A checkout with the defaults of Git for Windows: CRLF line ends, and no symbolic links."""

import runpy
import subprocess

import pytest

import kustomized
from cluster import ROOT


@pytest.fixture(scope="module")
def checkout(tmp_path_factory):
    path = tmp_path_factory.mktemp("checkout")
    git = ["git", "-c", "core.autocrlf=true", "-c", "core.symlinks=false"]
    subprocess.check_call([*git, "checkout-index", "--all", f"--prefix={path}/"], cwd=ROOT)
    return path


def test_files_that_containers_read_have_unix_line_ends(checkout):
    files = [checkout / "Dockerfile", *(checkout / "deploy/compose").iterdir()]
    assert [file.name for file in files if b"\r" in file.read_bytes()] == []


def test_chart_fails_instead_of_omitting_its_alerts(checkout):
    helm = runpy.run_path(str(kustomized.DIRECTORY / "generate.py"))["find_helm"]()
    chart = checkout / "deploy/helm/bitacora"
    command = [helm, "template", "app", chart, "--kube-version=1.34.0"]
    subprocess.run(command, check=True, capture_output=True)
    monitoring = f"--values={chart}/values-monitoring.yaml"
    rendered = subprocess.run([*command, monitoring], capture_output=True, text=True)
    assert rendered.returncode != 0 and "core.symlinks=true" in rendered.stderr, rendered.stderr
