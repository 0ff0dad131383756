"""Sets up etcd's users through a front end, as `etcdctl user`, `role` and `auth` would."""

import base64
import json
import secrets
from contextlib import closing
from http.client import HTTPConnection

from .errors import Failed
from .settings import ETCD_USER, LEADER_KEY, PREFIX
from .workspace import STEP_TIMEOUT

# The codes of gRPC for a call without a user, and for one without the right.
NO_USER, DENIED = 3, 7


def enable_users(address: str, password: str) -> None:
    """Gives Patroni's user a role for its prefix. Checks that nothing else is allowed."""

    def call(path: str, token: str = "", expect: int = 0, **request: object) -> str:
        """Returns the token of the answer, if it has one."""
        with closing(HTTPConnection(address, timeout=STEP_TIMEOUT)) as connection:
            headers = {"Authorization": token} if token else {}
            connection.request("POST", f"/v3/{path}", json.dumps(request), headers)
            answer = json.load(connection.getresponse())
        if answer.get("code", 0) != expect:
            raise Failed(f"{path} should end with code {expect}: {answer.get('message', 'OK')}")
        return str(answer.get("token", ""))

    for name, secret in ("root", secrets.token_hex(16)), (ETCD_USER, password):
        call("auth/user/add", name=name, password=secret)
        call("auth/role/add", name=name)
        call("auth/user/grant", user=name, role=name)
    keys = {"key": _encode(PREFIX), "range_end": _encode(PREFIX[:-1] + chr(ord(PREFIX[-1]) + 1))}
    call("auth/role/grant", name=ETCD_USER, perm={"permType": "READWRITE", **keys})
    call("auth/enable")

    token = call("auth/authenticate", name=ETCD_USER, password=password)
    call("kv/range", expect=NO_USER, key=_encode(LEADER_KEY))
    call("kv/range", token, expect=DENIED, key=_encode("/service/other/leader"))


def _encode(key: str) -> str:
    return base64.b64encode(key.encode()).decode()
