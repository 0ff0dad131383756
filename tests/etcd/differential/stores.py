"""Starts etcd and front ends, and calls them. What it starts ends with the given `ExitStack`."""

import http.client
import itertools
import json
import os
import subprocess
import tempfile
from functools import partial
from pathlib import Path
from typing import NamedTuple

import grpc
from harness import HOST, PATIENCE_S, Process, lone_etcd, run, until

from . import wire

EVERYTHING = {"key": b"\0", "range_end": b"\0"}
SPACE_NUMBERS = itertools.count()


class Failure(NamedTuple):
    """An error as an answer. Only JSON has a status."""

    code: int
    text: str
    status: int | None = None


def failure(error):
    return Failure(error.code().value[0], error.details())


def merged(chunks):
    """Joins a `RangeStream`. Each chunk but the last must have entries, and nothing else."""
    if isinstance(chunks, Failure):
        return chunks
    *earlier, last = (chunk["range_response"] for chunk in chunks)
    fields = [sorted(chunk) for chunk in earlier]
    assert all(names == ["kvs"] for names in fields), f"the earlier chunks have {fields}"
    entries = [entry for it in (*earlier, last) for entry in it.get("kvs", [])]
    return last | ({"kvs": entries} if entries else {})


class Endpoint:
    """A member of etcd, or a front end."""

    def __init__(self, stack, url):
        self.url, address = url, url.removeprefix("http://")
        options = [
            ("grpc.enable_http_proxy", 0),
            ("grpc.max_receive_message_length", -1),
            ("grpc.initial_reconnect_backoff_ms", 100),
            ("grpc.max_reconnect_backoff_ms", 100),
        ]
        self.channel = stack.enter_context(grpc.insecure_channel(address, options))
        self.http = http.client.HTTPConnection(address, timeout=PATIENCE_S)
        stack.callback(self.http.close)

    def stub(self, shape, method):
        service, request, answer, _ = wire.METHODS[method]
        return getattr(self.channel, shape)(
            f"/{service}/{method}" if "." in service else f"/etcdserverpb.{service}/{method}",
            partial(wire.encode, request),
            partial(wire.decode, answer),
        )

    def start(self, shape, method, requests, token, timeout=PATIENCE_S):
        call = self.stub(shape, method)
        return call(requests, timeout=timeout, metadata=[("token", token)] if token else [])

    def begin(self, method, request):
        """Returns the future of an answer."""
        return self.stub("unary_unary", method).future(request, timeout=PATIENCE_S)

    def call(self, method, request, token=None):
        """Returns the answer, or a `Failure`."""
        if method == "LeaseKeepAlive":
            answers = self.stream(method, request, token)
            return answers if isinstance(answers, Failure) else answers[0]
        try:
            return self.start("unary_unary", method, request, token)
        except grpc.RpcError as error:
            return failure(error)

    def stream(self, method, request, token=None):
        """Returns all answers to one request, or a `Failure`."""
        try:
            return list(self.start("unary_stream", method, request, token))
        except grpc.RpcError as error:
            return failure(error)

    def call_json(self, method, request, token=None):
        _, kind, answer, path = wire.METHODS[method]
        body = json.dumps(wire.to_json(kind, request))
        headers = {"Grpc-Timeout": f"{PATIENCE_S}S"} | ({"Authorization": token} if token else {})
        self.http.request("POST", f"/v3/{path}", body, headers)
        reply = self.http.getresponse()
        fields = json.load(reply)
        self.http.close()
        if reply.status != 200:
            return Failure(fields["code"], fields["message"], reply.status)
        return wire.from_json(answer, fields)

    def ask(self, method, token=None, **request):
        """Returns the answer of a call that must succeed."""
        answer = self.call(method, request, token)
        assert not isinstance(answer, Failure), f"{method} at {self.url}: {answer}"
        return answer

    def save(self, token=None):
        """Returns the file of a new snapshot."""
        pieces = self.stream("Snapshot", {}, token)
        assert not isinstance(pieces, Failure), pieces
        file = Path(tempfile.mkdtemp(), "snapshot.db")
        file.write_bytes(b"".join(piece.get("blob", b"") for piece in pieces))
        return file


def start_etcd(stack, *flags, snapshot=None):
    url, command = lone_etcd(f"{stack.enter_context(tempfile.TemporaryDirectory())}/m", snapshot)
    quick = ["--heartbeat-interval=20", "--election-timeout=200", "--unsafe-no-fsync"]
    process = Process(*command, *quick, "--bcrypt-cost=4", *flags, stderr=subprocess.DEVNULL)
    stack.callback(process.close)
    etcd = Endpoint(stack, url)

    def serves():
        assert process.poll() is None, f"{process.args} has ended"
        answer = etcd.call("Range", EVERYTHING)
        return (
            not isinstance(answer, Failure) or answer.code != grpc.StatusCode.UNAVAILABLE.value[0]
        )

    until(serves)
    return etcd


def difato(*words):
    return run(os.environ["DIFATO"], *words)


def new_space(encrypted=True, snapshot=None):
    """Returns the name of a new space, which has what the snapshot has."""
    name = f"{os.environ['SUITE']}-{os.getpid()}-{next(SPACE_NUMBERS)}"
    flags = ["--max-entry-bytes=1.5MiB", *([] if encrypted else ["--plain"])]
    difato("space", "create", name, "--client=0", "--per-client=64MiB", *flags)
    if snapshot:
        difato("etcd", "import", snapshot, "--space", name, "--client=0")
    return name


def start_front_end(stack, space, *flags):
    listen = f"--listen={HOST}:0"
    process = Process(
        os.environ["DIFATO"], "etcd", "--space", space, listen, "--bcrypt-cost=4", *flags
    )
    stack.callback(process.close)
    endpoint = Endpoint(stack, process.line().split()[-1])
    endpoint.process = process
    return endpoint
