"""``kubernetes.pod``, the user's part of each Pod: how it is merged, and what it may not set."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from ringraft.base.schema import Fault, escape, kind, shown

CONTAINER: Final = "worker"
OWN_PREFIX: Final = "ringraft/"
"""Of the labels and annotations by which a cluster finds its objects."""
MERGED_LISTS: Final = {"containers": "name", "env": "name", "volumes": "name", "volumeMounts": "mountPath"}
"""The lists that ringraft fills too, with the field that identifies an entry."""
START_VARIABLE: Final = "RR_START"
METADATA: Final = ("labels", "annotations")
"""Any other field, such as a name, an owner or a finalizer, could hide a Pod or keep it for ever."""
OWN_OF_WORKER: Final = {
    "image": "set image at the top of pool.yaml",
    "command": "the container runs the worker, so remove it",
    "args": "the container runs the worker, so put its settings under worker",
    "restartPolicy": "a machine runs only once, so remove it",
    "restartPolicyRules": "a machine runs only once, so remove it",
}
OWN_RESOURCES: Final = {"cpu": "kubernetes.cpus", "memory": "kubernetes.memory_gb"}
AT: Final = "/kubernetes/pod"


def merged(base: Any, overlay: Any, name: str = "") -> Any:
    """Merge objects by field, and ``MERGED_LISTS`` by entry. Null removes a field, and any other value replaces it."""
    if isinstance(overlay, dict):
        fields = dict(base) if isinstance(base, dict) else {}
        for field, value in overlay.items():
            if value is None:
                fields.pop(field, None)
            else:
                fields[field] = merged(fields.get(field), value, field)
        return fields
    if name in MERGED_LISTS and isinstance(base, list) and isinstance(overlay, list):
        key = MERGED_LISTS[name]
        entries = {entry[key]: entry for entry in base}
        for entry in overlay:
            # A volume has one source, so the user's takes the place of ours.
            entries[entry[key]] = merged(None if name == "volumes" else entries.get(entry[key]), entry)
        return list(entries.values())
    return overlay


def worker_of(overlay: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return what a valid overlay says of the worker's container."""
    return next(iter(overlay.get("spec", {}).get("containers", ())), {})


def chooses_nodes(overlay: Mapping[str, Any]) -> bool:
    return any(field in overlay.get("spec", {}) for field in ("nodeSelector", "affinity", "nodeName"))


def overlay_faults(overlay: Mapping[str, Any]) -> Iterator[Fault]:
    """What would break the merge, or hide, multiply or replace the worker. The API server checks the rest."""
    if shape_faults := list(_shape_faults(overlay)):
        yield from shape_faults
        return
    for field in overlay:
        if field not in ("metadata", "spec"):
            yield Fault(f"{AT}/{escape(field)}", "cannot be set; each machine is one Pod, so give metadata and spec")
    for field, entries in overlay.get("metadata", {}).items():
        if field not in METADATA:
            yield Fault(f"{AT}/metadata/{escape(field)}", "could hide or keep a Pod; give only labels and annotations")
            continue
        for name in entries:
            if name.startswith(OWN_PREFIX):
                yield Fault(f"{AT}/metadata/{field}", f"has {shown(name)}, by which a Pod is found; remove it")
    spec = overlay.get("spec", {})
    if spec.get("restartPolicy", "Never") != "Never":
        yield Fault(f"{AT}/spec/restartPolicy", f"is {shown(spec['restartPolicy'])}; a machine runs once, so remove it")
    for index, container in enumerate(spec.get("containers", ())):
        yield from _container_faults(container, f"{AT}/spec/containers/{index}")


def _container_faults(container: Mapping[str, Any], at: str) -> Iterator[Fault]:
    if container["name"] != CONTAINER:
        fix = f"write name: {CONTAINER}, or list a sidecar under initContainers with restartPolicy: Always"
        yield Fault(f"{at}/name", f"is {shown(container['name'])}, and a second container would keep the Pod; {fix}")
        return
    for field, fix in OWN_OF_WORKER.items():
        if field in container:
            yield Fault(f"{at}/{field}", f"cannot be set; {fix}")
    if any(variable["name"] == START_VARIABLE for variable in container.get("env", ())):
        yield Fault(f"{at}/env", f"has {START_VARIABLE}, which holds the start command; choose another name")
    for section in ("requests", "limits"):
        for resource, field in OWN_RESOURCES.items():
            if resource in container.get("resources", {}).get(section, {}):
                yield Fault(f"{at}/resources/{section}/{resource}", f"cannot be set; set {field}")


_RESOURCES: Final[dict[str, Any]] = {"requests": {}, "limits": {}}
_NODE_AFFINITY: Final[dict[str, Any]] = {
    "preferredDuringSchedulingIgnoredDuringExecution": [{}],
    "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [{"matchFields": [{}]}]},
}
SHAPE: Final[dict[str, Any]] = {
    "metadata": {"labels": {}, "annotations": {}},
    "spec": {
        "containers": [{"env": [{}], "volumeMounts": [{}], "resources": _RESOURCES}],
        "volumes": [{}],
        "affinity": {"nodeAffinity": _NODE_AFFINITY},
    },
}
"""The objects and lists that ringraft reads or adds to."""


def _shape_faults(value: Any, shape: Any = SHAPE, at: str = AT) -> Iterator[Fault]:
    if type(value) is not type(shape):
        yield Fault(at, f"must be {kind(shape)}, as in a Pod, but is {kind(value)}")
    elif isinstance(value, dict):
        for field, inner in value.items():
            if field in shape:
                yield from _shape_faults(inner, shape[field], f"{at}/{field}")
            else:
                yield from _key_faults({field: inner}, at)
    else:
        key = MERGED_LISTS.get(at.rpartition("/")[2])
        for index, entry in enumerate(value):
            yield from _shape_faults(entry, shape[0], f"{at}/{index}")
            if key and isinstance(entry, dict) and not isinstance(entry.get(key), str):
                yield Fault(f"{at}/{index}/{key}", "must be given as text, because entries are merged by it")


def _key_faults(value: Any, at: str) -> Iterator[Fault]:
    """YAML has keys that JSON lacks."""
    if isinstance(value, list):
        for index, entry in enumerate(value):
            yield from _key_faults(entry, f"{at}/{index}")
    elif isinstance(value, dict):
        for field, inner in value.items():
            if isinstance(field, str):
                yield from _key_faults(inner, f"{at}/{escape(field)}")
            else:
                yield Fault(at, f"has the key {shown(field)}, which is no text; write it in quotes")
