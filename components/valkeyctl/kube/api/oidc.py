"""The ID token of a kubeconfig's `auth-provider: oidc`, and its renewal.

An issuer may accept each refresh token only once. The new tokens are therefore saved to the kubeconfig, as kubectl does
it, or the user would be logged out. Agents cannot import this module, because they do not have PyYAML.
"""

import base64
import json
import threading
import time
from collections.abc import Generator, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from http import HTTPStatus
from pathlib import Path
from typing import Any, BinaryIO
from urllib.parse import quote_plus

import urllib3
import yaml

from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.errors import KubeconfigError
from valkeyctl.kube.api.kubeconfig import ApiTarget, data_of, default_files, read_user
from valkeyctl.kube.api.pool import create_pool

#: As in client-go, a token is renewed this long before it expires.
RENEWAL_MARGIN_S = 10.0
ISSUER_TIMEOUT_S = 10.0
LOCK_WAIT_S = 30.0
_ID_TOKEN = "id-token"  # noqa: S105 - a key
_REFRESH_TOKEN = "refresh-token"  # noqa: S105 - a key
_LOG_IN = "Log in again, and check that kubectl works."

Config = Mapping[str, Any]

_renewal = threading.Lock()
#: The latest tokens of each kubeconfig that was given as contents, by the refresh token in it.
_renewed: dict[str, Config] = {}


def id_token(target: ApiTarget) -> str:
    """Return an ID token that has not expired, and renew it if necessary. Thread-safe. Raises KubeconfigError."""
    given: Config = target.user["auth-provider"].get("config") or {}
    if _is_valid(given):
        return given[_ID_TOKEN]
    try:
        with _renewal:
            if target.user_file is None:
                return _token_of_contents(target, given)
            return _token_of_file(target, target.user_file)
    except (OSError, yaml.YAMLError) as error:
        raise KubeconfigError(
            f"{target.origin}: cannot save a renewed OIDC token",
            # A parser's message would quote the file.
            cause=str(error) if isinstance(error, OSError) else "the kubeconfig cannot be edited as YAML",
            remedy="Make the kubeconfig and its directory writable, or use an exec credential plugin.",
        ) from None


def remaining_s(token: str) -> float:
    """Return the seconds until an ID token expires, or 0 if it is not a JWT with an expiry."""
    try:
        claims = json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))
        return float(claims["exp"]) - time.time()
    except ValueError, LookupError, TypeError:
        return 0.0


def _is_valid(config: Config) -> bool:
    return remaining_s(str(config.get(_ID_TOKEN))) > RENEWAL_MARGIN_S


def _token_of_file(target: ApiTarget, path: Path) -> str:
    """Return the file's token, which kubectl or Pulumi's provider may have renewed meanwhile, or else renew it."""

    def stored() -> Config:
        return (read_user(path, target.user_name).get("auth-provider") or {}).get("config") or {}

    if _is_valid(config := stored()):
        return config[_ID_TOKEN]
    with _locked(path) as file:
        if not _is_valid(config := stored()):
            tokens = _request_tokens(config, target.origin)
            _save(file, config[_REFRESH_TOKEN], tokens)
            config = tokens
    return _require_id_token(config, target.origin)


def _token_of_contents(target: ApiTarget, given: Config) -> str:
    """Renew a token in memory, and in the user's own kubeconfig if the contents are a copy of it."""
    key = str(given.get(_REFRESH_TOKEN))
    config = {**given, **_renewed.get(key, {})}
    if _is_valid(config):
        return config[_ID_TOKEN]
    spent = str(config.get(_REFRESH_TOKEN))
    originals = {path.resolve(): path for path in default_files() if _logins(path.read_bytes(), spent)[1]}
    with ExitStack() as stack:
        files = [stack.enter_context(_locked(path)) for path in originals.values()]
        tokens = _request_tokens(config, target.origin)
        _renewed[key] = tokens
        for file in files:
            _save(file, spent, tokens)
    return _require_id_token(tokens, target.origin)


def _require_id_token(tokens: Config, where: str) -> str:
    if not tokens[_ID_TOKEN]:
        raise KubeconfigError(
            f"{where}: the OIDC issuer returned no ID token", remedy="Log in again with the scope `openid`."
        )
    return tokens[_ID_TOKEN]


def _request_tokens(config: Config, where: str) -> dict[str, str]:
    """Spend the refresh token (RFC 6749, section 6), and return both new tokens under the kubeconfig's keys."""
    failure = f"{where}: cannot renew the expired OIDC token"
    for key in ("idp-issuer-url", "client-id", _REFRESH_TOKEN):
        if not config.get(key):
            raise KubeconfigError(failure, cause=f"the auth-provider has no {key}", remedy=_LOG_IN)
    try:
        response = _post_refresh_token(config, where)
        reply = response.json()
        if response.status != HTTPStatus.OK:
            raise KubeconfigError(failure, cause=f"the issuer returned {reply.get('error')}", remedy=_LOG_IN)
        return {
            _ID_TOKEN: reply.get("id_token") or "",
            _REFRESH_TOKEN: reply.get("refresh_token") or config[_REFRESH_TOKEN],
        }
    except urllib3.exceptions.HTTPError as error:
        raise KubeconfigError(failure, cause=str(error), remedy=_LOG_IN) from error
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        cause = f"{config['idp-issuer-url']} did not respond like an OIDC issuer"
        raise KubeconfigError(failure, cause=cause, remedy=_LOG_IN) from error


def _post_refresh_token(config: Config, where: str) -> urllib3.BaseHTTPResponse:
    ca_pem = data_of(config, "idp-certificate-authority", where)

    def send(method: str, url: str, **options: Any) -> urllib3.BaseHTTPResponse:
        with create_pool(ApiTarget(url, where, ca_pem)) as pool:
            return pool.request(method, url, timeout=ISSUER_TIMEOUT_S, **options)

    discovery = f"{config['idp-issuer-url'].rstrip('/')}/.well-known/openid-configuration"
    endpoint = send("GET", discovery, retries=urllib3.Retry(connect=0, read=0, other=0)).json()["token_endpoint"]
    once: dict[str, Any] = {"retries": False, "redirect": False, "encode_multipart": False}
    form = {"grant_type": "refresh_token", "refresh_token": config[_REFRESH_TOKEN]}
    client = {"client_id": str(config["client-id"])}
    if secret := config.get("client-secret"):
        client["client_secret"] = str(secret)
        # An issuer accepts the secret either in the header or in the form. client-go tries them in this order.
        headers = urllib3.make_headers(basic_auth=":".join(map(quote_plus, client.values())))
        response = send("POST", endpoint, fields=form, headers=headers, **once)
        if response.status == HTTPStatus.OK:
            return response
    return send("POST", endpoint, fields=form | client, **once)


@contextmanager
def _locked(path: Path) -> Generator[BinaryIO]:
    """Hold kubectl's lock of a kubeconfig, and open it for writing. That can fail, so it precedes the renewal."""
    lock = path.with_name(f"{path.name}.lock")
    for _ in Poll(f"the lock {lock}", LOCK_WAIT_S, interval_s=0.1):
        with suppress(FileExistsError):
            lock.touch(exist_ok=False)
            break
    else:
        raise KubeconfigError(f"{path} is locked", remedy=f"If no kubectl or Pulumi is running, delete {lock}.")
    try:
        with path.open("r+b") as file:
            yield file
    finally:
        lock.unlink(missing_ok=True)


def _save(file: BinaryIO, spent: str, tokens: Mapping[str, str]) -> None:
    """Write `tokens` to each login that has the `spent` refresh token. In place, which keeps links, owner and mode."""
    document, logins = _logins(file.read(), spent)
    for login in logins:
        kept = [(key, value) for key, value in login.value if key.value not in tokens]
        login.value = [*kept, *((_string(key), _string(token)) for key, token in tokens.items())]
    contents = yaml.serialize(document, encoding="utf-8", allow_unicode=True)
    file.seek(0)
    file.write(contents)
    file.truncate()


def _logins(contents: bytes, refresh_token: str) -> tuple[yaml.Node | None, list[yaml.MappingNode]]:
    """Return a kubeconfig as YAML nodes, which keep the spelling of every value, and its maps with this token."""
    document: yaml.Node | None = yaml.compose(contents, yaml.CSafeLoader)
    entry = (_REFRESH_TOKEN, refresh_token)
    return document, [one for one in _maps(document) if any((k.value, v.value) == entry for k, v in one.value)]


def _maps(node: yaml.Node | None) -> Iterator[yaml.MappingNode]:
    if isinstance(node, yaml.MappingNode):
        yield node
        for _, value in node.value:
            yield from _maps(value)
    elif isinstance(node, yaml.SequenceNode):
        for item in node.value:
            yield from _maps(item)


def _string(text: str) -> yaml.ScalarNode:
    return yaml.ScalarNode("tag:yaml.org,2002:str", text)
