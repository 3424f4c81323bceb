"""Runs the commands of the tour (README.md, docs/start.md) and of the Spanish guide on real nodes.

Reads the ```sh blocks between `<!-- tour: begin -->` and `<!-- tour: end -->`. Runs all lines in
one bash, one line at a time, with other ports in place of 5000 to 5003. The tour fails if a line
fails. The only exception is curl's exit code 28 if the line sets --max-time. A line that ends
with `&&` continues on the next one.

`<!-- expect: TEXT -->` after a block: the output of the block must contain this text.
`<!-- tour: stop -->` stops the cluster of `bitacora up`, as Ctrl-C does.
`<!-- wait: COMMAND -->` waits until the command succeeds.
`<!-- terminal: N -->` before a block: the block starts a node in the terminal N.
`<!-- ctrl-c: N -->` stops the node in the terminal N.
`<!-- shows: N -->` before a ```text block: waits until the terminal N has printed each of its lines
since the last command. `…` stands for any text.
"""

import contextlib
import functools
import os
import pathlib
import re
import signal
import socket
import subprocess

import pytest

from cluster import BINARY, ROOT, Up, bitacora, eventually, free_ports
from readme import blocks

LINE_TIMEOUT_S = 60


def steps(documents, base_port):
    """Yields (kind, text, terminal) in order. The kinds are the marks, "block" and "line"."""
    inside, fence, before = False, "", (None, None)
    documents = re.sub(r"\b500([0-3])\b", lambda port: str(base_port + int(port[1])), documents)
    for line in documents.replace("&&\n", "&&").splitlines():
        mark = re.fullmatch(r"<!-- ([a-z-]+): (.*) -->", line.strip())
        if mark and mark[1] == "tour":
            inside = mark[2] != "end"
            if mark[2] == "stop":
                yield "stop", None, None
        elif not inside:
            continue
        elif mark and mark[1] in ("terminal", "shows"):
            before = mark[1], mark[2]
        elif mark:
            yield mark[1], mark[2], mark[2]
        elif line.startswith("```"):
            fence = line[3:]
            if fence == "sh":
                yield "block", None, None
            elif not fence:
                before = None, None
        elif fence and before[0]:
            yield before[0], line, before[1]
        elif fence == "sh" and line.strip():
            yield "line", line, None


class Shell:
    """A bash process that gets one line at a time."""

    END = "end-of-line-with-status:"

    def __init__(self, directory, output=subprocess.PIPE):
        self.bash = subprocess.Popen(
            ["bash", "--noprofile", "--norc"],
            cwd=directory,
            text=True,
            bufsize=1,
            start_new_session=True,
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=subprocess.STDOUT,
        )

    def run(self, line):
        """Runs a line and returns its exit status and output."""
        signal.alarm(LINE_TIMEOUT_S)
        self.bash.stdin.write(f'{line}\nprintf "\\n{self.END}%s\\n" "$?"\n')
        printed = []
        for output in self.bash.stdout:
            if output.startswith(self.END):
                signal.alarm(0)
                return int(output[len(self.END) :]), "".join(printed)
            printed.append(output)
        pytest.fail(f"the shell exited at: {line}")

    def kill(self):
        """Kills the shell and everything that it started: they share a session."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.bash.pid, signal.SIGKILL)
        self.bash.wait()


class Terminal(Shell):
    """A shell that runs a node in the foreground."""

    def __init__(self, directory, name):
        self.path = pathlib.Path(directory, f"terminal-{name}.log")
        super().__init__(directory, self.path.open("w"))
        self.type("trap : INT")
        self.clear()

    def type(self, line):
        self.bash.stdin.write(f"{line}\n")

    def clear(self):
        self.start = self.path.stat().st_size

    def wait_for(self, line):
        pattern = ".*".join(re.escape(part) for part in line.split("…"))
        eventually(
            line,
            lambda: re.search(
                pattern, self.path.read_bytes()[self.start :].decode(errors="replace")
            ),
            LINE_TIMEOUT_S,
        )

    def ctrl_c(self):
        self.clear()
        os.killpg(self.bash.pid, signal.SIGINT)
        self.type(f"echo {self.END}")
        self.wait_for(self.END)


def follow(documents, base_port, directory, cluster=None):
    """Runs the commands of the documents, and checks their output."""
    markdown = "\n".join((ROOT / document).read_text() for document in documents)
    follow_text(markdown, base_port, directory, cluster)


def follow_text(markdown, base_port, directory, cluster=None, binary=BINARY):
    markdown = markdown.replace("target/debug/bitacora", binary)
    shell, terminals, printed, lines = Shell(directory), {}, "", 0
    try:
        for kind, text, name in steps(markdown, base_port):
            if kind == "block":
                printed = ""
                for terminal in terminals.values():
                    terminal.clear()
            elif kind == "stop":
                cluster.stop()
            elif kind == "expect":
                assert text in printed, f"expected {text!r}, found:\n{printed}"
            elif kind == "wait":
                eventually(text, lambda text=text: shell.run(f"({text})")[0] == 0, LINE_TIMEOUT_S)
            elif kind == "terminal":
                print(f"{name}$ {text}", flush=True)
                if name not in terminals:
                    terminals[name] = Terminal(directory, name)
                terminals[name].type(
                    text.replace("bitacora up -- ", f"bitacora up --base-port {base_port} -- ")
                )
            elif kind == "ctrl-c":
                terminals[name].ctrl_c()
            elif kind == "shows":
                terminals[name].wait_for(text)
            elif kind == "line":
                print(f"$ {text}", flush=True)
                status, output = shell.run(text)
                print(output, end="", flush=True)
                printed, lines = printed + output, lines + 1
                if status != 0:
                    assert status == 28 and "--max-time" in text, f"status {status} of: {text}"
            else:
                pytest.fail(f"unknown mark {kind}")
        assert lines != 0, "the documents have no tour"
    finally:
        for one in (shell, *terminals.values()):
            one.kill()


@pytest.fixture(autouse=True)
def reader_environment(monkeypatch):
    monkeypatch.delenv("BITACORA_URL", raising=False)
    monkeypatch.delenv("BITACORA_TEST_PROGRAM", raising=False)
    monkeypatch.setenv("PATH", os.path.dirname(BINARY), prepend=os.pathsep)


@pytest.fixture(autouse=True)
def line_timeout():
    """Fails the test at the alarm that `Shell.run` sets."""
    previous = signal.signal(
        signal.SIGALRM, lambda *_: pytest.fail(f"a line took more than {LINE_TIMEOUT_S} s")
    )
    yield
    signal.alarm(0)
    signal.signal(signal.SIGALRM, previous)


@pytest.fixture(autouse=True)
def print_terminals(tmp_path):
    """pytest shows this output after a failure."""
    yield
    for log in sorted(tmp_path.glob("*.log")):
        print(f"--- {log.name}\n{log.read_text(errors='replace')}")


@pytest.fixture
def base_port():
    return free_ports(4)[0]


@pytest.fixture
def default_urls(monkeypatch, base_port):
    """The README's commands use the default ports of the command line."""
    monkeypatch.setenv("BITACORA_URL", ",".join(f"127.0.0.1:{base_port + n}" for n in range(3)))


@pytest.mark.usefixtures("default_urls")
def test_readme_and_tour(tmp_path, base_port):
    with Up(tmp_path, base_port, "--", "--enable-faults") as cluster:
        follow(["README.md", "docs/start.md"], base_port, tmp_path, cluster)


def test_readme_when_its_first_port_is_taken(tmp_path):
    """The remedy must work after the first attempt has failed in the same directory."""
    ports = free_ports(6)
    taken, other = ports[0], ports[3]

    def with_test_ports(text):
        return re.sub(r"\b510([0-2])\b", lambda port: str(other + int(port[1])), text)

    readme = (ROOT / "README.md").read_text()
    (options,) = re.findall(r"`(--base-port .*?)`", readme)
    page = (ROOT / "docs/start.md").read_text()
    assert f"cargo run -- up {options}\n" in page
    (export,) = (block for block in blocks(page) if "export BITACORA_URL" in block)

    terminal = Terminal(tmp_path, "up")
    try:
        with socket.create_server(("127.0.0.1", taken)):
            terminal.type(f"{BINARY} up --base-port {taken}")
            terminal.wait_for(f"port {taken} for node1 is in use")
            terminal.type(f"{BINARY} up {with_test_ports(options)}")
            terminal.wait_for("Running:")
            first_step = f"<!-- tour: begin -->\n```sh\n{export}```\n<!-- tour: end -->\n"
            follow_text(with_test_ports(first_step) + readme, other, tmp_path)
        terminal.ctrl_c()
    finally:
        terminal.kill()


def test_every_command_of_the_readme_has_a_test():
    """Of those outside the tour, test_compose.py runs Docker's, and .ci/run `cargo test`."""
    text = (ROOT / "README.md").read_text()
    outside = re.sub(r"<!-- tour: begin -->.*?<!-- tour: end -->", "", text, flags=re.S)
    assert "".join(blocks(outside)).splitlines() == [
        "docker compose up",
        "cargo run -- up",
        "cargo test",
        "docker compose stop node3",
        "docker compose start node3",
        'bitacora() { docker compose run --rm cli "$@"; }',
    ]


@pytest.mark.skipif("BITACORA_TEST_PROGRAM" in os.environ, reason="it builds a binary of its own")
@pytest.mark.usefixtures("default_urls")
def test_readme_with_cargo_run(tmp_path, base_port):
    subprocess.check_call(["cargo", "build", "--locked"], cwd=ROOT)
    terminal = Terminal(tmp_path, "cargo")
    try:
        data_dir = tmp_path / "data"
        terminal.type(f"cd {ROOT} && cargo run -- up --base-port {base_port} --data-dir {data_dir}")
        terminal.wait_for("the nodes are not optimised")
        terminal.wait_for("Running:")
        readme = (ROOT / "README.md").read_text()
        follow_text(readme, base_port, ROOT, binary="target/debug/bitacora")
        terminal.ctrl_c()
    finally:
        terminal.kill()


@pytest.mark.usefixtures("default_urls")
def test_readme_after_a_restart(tmp_path, base_port):
    def has_printed_hints(starts):
        return (tmp_path / "up.log").read_text().count("Running:") == starts

    for starts in (1, 2):
        with Up(tmp_path, base_port) as cluster:
            eventually("up prints its hints", functools.partial(has_printed_hints, starts))
            follow(["README.md"], base_port, tmp_path)
            bitacora("cluster", "transfer", "node3", "--url", cluster.urls[0])


def spanish_guide():
    """Its part that follows the README, and the part with three terminals."""
    return (ROOT / "docs/es/README.md").read_text().split("## Las tres terminales")


@pytest.mark.usefixtures("default_urls")
def test_spanish_start(tmp_path, base_port):
    with Up(tmp_path, base_port):
        follow_text(spanish_guide()[0], base_port, tmp_path)


def test_spanish_terminals(tmp_path, base_port):
    follow_text(spanish_guide()[1], base_port, tmp_path)


def test_logbook_guide(tmp_path, base_port):
    with Up(tmp_path, base_port):
        follow(["docs/logbook.md"], base_port, tmp_path)


def test_backup_guide(tmp_path, base_port):
    follow(["docs/backups.md"], base_port, tmp_path)


def test_security_guide(tmp_path, base_port, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    follow(["docs/security.md"], base_port, tmp_path)
