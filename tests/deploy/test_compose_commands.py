"""Checks that no Compose command of the documents replaces all nodes by accident.

`up` and `run` also start the dependencies of a service. Those of a node include the build, and
Compose replaces every container whose image has a new id, even after a cached build.
"""

import re
import subprocess

import pytest
import yaml

from cluster import ROOT

SERVICES = yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"]
# The arguments end at the end of the line, of inline code, or of the shell's command.
COMMAND = re.compile(r"docker[ -]compose((?: +[^\s`;&|)#]+)+)")
STOPS_THE_STACK = re.compile(r"docker compose (stop|down) &&")
BLOCK = re.compile(r"```sh\n(.*?)```", re.S)


def documents():
    patterns = ["*.md", "docker-compose.yml", "deploy/compose", "justfile", ":!CHANGELOG.md"]
    command = ["git", "grep", "--untracked", "-lE", "docker[ -]compose ", "--", *patterns]
    return subprocess.check_output(command, cwd=ROOT, text=True).splitlines()


def operands(words, subcommand):
    return [word for word in words[words.index(subcommand) + 1 :] if not word.startswith("-")]


def is_safe(words, before, may_be_the_start):
    """`before` is the text of the same block before the command."""
    if "run" in words:
        services = [SERVICES[name] for name in operands(words, "run")[:1]]
        return not any(service.get("depends_on") or "extends" in service for service in services)
    if "up" not in words or STOPS_THE_STACK.search(before):
        return True
    if words == ["up"]:
        return may_be_the_start
    return "--no-deps" in words and len(operands(words, "up")) == 1


def unsafe_commands(text):
    """A plain `docker compose up` is the start: in prose, or in the first block that uses Compose."""
    blocks = [block for block in BLOCK.findall(text) if COMMAND.search(block)]
    parts = [(line, True) for line in BLOCK.sub("", text).splitlines()]
    parts += [(block.replace("\\\n", " "), number == 0) for number, block in enumerate(blocks)]
    return [
        command[0]
        for part, may_be_the_start in parts
        for command in COMMAND.finditer(part)
        if not is_safe(command[1].split(), part[: command.start()], may_be_the_start)
    ]


@pytest.mark.parametrize("path", documents())
def test_a_command_names_one_service_or_stops_the_stack_first(path):
    assert unsafe_commands((ROOT / path).read_text()) == []


@pytest.mark.parametrize(
    "command",
    [
        "docker compose up",
        "docker compose up -d --wait",
        "docker compose --profile load up -d",
        "docker compose up -d load",
        "docker compose up -d --no-deps",
        "docker compose up -d --no-deps node1 node2 node3",
        "docker compose -f docker-compose.yml -f deploy/compose/secure.yml up -d",
        "docker compose stop node3 && docker compose up -d",
        "docker compose run --rm load",
        "docker compose run --rm secret",
    ],
)
def test_a_later_step_that_can_replace_all_nodes_is_found(command):
    page = f"```sh\ndocker compose up\n```\n\n```sh\n{command}\n```\n"
    assert len(unsafe_commands(page)) == 1


@pytest.mark.parametrize("path", ["README.md", "docs/es/README.md", "docs/start.md"])
def test_no_pasted_line_becomes_the_input_of_a_container(path):
    """With Compose, the function `bitacora` reads the terminal, which has the rest of the block."""
    # From this heading on, the Spanish guide uses the installed binary.
    text, _, _ = (ROOT / path).read_text().partition("## Las tres terminales")
    for block in BLOCK.findall(text):
        commands = block.replace("&&\n", "&&").splitlines()
        assert not [line for line in commands[:-1] if line.startswith("bitacora ")], block
