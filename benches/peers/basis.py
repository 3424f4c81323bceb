"""Shared by the benchmark scripts: options, progress, builds, the machine, and the output."""

import argparse
import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path
from statistics import median

ROOT = Path(__file__).resolve().parent.parent.parent


def subset_parser(known):
    def parse_names(text):
        names = text.split(",")
        if unknown := set(names) - set(known):
            raise argparse.ArgumentTypeError(
                f"{', '.join(sorted(unknown))}: expected some of {','.join(known)}"
            )
        return names

    return parse_names


def positive(text):
    if not text.isascii() or not text.isdigit() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"{text!r}: expected a whole number from 1")
    return int(text)


def numbers(text):
    return [positive(part) for part in text.split(",")]


def log_progress(text):
    print(text, file=sys.stderr, flush=True)


def build(manifest, binary, target):
    log_progress(f"building {binary}")
    command = [
        "cargo",
        "build",
        "--release",
        "--locked",
        "--manifest-path",
        manifest,
        "--target-dir",
        target,
    ]
    subprocess.run(command, check=True)
    return target / "release" / binary


def build_bitacora():
    return build(ROOT / "Cargo.toml", "bitacora", ROOT / "target")


def describe_machine(data):
    data.mkdir(parents=True, exist_ok=True)
    kind = subprocess.run(
        ["stat", "--file-system", "--format=%T", data], capture_output=True, text=True, check=True
    )
    kind = kind.stdout.strip()
    if kind in ("tmpfs", "ramfs"):
        sys.exit(
            f"{data} is in memory, where a sync costs nothing: name a directory on a disk with --data"
        )
    model = re.search(r"^model name\s*: (.+)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return {
        "cores": len(os.sched_getaffinity(0)),
        "cpu": model.group(1) if model else os.uname().machine,
        "memory_gib": round(
            os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / (1 << 30), 1
        ),
        "kernel": os.uname().release,
        "file_system": kind,
        "sync_ms": round(sync_ms(data), 3),
        "load_average": os.getloadavg()[0],
    }


def sync_ms(data):
    """The median time of a write of 4 KiB with its fdatasync. No durable put can be faster."""
    path, times = data / "sync", []
    with open(path, "wb", buffering=0) as file:
        for _ in range(200):
            started = time.perf_counter()
            file.write(bytes(4096))
            os.fdatasync(file.fileno())
            times.append(time.perf_counter() - started)
    path.unlink()
    return median(times) * 1000


def print_all(results, machine, versions, options):
    print(", ".join(f"{name} {value}" for name, value in (machine | versions).items()))
    print(f"\n{results.tables()}")
    for failure in results.failures:
        print(f"void: {failure}")
    if options.json:
        settings = {
            name: str(value) if isinstance(value, Path) else value
            for name, value in vars(options).items()
        }
        everything = {
            "machine": machine,
            "versions": versions,
            "options": settings,
            "failures": results.failures,
            "results": results.as_json(),
        }
        options.json.write_text(json.dumps(everything, indent=1) + "\n")
