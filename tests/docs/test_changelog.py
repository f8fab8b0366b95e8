"""The changelog and the package agree on which release this is."""

import re
from pathlib import Path

from ringraft import __version__

CHANGELOG = Path(__file__).parents[2] / "CHANGELOG.md"


def test_the_first_section_names_this_version_and_only_a_development_version_is_unreleased():
    first, *earlier = re.findall(r"^## (.+)$", CHANGELOG.read_text("utf-8"), re.MULTILINE)
    assert first == __version__.replace(".dev0", " (unreleased)")
    assert not any("unreleased" in heading for heading in earlier)
