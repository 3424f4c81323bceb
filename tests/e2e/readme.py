"""Reads the commands of the documents, for the tests that run them."""

import re


def blocks(markdown):
    """The text of each block of shell commands."""
    return re.findall(r"```sh\n(.*?)```", markdown, re.S)
