"""etcd's flags, variables and configuration file, as they stand in people's unit files."""

import json
import os
import re
import signal
import socket

from harness import HOST, PATIENCE_S, free_ports, run
from single import (
    AUTHORITY,
    FOLDER,
    Single,
    context,
    front_end,
    issue,
    only_difato,
    request,
    tls_flags,
    write,
)

ROOT = issue("root", extensions=AUTHORITY)
FRONT, APP = issue("front", ROOT), issue("app", ROOT)
NO_MEANING = "difato: these settings of etcd have no meaning here: "
UNKNOWN = "difato: these are no settings of etcd, and are ignored: "


def member(url, identity=None):
    return json.loads(request(url, "/v3/cluster/member/list", context(identity), "{}")[1])[
        "members"
    ][0]


def config(text):
    return f"--config-file={write('etcd.yml', text)}"


@only_difato
class Settings(Single):
    def assert_needs_certificate(self, url):
        self.assertEqual(request(url, tls=context(APP))[0], 200)
        self.assertIsNone(request(url)[0])
        self.assertIsNone(request(url.replace("https", "http"))[0])

    def test_variables_secure_the_port_and_the_others_are_named(self):
        url = self.serve(
            ETCD_LISTEN_CLIENT_URLS=f"{HOST}:0",
            ETCD_CERT_FILE=f"{FRONT[0]}\r",
            ETCD_KEY_FILE=FRONT[1],
            ETCD_TRUSTED_CA_FILE=ROOT[0],
            ETCD_CLIENT_CERT_AUTH="true",
            ETCD_CLIENT_CRL_FILE="",
            ETCD_DATA_DIR="/none",
            ETCD_DISCOVERY_PASSWORD="secret",
            ETCD_ROOT_PASSWORD="secret",
            ETCD_PORT=f"tcp://{HOST}:1",
            ETCD_VERSION="3.5",
        )
        self.assert_needs_certificate(url)
        self.until_logged(f"{NO_MEANING}ETCD_DATA_DIR, ETCD_DISCOVERY_PASSWORD\n")
        self.until_logged(f"{UNKNOWN}ETCD_PORT, ETCD_ROOT_PASSWORD, ETCD_VERSION\n")
        self.assertNotIn("secret", self.log())

    def test_flags_win_then_the_file_then_variables(self):
        file = write("names.yml", "name: file\nadvertise-client-urls: http://file:1\n")
        variables = {"ETCD_NAME": "variable", "ETCD_ADVERTISE_CLIENT_URLS": "http://variable:1"}
        for flags, path, name, urls in [
            ([], "", "variable", ["http://variable:1"]),
            (["--name="], file, "file", ["http://file:1"]),
            (["-name", "first", "-name=flag"], file, "flag", ["http://file:1"]),
        ]:
            listed = member(self.serve("--listen=0", *flags, **variables, ETCD_CONFIG_FILE=path))
            self.assertEqual((listed["name"], listed["clientURLs"]), (name, urls))

    def test_a_configuration_file(self):
        text = f"""\ufeff# Comments, anchors, empty keys and lists.
            name: 'one'
            wal-dir:
            listen-client-urls: https://{HOST}:0
            watch-progress-notify-interval: 5000000000
            log-outputs: [stderr]
            peer-transport-security: &tls
              cert-file: {FRONT[0]}
              key-file: "{FRONT[1]}"
              client-cert-auth: no
            client-transport-security:
              <<: *tls
              client-cert-auth: yes
              Trusted-CA-File: {ROOT[0]}
              auto-tls: false
              allowed-cn:
                - app
                - other
            tls-min-version: 'TLS1.2'
            colour: blue
            """.replace("\n            ", "\r\n")
        url = self.serve(config(text), "--client-cert-auth=1", ETCD_CERT_FILE=FRONT[0])
        self.assert_needs_certificate(url)
        self.assertIsNone(request(url, tls=context(FRONT))[0])
        self.until_logged(f"{NO_MEANING}log-outputs, peer-transport-security\n")
        self.until_logged(f"{UNKNOWN}colour\n")

    def test_the_command_line_of_kubeadm(self):
        metrics, peer = (f"{HOST}:{port}" for port in free_ports(2))
        url = self.serve(
            *f"""
            --advertise-client-urls=https://{HOST}:2379 --cert-file={FRONT[0]}
            --client-cert-auth=true --data-dir=/var/lib/etcd
            --experimental-initial-corrupt-check=true --feature-gates=InitialCorruptCheck=true
            --experimental-watch-progress-notify-interval=5s
            --initial-advertise-peer-urls=https://{peer} --initial-cluster=one=https://{peer}
            --key-file={FRONT[1]} --listen-client-urls=https://{HOST}:0,https://127.0.0.2:0
            --listen-metrics-urls=http://{metrics} --listen-peer-urls=https://{peer} --name=one
            --peer-cert-file=/none --peer-client-cert-auth=true --peer-key-file=/none
            --peer-trusted-ca-file=/none --snapshot-count=10000 --trusted-ca-file={ROOT[0]}
            """.split()
        )
        self.assert_needs_certificate(url)
        self.assertEqual(member(url, APP)["name"], "one")
        for path in "/livez", "/readyz", "/health?serializable=true", "/metrics":
            self.assertEqual(request(f"http://{metrics}", path, Host="any.example")[0], 200)
        for path in "/v3/kv/range", "/livez/../v3/kv/range", "/etcdserverpb.KV/Range":
            self.assertEqual(request(f"http://{metrics}", path, body='{"key": "YQ=="}')[0], 404)

    def test_every_flag_of_the_installed_etcd_is_known(self):
        usage = run("sh", "-c", "etcd --help 2>&1")
        names = set(re.findall(r"^  --([a-z0-9-]+)", usage, re.MULTILINE))
        self.assertGreater(len(names), 70)
        self.serve("--listen=0", *(f"-{name}=" for name in names))

    def test_sizes_and_compaction_point_to_the_space(self):
        self.serve(
            "--listen=0",
            "-quota-backend-bytes",
            32 << 20,
            "--auto-compaction-retention=1",
            "--watch-progress-notify-interval=1m30.5s",
            ETCD_MAX_REQUEST_BYTES=10 << 20,
        )
        self.until_logged(
            "difato space change settings --client 0 --bytes 33554432 "
            "--max-entry-bytes 1572864 --auto-compaction 1h`"
        )
        run(os.environ["DIFATO"], *self.log().split("`")[1].split()[1:])
        self.serve("--listen=0", "--quota-backend-bytes=33554432", "--auto-compaction-retention=2")
        self.until_logged("`difato space change settings --client 0 --auto-compaction 2h`")
        self.serve("--listen=0", "--quota-backend-bytes=9000000", "--auto-compaction-retention=60m")
        self.until_logged("`difato space change settings --client 0 --bytes 9000000`")

    def test_empty_security_flags_and_longer_transactions_are_named(self):
        self.serve("--listen=0", *tls_flags(FRONT), "--trusted-ca-file=", "--max-txn-ops=5000")
        self.until_logged("these security flags are empty, and are ignored: --trusted-ca-file\n")
        self.until_logged("--max-txn-ops cannot be more than 4096 here\n")

    def test_further_ports_and_the_host_whitelist(self):
        other = f"http://{HOST}:{free_ports(1)[0]}"
        url = self.serve(
            "--listen=0", "--listen-client-http-urls", other, f"--host-whitelist=a.example,{HOST}"
        )
        self.assertEqual(member(other)["clientURLs"], [url])
        statuses = [request(url, Host=host)[0] for host in ("a.example:1", "localhost")]
        self.assertEqual(statuses, [200, 403])

    def test_security_settings_that_cannot_be_honoured_refuse_the_start(self):
        secure = tls_flags(FRONT, ROOT[0])
        for cause, flags, variables in [
            ("ETCD_CLIENT_CERT_AUTH needs an authority", [], {"ETCD_CLIENT_CERT_AUTH": "1"}),
            ("expected true or false", [], {"ETCD_CLIENT_CERT_AUTH": "ture"}),
            ("ETCD_TRUSTED_CA_FILE needs TLS", [], {"ETCD_TRUSTED_CA_FILE": ROOT[0]}),
            ("ETCD_CERT_FILE needs a key", [], {"ETCD_CERT_FILE": FRONT[0]}),
            ("give --trusted-ca-file", tls_flags(FRONT), {"ETCD_CA_FILE": ROOT[0]}),
            ("give --trusted-ca-file", tls_flags(FRONT), {"ETCD_CLIENT_CRL_FILE": ROOT[0]}),
            ("has dropped this setting", secure, {"ETCD_CA_FILE": APP[0]}),
            ("an import takes no --listen-client-urls", ["import", "b"], {}),
            ("no revocation list", secure, {"ETCD_CLIENT_CRL_FILE": ROOT[0]}),
            (
                "--client-cert-auth and ETCD_CLIENT_CERT_AUTH",
                secure,
                {"ETCD_CLIENT_CERT_AUTH": "0"},
            ),
            ("--trusted-ca-file and ETCD_TRUSTED_CA_FILE", secure, {"ETCD_TRUSTED_CA_FILE": "b"}),
            ("expected names", [*secure, "--client-cert-allowed-hostname=,"], {}),
            ("none of --cipher-suites", [*secure, "--cipher-suites=TLS_RSA_WITH_RC4_128_SHA"], {}),
            ("expected TLS1.2 or TLS1.3", [*secure, "--tls-min-version=TLS1.1"], {}),
            ("is above", [*secure, "--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"], {}),
            ("does not generate certificates", ["-auto-tls"], {}),
            ("JWT is not supported", ["--auth-token=jwt,priv-key=secret"], {}),
            ("not a proxy", [], {"ETCD_PROXY": "readonly"}),
            ("TLS is required", [], {"ETCD_LISTEN_CLIENT_HTTP_URLS": "http://0.0.0.0:0"}),
            ("did you mean '--trusted-ca-file'", ["--trusted-ca-fil=a"], {}),
        ]:
            with self.subTest(cause):
                self.assertNotIn("secret", self.assert_refused(cause, *flags, **variables))

    def test_a_bad_file_refuses_the_start(self):
        doubling = "".join(f"a{i + 1}: &a{i + 1} [*a{i}, *a{i}]\n" for i in range(64))
        for cause, text in [
            ("line 2 is not valid YAML", "name: a\n b: c\n"),
            ("expected YAML", "ETCD_NAME=a\n"),
            ("it is empty", "\n"),
            ("line 2 has a no-break space", "name: a\n\u00a0 cert-file: b"),
            ("save it as UTF-8", "n\0a\0"),
            ("no known security setting", "client-transport-security: {trusted-ca: a}"),
            ("unknown section", "client-transport-securty: {cert-file: a}"),
            ("different values", "cert-file: a\nclient-transport-security: {cert-file: b}"),
            ("nested too deeply", "a: " + "[" * 100 + "]" * 100),
            ("aliases make it too large", "a0: &a0 a\n" + doubling),
        ]:
            with self.subTest(cause):
                self.assert_refused(cause, config(text))
        self.assert_refused("No such file", ETCD_CONFIG_FILE=FOLDER / "none")
        self.assert_refused("too large", "--config-file=/dev/zero")

    def test_systemd_is_told_and_sighup_does_not_end_it(self):
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
            systemd.bind(str(FOLDER / "notify"))
            systemd.settimeout(PATIENCE_S)
            self.launch(front_end("--listen=0"), NOTIFY_SOCKET=FOLDER / "notify")
            ready, status = systemd.recv(1000).decode().splitlines()
        self.assertEqual(ready, "READY=1")
        self.server.send_signal(signal.SIGHUP)
        self.assertEqual(request(status.split()[-1])[0], 200)
        self.server.terminate()
        self.assertEqual(self.server.wait(PATIENCE_S), 0)
