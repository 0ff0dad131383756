"""TLS with client certificates, under the same flags as in etcd."""

import base64
import json
import signal
import ssl
from contextlib import closing
from http.client import HTTPSConnection

from harness import HOST, PATIENCE_S, Suite, run, until
from single import (AUTHORITY, FOLDER, LEAF, P256, Single, context, der, issue, only_difato,
                    request, tls_flags, write)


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


ROOT = issue("root", extensions=AUTHORITY)
FRONT, APP = issue("front", ROOT), issue("app", ROOT)
VERSIONS = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3


def admits(url, identity, **options):
    return request(url, tls=context(identity, **options))[0] == 200


def with_other_key(pair):
    """The key keeps its public half, so OpenSSL sends the certificate, but it signs wrongly."""
    text = run("openssl", "ec", "-in", pair[1]).splitlines()
    key = bytearray(base64.b64decode("".join(text[1:-1])))
    key[20] ^= 1
    return pair[0], write("other.key", f"{text[0]}\n{base64.encodebytes(key).decode()}{text[-1]}\n")


def revocation_list(*revoked):
    serials = [run("openssl", "x509", "-noout", "-serial", "-in", it[0])[7:-1] for it in revoked]
    index = write("index", *(f"R\t491231000000Z\t200101000000Z\t{it}\tx\t/\n" for it in serials))
    settings = write("ca.cnf", f"[ca]\ndefault_ca=a\n[a]\ndatabase={index}\ndefault_md=sha256\n")
    return write("revoked.crl", run("openssl", "ca", "-gencrl", "-config", settings, "-crldays",
                                    "1", "-cert", ROOT[0], "-keyfile", ROOT[1]))


class Certificates(Single):
    """Certificates as people have them."""

    def test_one_self_signed_certificate_serves_both_sides(self):
        pair = issue("both", extensions=AUTHORITY)
        both = write("both.pem", pair[1], pair[0])
        url = self.serve_either(*tls_flags((both, both), pair[0]))
        run("etcdctl", "--endpoints", url, "--cacert", pair[0], "--cert", both, "--key", both,
            f"--dial-timeout={PATIENCE_S}s", f"--command-timeout={PATIENCE_S}s", "get", "x")

    def test_the_forms_of_a_server_s_files(self):
        rsa, sec1 = issue("rsa", ROOT, kind="rsa:2048"), issue("sec1", ROOT)
        pkcs1 = run("openssl", "rsa", "-traditional", "-in", rsa[1])
        parameters = run("openssl", "ecparam", "-name", "prime256v1")
        described = run("openssl", "x509", "-text", "-in", FRONT[0])
        forms = {
            "PKCS#8": (rsa, rsa),
            "PKCS#1": (rsa, (rsa[0], pkcs1)),
            "a wrong label": (rsa, (rsa[0], pkcs1.replace("RSA PRIVATE", "PRIVATE"))),
            "SEC1": (sec1, (sec1[0], parameters + run("openssl", "ec", "-in", sec1[1]))),
            "comments": (FRONT, (f"{described}# Zürich\n\n{ROOT[0].read_text()}", FRONT[1])),
            "CRLF": (FRONT, [it.read_text().replace("\n", " \r\n").rstrip() for it in FRONT]),
            "version 1": (issue("old", ROOT, ()),) * 2,
            "P-384": (issue("p384", ROOT, kind=P256.replace("256", "384")),) * 2,
            "Ed25519": (issue("ed", ROOT, kind="ed25519"),) * 2,
        }
        for form, (pair, (chain, key)) in forms.items():
            with self.subTest(form):
                url = self.serve_either(*tls_flags((write("a.crt", chain), write("a.key", key))))
                self.assertEqual(request(url)[::2], (200, der(pair[0])))

    def test_which_clients_are_admitted(self):
        middle, old_root = issue("middle", ROOT, AUTHORITY), issue("old-root", extensions=())
        below = issue("below", middle)
        pinned = [issue("pinned", extensions=AUTHORITY), issue("pinned-leaf"),
                  issue("pinned-old", extensions=())]
        expired = issue("pinned-expired", extensions=AUTHORITY, flags="-days -1")
        of_server = issue("pinned-server", extensions=(*AUTHORITY, "extendedKeyUsage=serverAuth"))
        bound = issue("bound", None, (AUTHORITY[0], "nameConstraints=permitted;DNS:a.example"))
        flat = issue("flat", extensions=["basicConstraints=CA:TRUE,pathlen:0"])
        bundle = [ROOT, old_root, *pinned, expired, of_server, bound, flat]
        too_deep = issue("too-deep", flat, AUTHORITY)
        no_issuer = issue("no-issuer", ROOT, (AUTHORITY[0], "keyUsage=critical,digitalSignature"))

        def chain(issuer):
            leaf = issue(f"below-{issuer[0].stem}", issuer)
            return write(f"chain-{issuer[0].stem}.crt", leaf[0], issuer[0]), leaf[1]

        trusted = write("bundle.crt", *(f"# {it[0].stem}\n{it[0].read_text()}" for it in bundle))
        url = self.serve_either(*tls_flags(FRONT, trusted))
        impostor = issue("impostor", extensions=AUTHORITY, flags="-subj /CN=root")
        admitted = [
            APP, *pinned, chain(middle), middle, issue("by-flat", flat),
            issue("version-1", ROOT, ()), issue("by-version-1", old_root),
            issue("any-purpose", ROOT, ["extendedKeyUsage=anyExtendedKeyUsage"]),
        ]
        refused = [
            chain(too_deep), chain(no_issuer),
            None, below, expired, of_server, with_other_key(pinned[0]), impostor,
            issue("forged", impostor), issue("forged-1", impostor, ()),
            issue("forged-authority", impostor, AUTHORITY), issue("by-leaf", pinned[1]),
            issue("by-leaf-1", pinned[1], ()), issue("by-expired", expired),
            issue("out-of-bounds", bound, AUTHORITY), issue("late", ROOT, flags="-days -1"),
            issue("late-1", ROOT, (), flags="-days -1"), issue("sha1", ROOT, flags="-sha1"),
            issue("server-only", ROOT, (*AUTHORITY, "extendedKeyUsage=serverAuth")),
            issue("critical", ROOT, (*AUTHORITY, "1.2.3.4=critical,ASN1:NULL")),
        ]
        for version in VERSIONS:
            served = [it for it in admitted + refused if admits(url, it, version=version)]
            self.assertEqual(served, admitted)

    def test_revocation_and_allowed_host_names(self):
        other, nameless = issue("other", ROOT), issue("nameless", ROOT, LEAF[:1])
        url = self.serve_either(*tls_flags(FRONT, ROOT[0]), "--client-crl-file",
                                revocation_list(other), "--client-cert-allowed-hostname=localhost")
        self.assertEqual([admits(url, it) for it in (APP, other, nameless)], [True, False, False])
        revocation_list(APP)
        until(lambda: admits(url, other))
        self.assertFalse(admits(url, APP))

    @only_difato
    def test_cipher_suites_and_versions(self):
        suites = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305,TLS_RSA_WITH_AES_128_CBC_SHA"
        url = self.serve_either(*tls_flags(FRONT), "--cipher-suites", suites,
                                "--tls-max-version=TLS1.2")
        self.until_logged("lacks these of --cipher-suites: TLS_RSA_WITH_AES_128_CBC_SHA\n")
        self.assertTrue(admits(url, None, ciphers="CHACHA20"))
        self.assertFalse(admits(url, None, ciphers="AESGCM"))
        self.assertFalse(admits(url, None, version=VERSIONS[1]))
        url = self.serve_either(*tls_flags(FRONT), "--tls-min-version=TLS1.3")
        self.assertEqual([admits(url, None, version=it) for it in VERSIONS], [False, True])
        self.until_logged("offers no version of TLS")

    @only_difato
    def test_what_the_library_cannot_do_is_said_in_words(self):
        short = issue("short", ROOT, kind="rsa:1024")
        p521 = issue("p521", ROOT, kind=P256.replace("256", "521"))
        locked = write("locked.key", run("openssl", "pkey", "-in", FRONT[1], "-aes128",
                                         "-passout", "pass:word"))
        self.assert_refused("its key is RSA with 1024 bits", *tls_flags(short))
        self.assert_refused("its key is on the curve P-521", *tls_flags(p521))
        self.assert_refused("its key is RSA with 1024 bits", *tls_flags(FRONT, short[0]))
        self.assert_refused("no unencrypted private key", *tls_flags((FRONT[0], locked)))
        for identity, cause in [
            (short, "its key is RSA with 1024 bits"), (None, "has sent no certificate"),
            (issue("sha1", ROOT, flags="-sha1"), "may use SHA-1"),
            (issue("alone", extensions=AUTHORITY), "must be in --trusted-ca-file"),
            (with_other_key(APP), "has not proved that it has the key"),
        ]:
            self.assertFalse(admits(self.serve_either(*tls_flags(FRONT, ROOT[0])), identity))
            self.until_logged(cause)

    @only_difato
    def test_changed_files_are_used_and_bad_ones_are_not(self):
        def publish(version, *files):
            """Changes all files at once, through a link to their folder, as Kubernetes does."""
            (FOLDER / version).mkdir()
            for name, file in zip(("crt", "key", "ca"), files):
                write(f"{version}/{name}", file)
            (FOLDER / "next").symlink_to(version)
            (FOLDER / "next").replace(FOLDER / "data")

        def shown(identity):
            return request(url, tls=context(identity))[2]

        publish("1", *FRONT, ROOT[0])
        url = self.serve_either(*tls_flags((FOLDER / "data/crt", FOLDER / "data/key"),
                                           FOLDER / "data/ca"))
        second, third = issue("second", extensions=AUTHORITY), issue("third", ROOT)
        publish("2", *second, second[0])
        until(lambda: shown(second) == der(second[0]))
        self.assertFalse(admits(url, APP))

        write("data/crt", third[0])
        self.until_logged("keeping the old certificate and key")
        # The bad pair does not hold up the authorities, and is not reported again.
        write("data/ca", ROOT[0])
        until(lambda: shown(APP) == der(second[0]))
        write("data/key", third[1])
        self.server.send_signal(signal.SIGHUP)
        until(lambda: shown(APP) == der(third[0]))
        self.assertEqual(self.log().count("keeping the old"), 1, self.log())

        (FOLDER / "data/ca").unlink()
        self.server.send_signal(signal.SIGHUP)
        self.until_logged("keeping the old authorities")
        self.assertEqual([admits(url, it) for it in (APP, None)], [True, False])
