"""All planted bugs by name."""

from __future__ import annotations

from chaos.mutants.lead import LEAD
from chaos.mutants.log import LOG
from chaos.mutants.mutant import Mutant
from chaos.mutants.queue import QUEUE
from chaos.mutants.voters import VOTERS

MUTANTS: dict[str, Mutant] = {mutant.name: mutant for mutant in (*LOG, *VOTERS, *LEAD, *QUEUE)}
