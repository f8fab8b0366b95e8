"""Where the store is, and the credentials for it. They are always given, so no metadata service is ever asked."""

from __future__ import annotations

import configparser
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from ringraft.base.extras import missing_extra
from ringraft.settings.store_url import parse_store_url
from ringraft.settings.tree import DataSettings

REGION: Final = "us-east-1"
"""The region when none is set. Stores without regions accept it."""
KEY_ID: Final = "aws_access_key_id"
SECRET_KEY: Final = "aws_secret_access_key"
ENDPOINT_VARIABLES: Final = ("aws_endpoint_url_s3", "aws_endpoint_url")
REGION_VARIABLES: Final = ("aws_region", "aws_default_region")
FILE_BYTES_MAX: Final = 1 << 16


class BadAccess(Exception):
    """The store cannot be used with these settings. The message has the next step."""


@dataclass(frozen=True, slots=True)
class Access:
    """A bucket, a prefix in it, and static credentials."""

    bucket: str
    prefix: str
    endpoint: str | None
    region: str
    key_id: str
    secret_key: str = field(repr=False)
    session_token: str | None = field(default=None, repr=False)

    @property
    def url(self) -> str:
        return f"s3://{self.bucket}/{self.prefix}".rstrip("/")

    def as_file(self) -> str:
        """The text of a credentials file that gives this access."""
        values = {KEY_ID: self.key_id, SECRET_KEY: self.secret_key, "aws_session_token": self.session_token}
        values |= {"region": self.region, "endpoint_url": self.endpoint}
        return "".join(f"{name} = {value}\n" for name, value in values.items() if value)


def configured_access(settings: DataSettings, variables: Mapping[str, str]) -> Access:
    """Resolve the access to ``data.store``. Raises BadAccess."""
    given = settings.store_endpoint, settings.store_region, settings.store_credentials_file
    return access_of(settings.store or "", variables, *given)


def access_of(
    url: str, variables: Mapping[str, str], endpoint: str | None, region: str | None, file: Path | None
) -> Access:
    """Resolve the access to ``url``. The ``AWS_`` variables supply what is None. Reads a file. Raises BadAccess."""
    try:
        bucket, prefix = parse_store_url(url)
    except ValueError as error:
        raise BadAccess(f"{url[:200]!r} {error}") from None
    if missing := missing_extra("s3", "obstore"):
        raise BadAccess(f"the object store {url} needs {missing}")
    values = {name.lower(): value.strip() for name, value in variables.items() if value.strip()}
    endpoint = endpoint or _first_of(ENDPOINT_VARIABLES, values)
    region = region or _first_of(REGION_VARIABLES, values)
    if file is None and KEY_ID not in values and "aws_shared_credentials_file" in values:
        file = Path(values["aws_shared_credentials_file"])
    if file is not None:
        values = _read(file, values.get("aws_profile", "default"))
    elif KEY_ID not in values or SECRET_KEY not in values:
        raise BadAccess(
            f"the object store {url} needs credentials; set {KEY_ID.upper()} and {SECRET_KEY.upper()}, "
            "or data.store_credentials_file"
        )
    endpoint = endpoint or _first_of(("endpoint_url", *ENDPOINT_VARIABLES), values)
    region = region or _first_of(("region", *REGION_VARIABLES), values)
    if endpoint is not None and not endpoint.startswith(("http://", "https://")):
        raise BadAccess(f"the store's endpoint is {endpoint[:200]!r}; it must start with https:// or http://")
    credentials = values[KEY_ID], values[SECRET_KEY], values.get("aws_session_token") or None
    if not all(one.isascii() and one.isprintable() and " " not in one for one in credentials if one):
        raise BadAccess(f"a credential in {file or 'the AWS_ variables'} has a space or a special character; remove it")
    return Access(bucket, prefix, endpoint and endpoint.rstrip("/"), region or REGION, *credentials)


def _first_of(names: Sequence[str], values: Mapping[str, str]) -> str | None:
    return next((values[name] for name in names if values.get(name)), None)


def _read(file: Path, profile: str) -> dict[str, str]:
    """Read a profile of an AWS credentials file, or a file of ``NAME=value`` lines. Errors never quote its text."""
    parser = configparser.ConfigParser(interpolation=None, strict=False, inline_comment_prefixes=("#",))
    form = f"it needs the lines {KEY_ID} = … and {SECRET_KEY} = …"
    try:
        with file.open("rb") as opened:
            data = opened.read(FILE_BYTES_MAX + 1)
        if len(data) > FILE_BYTES_MAX:
            raise BadAccess(f"the store's credentials file {file} is larger than {FILE_BYTES_MAX} bytes; {form}")
        text = data.decode("utf-8-sig")
        lines = (line.strip().removeprefix("export ") for line in text.splitlines())
        parser.read_string("\n".join((f"[{profile}]", *lines)))
    except OSError as error:
        raise BadAccess(f"the store's credentials file {file} cannot be read: {error.strerror}") from None
    except (UnicodeError, configparser.Error):
        raise BadAccess(
            f"the store's credentials file {file} is not UTF-8 text with NAME = value lines; {form}"
        ) from None
    found = {name: value.strip("\"'") for name, value in parser[profile].items()}
    if not found.get(KEY_ID) or not found.get(SECRET_KEY):
        raise BadAccess(f"the store's credentials file {file} has no keys for the profile {profile}; {form}")
    return found
