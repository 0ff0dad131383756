"""TLS with client certificates, under the same flags as in etcd."""

import json
import ssl
import tempfile
from contextlib import closing
from http.client import HTTPSConnection

from harness import HOST, PATIENCE_S, Suite, run

FOLDER = tempfile.mkdtemp()


def certificate(name, authority=None):
    """Returns the files of a new certificate and its key. Without an authority, it is one."""
    files = f"{FOLDER}/{name}.crt", f"{FOLDER}/{name}.key"
    flags = ["-addext", "keyUsage=keyCertSign"]
    if authority:
        flags = ["-CA", authority[0], "-CAkey", authority[1],
                 "-addext", "basicConstraints=CA:FALSE",
                 "-addext", f"subjectAltName=IP:{HOST},DNS:localhost"]
    run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
        "-subj", f"/O={name}", "-out", files[0], "-keyout", files[1], *flags)
    return files


CA = certificate("authority")
SERVER, CLIENT = certificate("server", CA), certificate("client", CA)


class Tls(Suite):
    server_flags = ("--cert-file", SERVER[0], "--key-file", SERVER[1],
                    "--client-cert-auth", "--trusted-ca-file", CA[0])
    etcdctl_flags = ("--cacert", CA[0], "--cert", CLIENT[0], "--key", CLIENT[1])

    def members(self, identity):
        """Asks for the member list as JSON."""
        context = ssl.create_default_context(cafile=CA[0])
        if identity:
            context.load_cert_chain(*identity)
        address = self.urls[0].removeprefix("https://")
        with closing(HTTPSConnection(address, context=context, timeout=PATIENCE_S)) as connection:
            connection.request("POST", "/v3/cluster/member/list", "{}")
            return json.load(connection.getresponse())["members"]

    def test_clients_with_a_certificate_are_served(self):
        node = self.start("node", "peer.js", CA[0], *CLIENT)
        python = self.connect(ca_cert=CA[0], cert_cert=CLIENT[0], cert_key=CLIENT[1])
        self.etcdctl("put writer etcdctl")
        self.assertIn(self.urls[0], self.etcdctl("endpoint status"))
        self.assertTrue(python.replace("writer", "etcdctl", "python"))
        print("get writer", file=node.stdin)
        self.assertEqual(node.line(), "python")
        self.assertIn(self.urls[:1], [it.get("clientURLs") for it in self.members(CLIENT)])

    def test_others_are_refused(self):
        for identity in None, certificate("stranger", certificate("other-authority")):
            self.assertRaises((ssl.SSLError, ConnectionError), self.members, identity)
        for flags in [self.urls[0], "--cacert", CA[0]], [self.urls[0].replace("https", "http")]:
            run("etcdctl", "--endpoints", *flags, "--command-timeout=1s", "put", "refused", "1",
                fails=True)
        self.assertEqual(self.etcdctl("get refused"), "")
