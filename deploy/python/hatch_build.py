"""Adds the programs to the wheel when build.sh supplies them. Otherwise the wheel is pure Python."""

import os
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class Programs(BuildHookInterface):  # type: ignore[misc]
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if platform := os.environ.get("WHEEL_PLATFORM"):
            build_data["tag"] = f"py3-none-{platform}"
            build_data["pure_python"] = False
            # Installers put a wheel's scripts on PATH.
            build_data["shared_scripts"] = {f"bin/{name}": name for name in ("tidemarkd", "tidemark")}
