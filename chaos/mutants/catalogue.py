"""All planted bugs by name."""

from __future__ import annotations

from chaos.mutants.leader_lease import LEADER_LEASE
from chaos.mutants.log import LOG
from chaos.mutants.mutant import Mutant
from chaos.mutants.queue import QUEUE
from chaos.mutants.voters import VOTERS

MUTANTS: dict[str, Mutant] = {mutant.name: mutant for mutant in (*LOG, *VOTERS, *LEADER_LEASE, *QUEUE)}
