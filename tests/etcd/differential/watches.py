"""Records what the watches of one stream get, in a form that does not depend on timing."""

import queue
import threading
import time

import grpc
from harness import PATIENCE_S

from .stores import Failure, failure

NO_WATCH = -1
# etcd drops a progress request while a watch catches up, so it is sent again after this time.
REPEAT_S = 0.03


class Stream:
    def __init__(self, endpoint, token=None, notes_answers=False):
        """With `notes_answers`, the log of a live watch also shows where each answer begins."""
        self.notes_answers, self.live = notes_answers, set()
        self.requests, self.answers = queue.Queue(), queue.Queue()
        requests = iter(self.requests.get, None)
        self.call = endpoint.start("stream_stream", "Watch", requests, token, timeout=None)
        # The request of each watch that has not ended.
        self.open = {}
        # For each watch, its events and its ends.
        self.log = {}
        self.progress = 0
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        try:
            for answer in self.call:
                self.answers.put(answer)
        except grpc.RpcError as error:
            self.answers.put(failure(error))

    def close(self):
        self.requests.put(None)
        self.call.cancel()

    def take(self, timeout=PATIENCE_S):
        """Records the next answer, and returns it."""
        answer = self.answers.get(timeout=timeout)
        assert not isinstance(answer, Failure), f"the stream has ended: {answer}"
        watch = answer.get("watch_id", 0)
        if "created" in answer:
            pass
        elif "canceled" in answer:
            self.open.pop(watch, None)
            end = {name: answer[name] for name in answer.keys() - {"header", "watch_id"}}
            self.log[watch].append(end)
        elif watch == NO_WATCH:
            self.progress = answer["header"]["revision"]
        else:
            if watch in self.live and "events" in answer:
                self.log[watch].append({"answer": answer["header"]["revision"]})
            self.log[watch] += answer.get("events", [])
        return answer

    def create(self, request):
        """Returns the answer that says whether the watch exists."""
        self.requests.put({"create_request": request})
        while "created" not in (answer := self.take()):
            pass
        if "canceled" not in answer:
            self.open[answer.get("watch_id", 0)] = request
            self.log.setdefault(answer.get("watch_id", 0), [])
            # How a watch from the past is grouped depends on when it has caught up.
            is_past = 0 < request.get("start_revision", 0) <= answer["header"]["revision"]
            self.live.discard(answer.get("watch_id", 0))
            if self.notes_answers and not is_past:
                self.live.add(answer.get("watch_id", 0))
        return answer

    def until_ended(self, watch):
        while watch in self.open:
            self.take()

    def cancel(self, watch):
        """Waits for the answer, which also a watch gets that has ended as compacted."""
        self.requests.put({"cancel_request": {"watch_id": watch}})
        while self.log[watch][-1:] != [{"canceled": True}]:
            self.take()

    def catch_up(self, revision):
        """Waits for all events up to the present revision.

        No progress is reported while a watch is compacted or starts later, so this cancels those.
        """
        for watch, request in list(self.open.items()):
            if request.get("start_revision", 0) > revision:
                self.cancel(watch)
        self.progress, deadline = 0, time.monotonic() + PATIENCE_S
        while True:
            for watch, log in self.log.items():
                if log and "compact_revision" in log[-1]:
                    self.cancel(watch)
            if not self.open or self.progress >= revision:
                return
            assert time.monotonic() < deadline, f"no progress to revision {revision}: {self.open}"
            if self.answers.empty():
                self.requests.put({"progress_request": {}})
            try:
                self.take(REPEAT_S)
            except queue.Empty:
                pass
