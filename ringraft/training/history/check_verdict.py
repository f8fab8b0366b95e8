"""The verdict of a collapse check, whose gauntlet has a ``decision`` for each model and from the other side."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from ringraft.payloads.plans import gauntlet_report
from ringraft.responses.ratings import GauntletVerdict
from ringraft.training.ratings import decline
from ringraft.training.ratings.statistics import Decision

CHECK_ID: Final = re.compile(r"loop-[0-9a-f]{12}\.g\d+\.check\Z")
"""As ``controller.checks`` names it."""


def judge_check(progress: Mapping[str, Any], run_lead: float) -> GauntletVerdict:
    """Word a finished check. Its candidate is an earlier model, and its opponents are the suspects, newest first."""
    report = gauntlet_report(progress)
    newest = report["opponents"][0]
    if decline.confirms_fall(report, run_lead):
        detail = "Every checked model is much weaker than the earlier one."
        return {"state": "collapsed", "answer": "Collapsed", "detail": detail}
    if decline.is_slight(newest.get("points"), run_lead):
        detail = "The newest model is too few points behind the earlier one for a collapse."
    elif report["decision"] == Decision.UNDECIDED:
        detail = "The games do not tell whether every checked model is much weaker than the earlier one."
        return {"state": "undecided", "answer": "Undecided", "detail": detail}
    elif newest["decision"] == Decision.BETTER:
        detail = f"The newest model fell, but an older one did not. A collapse takes {decline.LASTING} in a row."
        return {"state": "undecided", "answer": "Not confirmed", "detail": detail}
    else:
        detail = "Not every checked model is much weaker than the earlier one, so no fall has lasted."
    return {"state": "no_collapse", "answer": "No collapse", "detail": detail}
