#!/usr/bin/env python3
"""Runs the commands of the tour (README.md, docs/tour.md) and of the Spanish guide on real nodes.

usage: .ci/tour path/to/bitacora

Reads the ```sh blocks between `<!-- tour: begin -->` and `<!-- tour: end -->`. Runs all lines in
one bash, one line at a time, with other ports in place of 5000 to 5003. The tour fails if a line
fails. The only exception is curl's exit code 28 if the line sets --max-time.

`<!-- expect: TEXT -->` after a block: the output of the block must contain this text.
`<!-- tour: stop -->` stops the cluster of `bitacora up`, as Ctrl-C does.
`<!-- wait: COMMAND -->` waits until the command succeeds.
`<!-- terminal: N -->` before a block: the block starts a node in the terminal N.
`<!-- ctrl-c: N -->` stops the node in the terminal N.
`<!-- shows: N -->` before a ```text block: waits until the terminal N has printed each of its lines
since the last command. `…` stands for any text.
"""

import contextlib
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request

ROOT = pathlib.Path(__file__).resolve().parent.parent
BASE_PORT = int(os.environ.get("BITACORA_TOUR_PORT", "5390"))
LINE_SECONDS_MAX = 60
READY_SECONDS_MAX = 30
STOP_SECONDS_MAX = 30


def steps(pages):
    """Yields (kind, text, terminal) in order. The kinds are the marks, "block" and "line"."""
    inside, fence, before = False, "", (None, None)
    for line in re.sub(r"\b500([0-3])\b", lambda port: str(BASE_PORT + int(port[1])), pages).splitlines():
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


def wait_for(what, condition):
    deadline = time.monotonic() + LINE_SECONDS_MAX
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"tour: waited {LINE_SECONDS_MAX} s for {what}")
        time.sleep(0.05)


class Shell:
    """A bash process that gets one line at a time."""

    END = "end-of-line-with-status:"

    def __init__(self, directory, output=subprocess.PIPE):
        self.bash = subprocess.Popen(
            ["bash", "--noprofile", "--norc"], cwd=directory, text=True, bufsize=1, start_new_session=True,
            stdin=subprocess.PIPE, stdout=output, stderr=subprocess.STDOUT)

    def run(self, line):
        """Runs a line and returns its exit status and output."""
        signal.alarm(LINE_SECONDS_MAX)
        self.bash.stdin.write(f'{line}\nprintf "\\n{self.END}%s\\n" "$?"\n')
        printed = []
        for answer in self.bash.stdout:
            if answer.startswith(self.END):
                signal.alarm(0)
                return int(answer[len(self.END):]), "".join(printed)
            printed.append(answer)
        raise SystemExit(f"tour: the shell ended at: {line}")

    def end(self):
        """Kills the shell and everything that it started: they share a session."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.bash.pid, signal.SIGKILL)
        self.bash.wait()


class Terminal(Shell):
    """A shell that runs a node in the foreground."""

    def __init__(self, directory, name):
        self.path = pathlib.Path(directory, f"terminal-{name}.txt")
        super().__init__(directory, self.path.open("w"))
        self.type("trap : INT")
        self.forget()

    def type(self, line):
        self.bash.stdin.write(f"{line}\n")

    def forget(self):
        self.start = self.path.stat().st_size

    def wait_for(self, line):
        pattern = ".*".join(re.escape(part) for part in line.split("…"))
        wait_for(line, lambda: re.search(pattern, self.path.read_bytes()[self.start:].decode(errors="replace")))

    def ctrl_c(self):
        self.forget()
        os.killpg(self.bash.pid, signal.SIGINT)
        self.type(f"echo {self.END}")
        self.wait_for(self.END)


def wait_until_ready():
    deadline = time.monotonic() + READY_SECONDS_MAX
    waiting = {BASE_PORT, BASE_PORT + 1, BASE_PORT + 2}
    while waiting:
        for port in sorted(waiting):
            try:
                with urllib.request.urlopen(f"http://127.0.0.1:{port}/readyz", timeout=1):
                    waiting.discard(port)
            except OSError:
                pass
        if time.monotonic() > deadline:
            raise SystemExit(f"tour: not ready after {READY_SECONDS_MAX} s: ports {sorted(waiting)}")
        time.sleep(0.05)


def stop(cluster):
    if cluster.poll() is None:
        cluster.send_signal(signal.SIGINT)
        try:
            cluster.wait(STOP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            cluster.kill()
            raise SystemExit("tour: the cluster did not stop") from None


def follow(pages, binary, directory, cluster=None):
    """Does what the pages say."""
    text = "\n".join((ROOT / page).read_text() for page in pages).replace("target/release/bitacora", binary)
    shell, terminals, printed, lines = Shell(directory), {}, "", 0
    try:
        for kind, text, name in steps(text):
            if kind == "block":
                printed = ""
                for terminal in terminals.values():
                    terminal.forget()
            elif kind == "stop":
                stop(cluster)
            elif kind == "expect":
                if text not in printed:
                    raise SystemExit(f"tour: expected {text!r}, found:\n{printed}")
            elif kind == "wait":
                wait_for(text, lambda: shell.run(f"({text})")[0] == 0)
            elif kind == "terminal":
                print(f"{name}$ {text}", flush=True)
                if name not in terminals:
                    terminals[name] = Terminal(directory, name)
                terminals[name].type(text)
            elif kind == "ctrl-c":
                terminals[name].ctrl_c()
            elif kind == "shows":
                terminals[name].wait_for(text)
            elif kind == "line":
                print(f"$ {text}", flush=True)
                status, answer = shell.run(text)
                print(answer, end="", flush=True)
                printed, lines = printed + answer, lines + 1
                if status != 0 and not (status == 28 and "--max-time" in text):
                    raise SystemExit(f"tour: status {status} of: {text}")
            else:
                raise SystemExit(f"tour: unknown mark {kind}")
        if lines == 0:
            raise SystemExit("tour: the pages have no tour")
        print(f"tour: {lines} lines of {', '.join(pages)}, all as the pages say")
    except SystemExit:
        for output in sorted(pathlib.Path(directory).glob("*.txt")):
            print(f"--- {output.name}\n{output.read_text()}", file=sys.stderr)
        raise
    finally:
        for one in (shell, *terminals.values()):
            one.end()


def tour(binary, directory):
    cluster = subprocess.Popen(
        [binary, "up", "--base-port", str(BASE_PORT)], cwd=directory, stdin=subprocess.DEVNULL,
        stdout=open(f"{directory}/up.txt", "w"), stderr=subprocess.STDOUT)
    try:
        wait_until_ready()
        follow(["README.md", "docs/tour.md"], binary, directory, cluster)
    finally:
        stop(cluster)


def spanish_guide(binary, directory):
    follow(["docs/es/README.md"], binary, directory)


def told_to_end(number, _):
    """Ends the program through every `finally` block. Ignores further signals."""
    for other in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(other, signal.SIG_IGN)
    signal.alarm(0)
    raise SystemExit(f"tour: ended by {signal.Signals(number).name}")


def too_late(*_):
    raise SystemExit(f"tour: a line took more than {LINE_SECONDS_MAX} s")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        raise SystemExit(__doc__)
    signal.signal(signal.SIGALRM, too_late)
    for end in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        # A signal that the caller has ignored, as nohup does, stays ignored.
        if signal.getsignal(end) != signal.SIG_IGN:
            signal.signal(end, told_to_end)
    program = pathlib.Path(sys.argv[1]).resolve()
    os.environ.pop("BITACORA_URL", None)
    os.environ["PATH"] = f"{program.parent}{os.pathsep}{os.environ['PATH']}"
    for part in (tour, spanish_guide):
        with tempfile.TemporaryDirectory(prefix="bitacora-tour-") as place:
            part(str(program), place)
