"""Puts the binary `bitacora` into the wheel, if `scripts/release/build` builds it.

Without these variables, the wheel has only the client, and fits every system:

BITACORA_WHEEL_FILES     the directory with the binary and the licences of its dependencies
BITACORA_WHEEL_PLATFORM  the systems that run it, as a platform tag
"""

import os
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class Program(BuildHookInterface[Any]):
    """Add the binary to the scripts of the wheel."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Change what hatchling is about to build."""
        if files := os.environ.get("BITACORA_WHEEL_FILES"):
            build_data["shared_scripts"][f"{files}/bitacora"] = "bitacora"
            build_data["extra_metadata"][f"{files}/THIRD-PARTY-LICENSES"] = "THIRD-PARTY-LICENSES"
            build_data["tag"] = f"py3-none-{os.environ['BITACORA_WHEEL_PLATFORM']}"
            build_data["pure_python"] = False
