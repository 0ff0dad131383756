"""usage: ledger_load.py JOURNAL VERSION...

Puts load on test-ledger (tests/programs/ledger.rs) with `difato send`, and checks what it answers.
DIFATO_CLIENT names the client.

Four senders keep making deposits and payments. Each sends a request once, and a request that fails
ends the run. For each line of input, this prints the longest wait for an answer since the last one.
After an empty line, it adds the answers to the file JOURNAL, which has those of earlier runs.

It then checks that the ledger has exactly the journal's entries, that their replies are still the
ones that were given, and that this run was answered by these versions, one after the other.
"""

import os
import random
import re
import subprocess
import sys
import threading
import time
import traceback
import zlib
from collections import Counter
from itertools import groupby
from pathlib import Path

SEND = ["difato", "send", "--share", "--lines", "--replies", "--timeout", "5m"]
SENDERS = 4
# Each sender has so many requests in flight, so that a seal is likely to fall among them.
IN_FLIGHT = 4
# The pause between two rounds leaves the processor to the servers and the commands.
REST_SECONDS = 0.05
ACCOUNTS = ["ann", "bob", "eve", "joe"]
ENTRY = re.compile(r"(.*) => v(\d+) entry (\d+): (.*)")


class Sender(threading.Thread):
    def __init__(self, seed: int, stop: threading.Event) -> None:
        super().__init__(daemon=True)
        self.dice, self.stop = random.Random(seed), stop
        self.lines: list[str] = []
        # The seconds that each round has waited for its last answer.
        self.waits: list[float] = []

    def request(self) -> str:
        payer, payee = self.dice.sample(ACCOUNTS, 2)
        amount = self.dice.randrange(1, 200)
        # Fees drain the accounts, so some payments are refused, and depend on all earlier ones.
        if self.dice.random() < 0.1:
            return f"deposit {payee} {amount}"
        return f"pay {payer} {payee} {amount}"

    def run(self) -> None:
        try:
            self.send_until_stopped()
        except Exception:
            traceback.print_exc()
            os._exit(1)

    def send_until_stopped(self) -> None:
        pipe = subprocess.PIPE
        with subprocess.Popen(SEND, stdin=pipe, stdout=pipe, text=True) as send:
            assert send.stdin and send.stdout
            while not self.stop.wait(REST_SECONDS):
                requests, began = [self.request() for _ in range(IN_FLIGHT)], time.monotonic()
                print(*requests, sep="\n", file=send.stdin, flush=True)
                for request in requests:
                    _order, _, reply = send.stdout.readline().rstrip("\n").partition(" ")
                    assert reply, f"`{request}` got no answer"
                    self.lines.append(f"{request} => {reply}")
                self.waits.append(time.monotonic() - began)
        assert send.returncode == 0, "difato send has failed"

    def longest_wait(self) -> float:
        """Since the last call. Waits for a new round, so that the present wait is included."""
        wanted = len(self.waits) + 2
        while len(self.waits) < wanted:
            time.sleep(REST_SECONDS)
        longest = max(self.waits[:wanted])
        del self.waits[:wanted]
        return longest


def parse(line: str) -> tuple[str, int, int, str]:
    """Returns an entry's request, version, number and result."""
    found = ENTRY.fullmatch(line)
    assert found, f"this is no entry: {line}"
    return found[1], int(found[2]), int(found[3]), found[4]


def replay(journal: list[str]) -> Counter[str]:
    """Checks each reply by the rules of the version that gave it. Returns the balances."""
    balances: Counter[str] = Counter()
    for expected_number, line in enumerate(journal, 1):
        request, version, number, result = parse(line)
        assert number == expected_number, f"entry {expected_number} is lost or repeated: {line}"
        verb, *names, digits = request.split()
        amount, fee = int(digits), version - 1
        if verb == "deposit":
            expected = f"deposited {amount}"
            balances[names[0]] += amount
        elif balances[names[0]] >= amount + fee:
            expected = f"paid {amount}, fee {fee}"
            balances[names[0]] -= amount + fee
            balances[names[1]] += amount
        else:
            expected = "refused"
        assert result == expected, f"expected `{expected}`: {line}"
    return balances


def check_the_ledger(journal: list[str]) -> None:
    balances = replay(journal)
    crc = zlib.crc32("".join(f"{line}\n" for line in journal).encode())
    expected = {f"balance {name}": f"balance {balances[name]}" for name in ACCOUNTS}
    expected["audit"] = f"audit: {len(journal)} entries, crc {crc:08x}"
    said = subprocess.check_output(SEND, input="\n".join(expected) + "\n", text=True)
    replies = [line.split(" ", 2)[2] for line in said.splitlines()]
    assert replies == list(expected.values()), f"expected {expected}, but got {replies}"


def main(path: Path, versions: list[int]) -> None:
    stop = threading.Event()
    senders = [Sender(seed, stop) for seed in range(SENDERS)]
    for sender in senders:
        sender.start()
    while label := sys.stdin.readline().strip():
        longest = max(sender.longest_wait() for sender in senders)
        print(f"{label}: requests waited at most {longest:.1f} s", flush=True)
    stop.set()
    for sender in senders:
        sender.join()

    new = sorted((line for sender in senders for line in sender.lines), key=lambda x: parse(x)[2])
    with path.open("a") as file:
        file.writelines(f"{line}\n" for line in new)
    journal = path.read_text().splitlines()
    check_the_ledger(journal)
    answered = [version for version, _ in groupby(parse(line)[1] for line in new)]
    assert not versions or answered == versions, f"the versions {answered} have answered"
    print(f"all {len(journal)} answers are true; the last {len(new)} came from versions {answered}")


if __name__ == "__main__":
    main(Path(sys.argv[1]), [int(version) for version in sys.argv[2:]])
