"""Finds `tidemarkd` and `tidemark`."""

import os
import shutil
from pathlib import Path

from ._error import TidemarkError


def find_program(name: str) -> str:
    """Looks in TIDEMARK_BINARIES if that is set. Otherwise prefers the wheel's program to one on PATH."""
    if directory := os.environ.get("TIDEMARK_BINARIES"):
        directories = [directory]
        problem = f"TIDEMARK_BINARIES is {directory}, which has no program `{name}`: correct or unset it"
    else:
        # The package's location decides, because it need not be installed in the interpreter's own prefix.
        site = Path(__file__).parent.parent
        # `--target` puts bin/ beside the packages. Every other scheme has PREFIX/bin and PREFIX/lib/pythonX.Y/site-packages.
        prefix = site.parent.parent.parent if site.name in ("site-packages", "dist-packages") else site
        directories = [str(site / "bin"), str(prefix / "bin"), *os.get_exec_path()]
        problem = f"cannot find `{name}`: install the wheel for this platform, or set TIDEMARK_BINARIES to its directory"
    found = shutil.which(name, path=os.pathsep.join(directories))
    if found is None:
        raise TidemarkError(problem)
    return os.path.abspath(found)
