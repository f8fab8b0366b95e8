"""A plugin with which mypy refuses ``answer.get("key")`` unless the TypedDict declares that key.

mypy accepts it, because a TypedDict may have further keys. A reader of a renamed field would then just get None.
"""

from collections.abc import Callable

from mypy.errorcodes import TYPEDDICT_ITEM
from mypy.nodes import StrExpr
from mypy.plugin import MethodSigContext, Plugin
from mypy.plugins.default import typed_dict_get_signature_callback
from mypy.types import CallableType, TypedDictType


class DeclaredKeys(Plugin):
    def get_method_signature_hook(self, fullname: str) -> Callable[[MethodSigContext], CallableType] | None:
        return _check_get if fullname == "typing.Mapping.get" else None


def _check_get(call: MethodSigContext) -> CallableType:
    match call.type, call.args:
        case TypedDictType(items=declared), [[StrExpr(value=key)], *_] if key not in declared:
            call.api.fail(f'The TypedDict has no key "{key}"', call.context, code=TYPEDDICT_ITEM)
    return typed_dict_get_signature_callback(call)


def plugin(version: str) -> type[Plugin]:
    return DeclaredKeys
