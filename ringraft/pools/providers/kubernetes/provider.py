"""A pool's calls to Kubernetes."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Final

from ringraft.base.clock import Clock, SystemClock
from ringraft.pools.providers.base import (
    CALL_TIMEOUT_S,
    Account,
    Machine,
    MachineOffer,
    Made,
    NotMade,
    Outcome,
    Pace,
    ProviderError,
    Search,
    Start,
    Unknown,
    fingerprint,
)
from ringraft.pools.providers.kubernetes import objects, pod_status
from ringraft.pools.providers.kubernetes.kubectl import Kubectl, no_answer
from ringraft.pools.providers.kubernetes.objects import CLUSTER_LABEL
from ringraft.pools.providers.programs import NotDone
from ringraft.pools.providers.spec import Spec

PACE: Final = Pace(empty_list_s=300)
"""Each call starts a process."""


@dataclass(frozen=True, slots=True)
class Kubernetes:
    """A pool's access to a namespace."""

    spec: Spec
    namespace: str = ""
    """The one that was identified. kubectl's default may change between two calls."""
    clock: Clock = field(default_factory=SystemClock)
    end_command: str = ""
    pace: Pace = PACE

    async def identified(self) -> tuple[Kubernetes, Account]:
        """The namespace, by the unique id of an object that every namespace has. Who logs in does not matter."""
        metadata = (await self._kubectl.read("get", "serviceaccount", "default"))["metadata"]
        return replace(self, namespace=metadata["namespace"]), (fingerprint("kubernetes", metadata["uid"]),)

    async def billed(self) -> Collection[str]:
        return ()

    async def credit(self) -> float | None:
        return None

    async def offers(self, search: Search) -> list[MachineOffer]:
        """What the API server would accept now. Its dry run checks permissions, quotas and admission rules."""
        spec, label, start = self.spec, f"rr-{secrets.token_hex(5)}-dry-run", Start("true")
        async with _time_limit():
            pod = await self._kubectl.create(objects.pod_of(spec, label, start), is_dry_run=True)
            namespace = pod["metadata"]["namespace"]
            await self._kubectl.create(objects.secret_of(label, start), is_dry_run=True)
            # This is first needed when a Pod already runs.
            await self._kubectl.require(namespace, "delete", "", "pods")
        cpus, memory_gb = objects.size_of(spec)
        return [MachineOffer("pod", spec.gpu, spec.gpu_count, 0.0, cpus=cpus, memory_gb=memory_gb, location=namespace)]

    async def create(self, offer: MachineOffer, label: str, start: Start) -> Outcome:
        """The Pod comes before its Secret, so that no Secret is ever without an owner."""
        is_sent, pod = False, None
        try:
            async with _time_limit():
                await self._kubectl.create(objects.secret_of(label, Start("true")), is_dry_run=True)
                if start.excluded_hosts and await self._has_karpenter():
                    start = replace(start, excluded_hosts=())
                is_sent = True
                pod = await self._kubectl.create(objects.pod_of(self.spec, label, start))
                await self._kubectl.create(objects.secret_of(label, start, pod), secrets=start.secrets)
        except ProviderError as error:
            may_exist = pod is not None or (is_sent and not isinstance(error, NotDone))
            return Unknown(error) if may_exist else NotMade(error)
        return Made(objects.name_of(label), 0.0)

    async def machines(self, prefix: str) -> list[Machine]:
        selector = f"--selector={CLUSTER_LABEL}={objects.cluster_of(prefix)}"
        pods = (await self._kubectl.read("get", "pods", selector))["items"]
        workloads = []
        if any(map(pod_status.waits_for_kueue, pods)):
            with suppress(ProviderError):  # They only explain a wait, and the voters may not be allowed to list them.
                workloads = (await self._kubectl.read("get", "workloads.kueue.x-k8s.io"))["items"]
        machines = (pod_status.machine_of(pod, self._now_s(), workloads) for pod in pods)
        return [machine for machine in machines if machine.label.startswith(prefix)]

    async def delete(self, machine_id: str) -> None:
        selectors = f"--selector={CLUSTER_LABEL}", f"--field-selector=metadata.name={machine_id}"
        for pod in (await self._kubectl.read("get", "pods", *selectors))["items"]:
            # A lost node never confirms the end. Its worker can do no harm, because its token goes with the machine.
            force = ["--force", "--grace-period=0"] if pod_status.is_overdue(pod, self._now_s()) else []
            await self._kubectl.run("delete", "pod", machine_id, "--wait=false", "--ignore-not-found", *force)

    async def _has_karpenter(self) -> bool:
        """Karpenter starts no node for a Pod that rules one out, whether by its name or by its hostname label."""
        return any(line.startswith("karpenter.sh/") for line in (await self._kubectl.run("api-versions")).splitlines())

    @property
    def _kubectl(self) -> Kubectl:
        options = self.spec.options
        return Kubectl(options.get("context", ""), self.namespace or options.get("namespace", ""))

    def _now_s(self) -> float:
        return self.clock.wall_ms() / 1000


@asynccontextmanager
async def _time_limit() -> AsyncIterator[None]:
    """Ends a call of several commands in time. Raises ProviderError."""
    try:
        async with asyncio.timeout(CALL_TIMEOUT_S):
            yield
    except TimeoutError:
        raise no_answer(f"the call did not end within {CALL_TIMEOUT_S:g} s") from None
