"""The web UI compares codes as text, so no compiler notices when one is renamed."""

import re

from cluster import ROOT


def test_web_ui_uses_only_documented_codes():
    source = "".join(path.read_text() for path in (ROOT / "web/src").glob("*.ts*"))
    uses = re.findall(r"\bcode [!=]== '\w+'|_CODES = \[[^]]+", source)
    codes = set(re.findall(r"'(\w+)'", " ".join(uses)))
    documented = set(re.findall(r"`(\w+)`", (ROOT / "docs/reference/api.md").read_text()))
    assert codes and codes - documented == set()
