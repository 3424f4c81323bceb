"""Starts an example, to be broken on purpose. Ctrl-C stops everything.

usage: python3 examples/run.py configuration|jobs [PORT]

Uses six ports from PORT on (default: 5000): three for nodes, unless one responds there already, and
three for web processes.
"""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

try:
    import flask  # noqa: F401
    import httpx

    import bitacora_kv  # noqa: F401
except ImportError as error:
    sys.exit(f"{error}. The first lines of examples/README.md install it")

HERE = Path(os.path.relpath(Path(__file__).parent))
HTTP = httpx.Client(timeout=1, trust_env=False)


def find_binary() -> str:
    """Find the binary of the nodes."""
    built = str(HERE.resolve().parent / "target/release/bitacora")
    for candidate in (os.environ.get("BITACORA_PROGRAM", ""), "bitacora", built):
        if found := shutil.which(candidate):
            return found
    sys.exit("There is no binary `bitacora` yet. Build it: cargo build --release")


def start(stack: contextlib.ExitStack, *command: str) -> subprocess.Popen[bytes]:
    """Start a process that stops with the stack. In a session of its own, it gets no Ctrl-C."""
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, start_new_session=True)
    stack.callback(process.wait)
    stack.callback(process.terminate)
    return process


def heartbeats(nodes: list[str]) -> list[dict[str, str]]:
    """Query the role of each node. Omit those that do not respond."""
    found = []
    for node in nodes:
        with contextlib.suppress(httpx.HTTPError, ValueError):
            response = HTTP.get(f"{node}/heartbeat").json()
            if isinstance(response, dict) and "role" in response:  # Another program may respond.
                found.append(response)
    return found


def main(stack: contextlib.ExitStack, example: str, port: int = 5000) -> None:
    """Run an example. Start its processes again if they are killed."""
    urls = [f"http://127.0.0.1:{port + at}" for at in range(6)]
    nodes, pages = urls[:3], urls[3:]
    os.environ["BITACORA_URL"] = ",".join(nodes)
    if not heartbeats(nodes):
        data = stack.enter_context(tempfile.TemporaryDirectory())
        up = start(stack, find_binary(), "up", "--base-port", str(port), "--data-dir", data)
        while not heartbeats(nodes):
            if up.poll() is not None:
                sys.exit(f"With other ports: python3 {HERE}/run.py {example} {port + 2000}")
            time.sleep(0.1)

    if example == "configuration":
        commands = {page: ["configuration/web.py", page.split(":")[-1]] for page in pages}
        print("See the settings, here or in a browser:\n  curl", *pages)
        print('Change them:\n  curl -d \'{"greeting": "Hola", "limit": 5}\'', pages[0])
    else:
        commands = {f"worker {number}": ["jobs/worker.py"] for number in (1, 2, 3)}
        python = ("" if port == 5000 else f"BITACORA_URL={','.join(nodes)} ") + sys.executable
        print(f"See which worker does what:\n  {python} {HERE}/jobs/show.py")
        print(f"Add 30 jobs, in another terminal:\n  {python} {HERE}/jobs/add.py")
    print("Break it:")
    running: dict[str, subprocess.Popen[bytes]] = {}
    leader = ""
    while True:
        for name, (script, *arguments) in commands.items():
            code = running[name].poll() if name in running else -1
            if code is None:
                continue
            if code >= 0:  # A negative code means that the process was killed.
                sys.exit(f"{name} has exited with an error")
            running[name] = start(stack, sys.executable, str(HERE / script), *arguments)
            print(f"  kill -9 {running[name].pid}  # {name}", flush=True)
        for node in heartbeats(nodes):
            if node["role"] == "leader" and node["pid"] != leader:
                leader = node["pid"]
                print(f"  kill -9 {leader}  # {node['node']}, the leader", flush=True)
        time.sleep(0.5)


if __name__ == "__main__":
    if sys.argv[1:2] not in (["configuration"], ["jobs"]):
        sys.exit(__doc__)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    with contextlib.suppress(KeyboardInterrupt), contextlib.ExitStack() as stack:
        main(stack, sys.argv[1], *map(int, sys.argv[2:]))
