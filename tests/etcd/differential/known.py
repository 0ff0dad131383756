"""The table of differences from etcd 3.5 that are meant. Any other difference fails the test."""

from collections.abc import Callable
from typing import NamedTuple

from .stores import Failure

ASCEND = 1
NEWER_STATUS_FIELDS = "storageVersion", "dbSizeQuota", "downgradeInfo"


class Call(NamedTuple):
    method: str
    request: dict
    # The name of the caller, which has a token for each store.
    caller: str


class Known(NamedTuple):
    name: str
    reason: str
    # Whether a call and its two answers, etcd's first, show this difference.
    explains: Callable | None = None
    # Whether a front end must refuse a call that might change etcd. etcd does not get it.
    refuses: Callable | None = None
    # Changes a message in a copy of the call, so that etcd must answer as a front end does.
    rewrites: Callable | None = None


def code(answer):
    return answer.code if isinstance(answer, Failure) else 0


def span(keys):
    return keys.get("key", b""), keys.get("range_end", b"")


def comparable(call, answer):
    """Leaves out what two clusters of etcd would not share either."""
    if isinstance(answer, Failure):
        return answer
    answer, (method, request, _) = dict(answer), call
    if "header" in answer:
        answer["header"] = answer["header"].get("revision", 0)
    if "token" in answer:
        answer["token"] = "some"
    if method == "LeaseGrant" and not request["ID"]:
        answer["ID"] = answer["ID"] > 0
    if "members" in answer:
        answer["members"] = [sorted(member) for member in answer["members"]]
    if method == "Status":
        answer = dict.fromkeys(answer, "some")
    if "leases" in answer:
        answer["leases"] = sorted(lease["ID"] for lease in answer["leases"])
    if "perm" in answer:
        answer["perm"] = sorted(answer["perm"], key=span)
    if "keys" in answer:
        answer["keys"] = sorted(answer["keys"])
    if method == "LeaseTimeToLive" and 0 <= answer.get("grantedTTL", -2) - answer["TTL"] < 3000:
        answer["TTL"] = "most of it"
    return answer


def covers(keys, key):
    start, end = keys["key"], keys.get("range_end", b"")
    return key == start if not end else start <= key and (end == b"\0" or key < end)


def ways(txn):
    """Returns the puts and the deletes of each way through a transaction."""
    found = []
    for branch in txn.get("success", []), txn.get("failure", []):
        paths = [([], [])]
        for op in branch:
            if "request_put" in op:
                steps = [([op["request_put"]["key"]], [])]
            elif "request_delete_range" in op:
                steps = [([], [op["request_delete_range"]])]
            else:
                steps = ways(op["request_txn"]) if "request_txn" in op else [([], [])]
            paths = [(puts + p, deletes + d) for puts, deletes in paths for p, d in steps]
        # Equal ways count once, or those of a wide transaction would multiply without end.
        for path in paths:
            if path not in found:
                found.append(path)
    return found


def writes_twice(call):
    return call.method == "Txn" and any(
        len(set(puts)) < len(puts) or any(covers(keys, key) for keys in deletes for key in puts)
        for puts, deletes in ways(call.request)
    )


def parts(request):
    """Yields a request and all messages in it."""
    yield request
    for value in request.values():
        for item in value if isinstance(value, list) else [value]:
            if isinstance(item, dict):
                yield from parts(item)


def has_unknown(**counts):
    """Whether a call has a number outside one of these enums."""
    return lambda call: any(
        part.get(name, 0) not in range(count)
        for part in parts(call.request)
        for name, count in counts.items()
    )


def name_the_order(method, part):
    if part.get("sort_target") and not part.get("sort_order") and part.get("limit", 0) > 0:
        part["sort_order"] = ASCEND


def read_the_present(method, part):
    if method == "Txn" and part.get("revision", 0) < 0:
        part["revision"] = 0


def possible_faults(call):
    """The errors that parts of a request can cause, depending on the data."""
    for part in parts(call.request):
        if part.get("lease") and "target" not in part:
            yield from ("requested lease not found", "permission denied")
        if part.get("ignore_value") or part.get("ignore_lease"):
            yield "key not found"
        if part.get("revision", 0) > 0:
            yield from ("has been compacted", "is a future revision")


def name_two_faults(call, *answers):
    faults = tuple(possible_faults(call)) if call.method in ("Put", "Txn") else ()
    return all(code(answer) and answer.text.endswith(faults) for answer in answers) and (
        answers[0].text != answers[1].text
    )


def close_the_open_end(method, part):
    if method == "Watch" and part.get("range_end") == b"\0":
        part["range_end"] = b"\xff" * 9


def is_empty(keys):
    return keys.get("range_end", b"") not in (b"", b"\0") and keys["range_end"] <= keys["key"]


def is_denied(answer):
    text = answer.text if code(answer) else answer.get("cancel_reason", "")
    return text.endswith("permission denied")


def differ_in_hashes(call, theirs, ours):
    if call.method != "HashKV" or code(theirs) or code(ours):
        return False
    revision = call.request.get("revision") or theirs["header"]
    # After a compaction at revision 0, etcd says 0 and not -1.
    theirs = {"compact_revision": -1} | theirs
    if revision == ours["compact_revision"]:
        # etcd has kept the answer from before that compaction.
        theirs["compact_revision"] = revision
    return ours == theirs | {"hash": ours["hash"], "hash_revision": revision}


def hashes_an_empty_store(call, theirs, ours):
    if call.method != "HashKV" or call.request.get("revision") or code(theirs) or code(ours):
        return False
    empty = {"header": ours["header"], "hash": 1084519789, "compact_revision": -1}
    return theirs == empty and ours["hash_revision"] == ours["header"]


TABLE = [
    Known(
        "a watch with an open end",
        "It needs the right to read all its keys. etcd 3.5.30 checks only the first.",
        rewrites=close_the_open_end,
    ),
    Known(
        "the right to an empty range",
        "The right to its first key is enough. etcd wants one permission around both ends.",
        explains=lambda call, theirs, ours: (
            is_empty(call.request)
            and is_denied(theirs)
            and (code(ours) == 11 or ours.keys() <= {"header"} or "canceled" in ours)
        ),
    ),
    Known(
        "a transaction without keys, and `UserGet` without a name",
        "They need a user like all others. etcd finds nothing to check.",
        explains=lambda call, theirs, ours: (
            code(ours)
            and ours.text == "etcdserver: user name is empty"
            and (call.method, code(theirs)) in (("Txn", 0), ("UserGet", 9))
            and not any(part.get("key") or part.get("name") for part in parts(call.request))
        ),
    ),
    Known(
        "the list of leases",
        "It needs the role root. etcd also shows it to a user who may read the keys of all leases.",
        explains=lambda call, theirs, ours: (
            call.method == "LeaseLeases" and call.caller != "root" and is_denied(ours)
        ),
    ),
    Known(
        "the permissions of the role root",
        "`RoleGet` shows that it may do everything, as in etcd 3.6. etcd 3.5 shows its grants.",
        explains=lambda call, theirs, ours: (
            (call.method, call.request, code(theirs)) == ("RoleGet", {"role": "root"}, 0)
            and ours == theirs | {"perm": [{"permType": 2, "range_end": b"\0"}]}
        ),
    ),
    Known(
        "the list of members",
        "It needs no user, because Patroni asks before it logs in.",
        explains=lambda call, theirs, ours: (
            call.method == "MemberList" and code(theirs) in (2, 3, 16) and not code(ours)
        ),
    ),
    Known(
        "whether authentication is on",
        "`AuthStatus` needs no user, as in etcd 3.7. etcd 3.5 wants the role root.",
        explains=lambda call, theirs, ours: (
            call.method == "AuthStatus" and code(theirs) in (3, 7, 9, 16) and not code(ours)
        ),
    ),
    Known(
        "the fields of `Status`",
        "It has those that etcd 3.6 has added.",
        explains=lambda call, theirs, ours: (
            (call.method, code(theirs)) == ("Status", 0)
            and ours == theirs | dict.fromkeys(NEWER_STATUS_FIELDS, "some")
        ),
    ),
    Known(
        "a second compaction at revision 0",
        "Like the first, it succeeds and drops nothing. etcd calls it compacted.",
        explains=lambda call, theirs, ours: (
            call.method == "Compact"
            and call.request["revision"] == 0
            and (code(theirs), code(ours)) == (11, 0)
        ),
    ),
    Known(
        "hashes",
        "They cover the entries of one revision, which the answer names as in etcd 3.6.",
        explains=differ_in_hashes,
    ),
    Known(
        "the hash after a compaction at revision 0",
        "It covers the present. etcd goes on answering with the hash of an empty store.",
        explains=hashes_an_empty_store,
    ),
    Known(
        "`HashKV` and `Compact` with a negative revision",
        "It is called compacted, whoever asks. etcd checks the caller first, and hashes nothing.",
        explains=lambda call, theirs, ours: (
            call.method in ("HashKV", "Compact")
            and call.request.get("revision", 0) < 0
            and code(ours) == 11
        ),
    ),
    Known(
        "the hash of a compacted revision",
        "It is called compacted. etcd remembers the hashes of its last ten compactions.",
        explains=lambda call, theirs, ours: (
            (call.method, code(theirs), code(ours)) == ("HashKV", 0, 11)
            and ours.text.endswith("compacted")
            and 0 < call.request.get("revision", 0) < theirs["header"]
        ),
    ),
    Known(
        "a refused hash",
        "It has the usual code and text. etcd 3.5 forgets to translate its own, and sends code 2.",
        explains=lambda call, theirs, ours: (
            (call.method, code(theirs)) == ("HashKV", 2)
            and code(ours)
            and ours.text == theirs.text.replace("auth:", "etcdserver:")
        ),
    ),
    Known(
        "a write with several faults",
        "The error names the first that the service meets. etcd checks all puts before the ranges.",
        explains=name_two_faults,
    ),
    Known(
        "a limit with a sort target and no order",
        "All entries are sorted. etcd sorts only the first `limit + 1` keys, and misses the least.",
        rewrites=name_the_order,
    ),
    Known(
        "a negative revision in a transaction",
        "It means the present, as in `Range` and in etcd's reference. etcd calls it compacted.",
        rewrites=read_the_present,
    ),
    Known(
        "the shortest lease",
        "It lasts 5 s, so that it outlives a change of the sequencer. etcd's lasts 2 s or less.",
        explains=lambda call, theirs, ours: (
            call.method == "LeaseGrant"
            and call.request["TTL"] < 5
            and not code(theirs)
            and ours == theirs | {"TTL": 5}
        ),
    ),
    Known(
        "an unknown way to sort",
        "It is refused, as by etcd 3.7. etcd 3.5 ignores such an order, and crashes on a target.",
        refuses=has_unknown(sort_order=3, sort_target=5),
    ),
    Known(
        "an unknown way to compare",
        "It is refused. etcd takes an unknown result as true, and an unknown target as equal.",
        refuses=has_unknown(result=4, target=5),
    ),
    Known(
        "a key written twice",
        "etcd means to refuse this too. It misses deletes with an open end, and some nested ones.",
        refuses=writes_twice,
    ),
    # The run and `test_details.py` see to the rest themselves.
    Known(
        "the version",
        "It is 3.7.1. `/version` and a snapshot name the storage's too. See `test_version.py`.",
    ),
    Known(
        "an error in a stream of JSON",
        "It also has `code`, as in etcd 3.6. See `test_version.py`.",
    ),
    Known(
        "a permission that is granted again",
        "It replaces the old one. etcd keeps both if an earlier permission has the same first key.",
    ),
    Known(
        "the order of events in a saved snapshot",
        "Its last revision has the puts by key and then the deletes, because it is read by key.",
    ),
    Known(
        "a watch that loses its right",
        "It is cancelled, so that no later event leaks. etcd leaves it running.",
    ),
]
