"""A safe YAML parser that refuses repeated keys and does not reinterpret values.

YAML 1.1 reads ``022`` as 18, ``1:30`` as 90, ``3.10`` as 3.1 and ``no`` as false. Here a value is a number only if
printing that number gives the same text, and a boolean only if it is ``true`` or ``false``. Everything else stays
text, and ``convert`` turns it into the type of its field.
"""

from __future__ import annotations

from typing import Any

import yaml

TAG = "tag:yaml.org,2002:"
NO_BREAK_SPACE = "\u00a0"
TRUTH_VALUES = {"true": True, "false": False}


class _AsTyped(yaml.SafeLoader):
    def __init__(self, stream: str | bytes) -> None:
        super().__init__(stream)
        self._checked: set[yaml.Node] = set()

    def flatten_mapping(self, node: yaml.MappingNode) -> None:
        """Refuse a repeated key. The check runs before ``<<`` is merged, because a key may override a merged one."""
        if node not in self._checked:
            self._checked.add(node)
            seen: dict[str, int] = {}
            for key in (key for key, _ in node.value if isinstance(key, yaml.ScalarNode)):
                line = key.start_mark.line + 1
                if key.value in seen:
                    problem = f"{key.value!r} appears in line {seen[key.value]} and again in line {line}"
                    raise yaml.MarkedYAMLError(problem=problem)
                seen[key.value] = line
        super().flatten_mapping(node)


def _scalar(loader: _AsTyped, node: yaml.ScalarNode) -> Any:
    text = str(loader.construct_scalar(node))
    kind = node.tag.removeprefix(TAG)
    if kind == "bool":
        return TRUTH_VALUES.get(text.lower(), text)
    try:
        number = int(text) if kind == "int" else float(text)
    except ValueError:
        return text
    return number if str(number) == text else text


for _kind in ("int", "float", "bool", "timestamp", "value"):
    _AsTyped.add_constructor(TAG + _kind, _scalar)


def parse_yaml(text: str | bytes) -> Any:
    """Parse one YAML document. Bytes are read as UTF-8 or UTF-16. Raises ValueError with the problem and its line."""
    try:
        loader = _AsTyped(text)
        try:
            return loader.get_single_data()
        finally:
            loader.dispose()
    except yaml.MarkedYAMLError as error:
        where = f" in line {error.problem_mark.line + 1}" if error.problem_mark else ""
        hint = "; indent with spaces, not tabs" if "'\\t'" in str(error.problem) else ""
        if NO_BREAK_SPACE in (text if isinstance(text, str) else text.decode("utf-8", "replace")):
            hint += "; the text has non-breaking spaces, replace them with ordinary ones"
        raise ValueError(f"{error.problem}{where}{hint}") from None
    except yaml.reader.ReaderError as error:
        raise ValueError(f"is not text at position {error.position} ({error.reason}); save it as UTF-8") from None
    except yaml.YAMLError as error:
        raise ValueError(" ".join(str(error).split())) from None
    except RecursionError:
        raise ValueError("is nested too deeply") from None
