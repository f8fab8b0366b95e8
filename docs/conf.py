"""The documentation site: ``bin/docs`` builds it into ``dist/docs``."""

from __future__ import annotations

import sys
from pathlib import Path

from sphinx.application import Sphinx

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))

import ringraft  # noqa: E402 - found by the path above
from docs import generated_pages  # noqa: E402

project = "ringraft"
version = release = ringraft.__version__
extensions = ["myst_parser"]
source_suffix = {".md": "markdown"}
myst_heading_anchors = 3
html_theme = "furo"
html_title = f"ringraft {version}"
html_copy_source = False
html_show_copyright = False
suppress_warnings = ["misc.highlighting_failure"]


def setup(app: Sphinx) -> None:
    """Generate the reference pages before Sphinx reads the sources."""
    app.connect("builder-inited", lambda _app: generated_pages.write(ROOT / "docs" / "generated"))
