"""Reads the commands of the documents, for the tests that run them."""

import re


def blocks(markdown):
    """The text of each block of shell commands."""
    return re.findall(r"```sh\n(.*?)```", markdown, re.S)


def with_own_index(script, log):
    """Replaces the index of `bitacora undo N` by that of the last change in `log`, as a reader does."""
    # A command that gets no response in time sends its write again, which adds such a record.
    changes = [line for line in log.strip().splitlines() if "duplicate of" not in line]
    return re.sub(
        r"^bitacora undo \d+$",
        lambda _: f"bitacora undo {changes[-1].split()[0]}",
        script,
    )
