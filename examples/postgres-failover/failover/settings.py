"""Patroni's configuration. docs/tasks/postgres.md has the version for real machines."""

from dataclasses import dataclass
from pathlib import Path

HOST = "127.0.0.1"
SCOPE = "example"
# Patroni's user of the etcd API may use only the keys with this prefix.
ETCD_USER = "patroni"
PREFIX = f"/service/{SCOPE}/"
LEADER_KEY = f"{PREFIX}leader"
# The leader's lease, in seconds. Patroni accepts no shorter one.
TTL = 20

# Patroni stores this part in DifATo.
SHARED = {
    "ttl": TTL,
    "loop_wait": 1,
    "retry_timeout": 9,
    # A commit waits for a standby, and only that standby may take over.
    "synchronous_mode": True,
    "synchronous_mode_strict": True,
    "postgresql": {
        "use_pg_rewind": True,
        "pg_hba": [
            f"host all all {HOST}/32 scram-sha-256",
            f"host replication replicator {HOST}/32 scram-sha-256",
        ],
        "parameters": {
            "shared_buffers": "16MB",
            "wal_retrieve_retry_interval": "500ms",
            # These two keep all files in the data folder.
            "unix_socket_directories": "",
            "dynamic_shared_memory_type": "mmap",
        },
    },
}


@dataclass(frozen=True)
class Settings:
    """The settings of one machine that stay the same across its restarts."""

    name: str
    home: Path
    programs: Path
    port: int
    api_port: int
    password: str

    def for_patroni(self, front_end: str) -> dict[str, object]:
        """Returns the contents of the configuration file."""
        api, postgres = f"{HOST}:{self.api_port}", f"{HOST}:{self.port}"
        return {
            "scope": SCOPE,
            "name": self.name,
            "etcd3": {"host": front_end, "username": ETCD_USER, "password": self.password},
            "restapi": {
                "listen": api,
                "connect_address": api,
                "authentication": {"username": "patroni", "password": self.password},
            },
            "bootstrap": {"dcs": SHARED, "initdb": ["data-checksums", "no-sync"]},
            "postgresql": {
                "listen": postgres,
                "connect_address": postgres,
                "bin_dir": str(self.programs),
                "data_dir": str(self.home / "data"),
                "pgpass": str(self.home / "pgpass"),
                "basebackup": [{"checkpoint": "fast"}, "no-sync"],
                "authentication": {
                    "superuser": {"username": "postgres", "password": self.password},
                    "replication": {"username": "replicator", "password": self.password},
                },
                "parameters": {"example.server": self.name},
            },
            # A watchdog would reset the real machine when Patroni is killed.
            "watchdog": {"mode": "off"},
        }
