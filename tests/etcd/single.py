"""One server with flags of its own, and certificates for it. It is a front end, or real etcd."""

import http.client
import os
import re
import ssl
import subprocess
import tempfile
import unittest
from contextlib import closing
from pathlib import Path

from harness import HOST, PATIENCE_S, REAL_ETCD, Process, free_ports, run, until

FOLDER = Path(tempfile.mkdtemp())
P256 = "ec -pkeyopt ec_paramgen_curve:P-256"
NAMES = f"subjectAltName=IP:{HOST},DNS:localhost"
LEAF = ("basicConstraints=CA:FALSE", NAMES)
AUTHORITY = ("basicConstraints=critical,CA:TRUE", NAMES)
only_difato = unittest.skipIf(REAL_ETCD, "etcd differs")


def write(name, *parts):
    """Returns a new file with these texts, and with the contents of these paths."""
    text = "".join(part.read_text() if isinstance(part, Path) else part for part in parts)
    (FOLDER / f"{name}.new").write_bytes(text.encode())
    return (FOLDER / f"{name}.new").replace(FOLDER / name)


def issue(name, by=None, extensions=LEAF, kind=P256, flags=""):
    """Returns the files of a certificate and its key. Without extensions, it has version 1."""
    certificate, key = FOLDER / f"{name}.crt", FOLDER / f"{name}.key"
    request = run(
        "openssl",
        "req",
        "-new",
        "-newkey",
        *kind.split(),
        "-nodes",
        "-keyout",
        key,
        "-subj",
        f"/CN={name}",
    )
    signer = ["-CA", by[0], "-CAkey", by[1]] if by else ["-signkey", key]
    if extensions:
        signer += ["-extfile", write(f"{name}.ext", "\n".join(extensions))]
    run("openssl", "x509", "-req", "-out", certificate, *signer, *flags.split(), stdin=request)
    return certificate, key


def der(certificate):
    return ssl.PEM_cert_to_DER_cert(certificate.read_text())


def tls_flags(pair, trusted=None):
    flags = [f"--cert-file={pair[0]}", f"--key-file={pair[1]}"]
    return flags + (["--client-cert-auth", f"--trusted-ca-file={trusted}"] if trusted else [])


def context(identity=None, version=None, ciphers="DEFAULT"):
    """The settings of a client that accepts every server, and that sends even weak certificates."""
    settings = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    settings.check_hostname, settings.verify_mode = False, ssl.CERT_NONE
    settings.set_ciphers(f"{ciphers}:@SECLEVEL=0")
    if version:
        settings.minimum_version = settings.maximum_version = version
    if identity:
        settings.load_cert_chain(*identity)
    return settings


def request(url, path="/version", tls=None, body=None, **headers):
    """Returns the status, the text, and the server's certificate. Without an answer, all None."""
    scheme, address = url.split("://")
    connection = http.client.HTTPConnection(address, timeout=PATIENCE_S)
    if scheme == "https":
        connection = http.client.HTTPSConnection(
            address, timeout=PATIENCE_S, context=tls or context()
        )
    with closing(connection):
        try:
            connection.request("POST" if body else "GET", path, body, headers)
            shown = connection.sock.getpeercert(True) if scheme == "https" else None
            answer = connection.getresponse()
            return answer.status, answer.read().decode(), shown
        except (ssl.SSLError, ConnectionError, http.client.BadStatusLine):
            return None, None, None


def front_end(*flags):
    return [os.environ["DIFATO"], "etcd", "--space", os.environ["SUITE"], *map(str, flags)]


class Single(unittest.TestCase):
    """Tests that each start their own servers."""

    maxDiff = None

    def launch(self, command, **variables):
        """Starts a server, whose stderr `self.log` returns."""
        with tempfile.NamedTemporaryFile(dir=FOLDER, delete=False) as log:
            environment = os.environ | {name: str(value) for name, value in variables.items()}
            self.server = Process(*command, stderr=log, env=environment)
        self.addCleanup(self.server.close)
        self.log = Path(log.name).read_text

    def serve(self, *flags, **variables):
        """Starts a front end, and returns its first URL."""
        self.launch(front_end(*flags), **variables)
        try:
            return self.server.line().split()[-1].split(",")[0]
        except AssertionError:
            self.fail(self.log())

    def serve_either(self, *flags, scheme="https"):
        """Starts a front end or etcd, and returns its URL."""
        if not REAL_ETCD:
            return self.serve(f"--listen-client-urls={scheme}://{HOST}:0", *flags)
        port, peer = free_ports(2)
        url = f"{scheme}://{HOST}:{port}"
        self.launch(
            [
                "etcd",
                "--data-dir",
                tempfile.mkdtemp(),
                "--listen-client-urls",
                url,
                "--advertise-client-urls",
                url,
                f"--listen-peer-urls=http://{HOST}:{peer}",
                *flags,
            ]
        )
        until(lambda: "serving" in self.log() or self.server.poll())
        return url

    def until_logged(self, text, count=1):
        until(lambda: self.log().count(text) >= count)
        self.assertIsNone(re.search(r"Error\(|Other\(|\[\d+, \d+", self.log()), self.log())

    def assert_refused(self, cause, *flags, **variables):
        """The front end must exit with 2 and one line. Returns that line."""
        environment = os.environ | {name: str(value) for name, value in variables.items()}
        done = subprocess.run(
            front_end("--listen=0", *flags),
            env=environment,
            text=True,
            capture_output=True,
            timeout=PATIENCE_S,
        )
        self.assertIn(cause, done.stderr)
        self.assertEqual((done.returncode, done.stderr.count("\n")), (2, 1), done.stderr)
        return done.stderr
