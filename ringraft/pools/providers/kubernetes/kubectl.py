"""Runs kubectl on the leader, and says what its failures mean. kubectl finds its own kubeconfig or service account."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from ringraft.config import inherited_environment
from ringraft.pools.providers.base import Cause, ProviderError, quoted
from ringraft.pools.providers.programs import NotDone, run_program

COMMAND_TIMEOUT_S = 28.0
"""Two commands fit in the time of one call."""
QUOTA_WAIT_S: Final = 10.0
NO_SERVER: Final = "127.0.0.1:0"
"""Nothing can listen there. Without a configuration, kubectl would call whatever listens on localhost:8080."""
VARIABLES: Final = {"KUBERNETES_MASTER": f"http://{NO_SERVER}", "KUBERC": "off"}
"""A user's preferences in ``kuberc`` could change what a command does."""

_NOISE: Final = re.compile(r"^(Warning: |[EWI]\d{4} ).*$|error when creating \"STDIN\": ", re.MULTILINE)
_NO_ACCESS: Final = re.compile(
    r"Unauthorized|must be logged in|getting credentials|context was not found|context .* does not exist"
    r"|error loading config|Error in configuration|x509: "
)
_NOT_PERMITTED: Final = re.compile(r"cannot \w+ resource")
_REFUSED: Final = re.compile(r"Error from server \((Forbidden|BadRequest|Invalid|NotFound)\)| is invalid|denied the")
_NOT_SENT: Final = re.compile(r"connection to the server \S+ was refused|dial tcp|Error from server \(Conflict\)")


@dataclass(frozen=True, slots=True)
class Kubectl:
    """An empty ``context`` or ``namespace`` is left to kubectl."""

    context: str = ""
    namespace: str = ""

    async def run(self, *words: str, given: str = "", secrets: Sequence[str] = ()) -> str:
        """Return a command's output. Raises NotDone, ProviderError."""
        # With --request-timeout, kubectl would not look for the Pod's service account.
        flags = [f"--context={self.context}"] if self.context else []
        flags += [f"--namespace={self.namespace}"] if self.namespace else []
        environment = inherited_environment() | VARIABLES
        try:
            finished = await run_program(["kubectl", *words, *flags], given, environment, COMMAND_TIMEOUT_S)
        except TimeoutError:
            raise no_answer(f"kubectl {words[0]} did not end within {COMMAND_TIMEOUT_S:g} s") from None
        except OSError as error:
            message = f"kubectl cannot be run ({error.strerror}); install it on every voter"
            raise NotDone(Cause.REQUEST, message) from None
        if finished.code:
            raise _failure(_NOISE.sub("", finished.errors).strip() or f"exit code {finished.code}", secrets)
        return finished.output

    async def read(self, *words: str, given: str = "", secrets: Sequence[str] = ()) -> Any:
        """Return the object that a command prints. Raises NotDone, ProviderError."""
        output = await self.run(*words, "--output=json", given=given, secrets=secrets)
        try:
            return json.loads(output)
        except ValueError:
            raise no_answer(f"kubectl {words[0]} printed no JSON") from None

    async def create(self, new: Mapping[str, Any], *, is_dry_run: bool = False, secrets: Sequence[str] = ()) -> Any:
        """Return the object as the server has stored it, or would. Raises NotDone, ProviderError."""
        dry_run = "--dry-run=server" if is_dry_run else "--dry-run=none"
        return await self.read("create", "--filename=-", dry_run, given=json.dumps(new), secrets=secrets)

    async def require(self, namespace: str, verb: str, group: str, resource: str) -> None:
        """Check a permission without using it. Raises NotDone, ProviderError."""
        review = {
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SelfSubjectAccessReview",
            "spec": {
                "resourceAttributes": {"namespace": namespace, "verb": verb, "group": group, "resource": resource}
            },
        }
        answer = await self.read("create", "--filename=-", "--validate=false", given=json.dumps(review))
        if not answer["status"]["allowed"]:
            raise _not_permitted(f"it cannot {verb} {resource} in the namespace {namespace}")


def no_answer(said: str) -> ProviderError:
    return ProviderError(Cause.UNAVAILABLE, f"Kubernetes gave no usable answer ({said}); check kubectl on the voter")


def _not_permitted(said: str) -> NotDone:
    fix = "check kubernetes.namespace, and give the voters the Role in config/kubernetes/voters.yaml there"
    return NotDone(Cause.KEY, f"Kubernetes denies the voter a permission ({said}); {fix}")


def _failure(errors: str, secrets: Sequence[str]) -> ProviderError:
    said = quoted(errors, secrets)
    if NO_SERVER in errors:
        fix = "set KUBECONFIG for every voter, or run the voters in the cluster with a service account"
        return NotDone(Cause.KEY, f"kubectl knows no cluster; {fix}")
    if _NO_ACCESS.search(errors):
        fix = "check kubernetes.context, and that kubectl works without a question on every voter"
        return NotDone(Cause.KEY, f"kubectl cannot log in ({said}); {fix}")
    if _NOT_PERMITTED.search(errors):
        return _not_permitted(said)
    if "exceeded quota" in errors:
        message = f"the namespace's quota is full ({said}); if that lasts, raise it or lower machines_max"
        return NotDone(Cause.RATE_LIMIT, message, QUOTA_WAIT_S)
    if "security context constraint" in errors:
        fix = "OpenShift chooses the user, so set kubernetes.pod.spec.securityContext.runAsUser to null"
        return NotDone(Cause.REQUEST, f"Kubernetes refuses the request ({said}); {fix}")
    if _REFUSED.search(errors):
        return NotDone(Cause.REQUEST, f"Kubernetes refuses the request ({said}); check kubernetes in pool.yaml")
    # An error of the server may quote a connection of its own, such as to etcd after the write.
    if _NOT_SENT.search(errors) and "(InternalError)" not in errors:
        return NotDone(Cause.UNAVAILABLE, str(no_answer(said)))
    return no_answer(said)
