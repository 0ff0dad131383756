#!/usr/bin/env python3
"""Stands in for the commands of Docker that docs/tasks/deploy.md uses, with crun.

skopeo and umoci read the image, and docker-compose reads the Compose file. Each container gets a
network namespace on the bridge `lan`. Images, volumes and logs go to the folder ENGINE_DIR.
"""

import json
import os
import shutil
import subprocess
import sys
import tarfile
import time
from pathlib import Path
from typing import Any

Json = dict[str, Any]

ENGINE = Path(os.environ["ENGINE_DIR"])
CRUN = ["crun", "--root", str(ENGINE / "crun"), "--cgroup-manager", "disabled"]
# The keys of a service that this file applies, or that cannot make a trial fail.
KNOWN = {"cap_drop", "command", "entrypoint", "environment", "image", "networks", "profiles"}
KNOWN |= {"pull_policy", "read_only", "restart", "security_opt", "stop_grace_period", "volumes"}


def run(*command: str | Path) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def load(archive: str) -> None:
    with tarfile.open(archive) as files:
        manifest = files.extractfile("manifest.json")
        assert manifest
        (tag,) = json.load(manifest)[0]["RepoTags"]
    run("skopeo", "copy", f"oci-archive:{archive}", f"oci:{ENGINE}/layout:image")
    run("umoci", "unpack", "--image", f"{ENGINE}/layout:image", ENGINE / tag)
    (ENGINE / tag).chmod(0o755)


def podman_filter() -> Json:
    """Podman's default system call filter, for a container on amd64 without capabilities."""
    profile = json.loads(Path("/usr/share/containers/seccomp.json").read_text())

    def applies(rule: Json) -> bool:
        only = rule.get("includes", {})
        return not only.get("caps") and "amd64" in only.get("arches", ["amd64"])

    keys = ("names", "action", "args", "errnoRet")
    rules = filter(applies, profile["syscalls"])
    return {
        "defaultAction": profile["defaultAction"],
        "defaultErrnoRet": profile["defaultErrnoRet"],
        "syscalls": [{key: rule[key] for key in keys if rule.get(key)} for rule in rules],
    }


def connect(services: Json, name: str) -> list[Json]:
    """Makes the service's network namespace once. Returns the mounts that resolve names."""
    addresses = {service: f"10.0.1.{number}" for number, service in enumerate(services, 1)}
    if not Path("/run/netns", name).exists():
        run("ip", "netns", "add", name)
        run("ip", "link", "add", name, "type", "veth", "peer", "eth0", "netns", name)
        run("ip", "link", "set", name, "master", "lan", "up")
        run("ip", "-n", name, "address", "add", f"{addresses[name]}/24", "dev", "eth0")
        for device in "lo", "eth0":
            run("ip", "-n", name, "link", "set", device, "up")
    hosts = ENGINE / "hosts"
    if not hosts.exists():
        hosts.write_text("".join(f"{address} {host}\n" for host, address in addresses.items()))
    return [{"source": str(hosts), "destination": "/etc/hosts", "options": ["bind", "ro"]}]


def volume_mount(volume: Json, root: Path) -> Json:
    """A new volume starts as a copy of the image's folder."""
    assert volume["type"] == "volume"
    folder = ENGINE / "volumes" / volume["source"]
    if not folder.exists():
        folder.parent.mkdir(exist_ok=True)
        run("cp", "--archive", f"{root}{volume['target']}", folder)
    return {"source": str(folder), "destination": volume["target"], "options": ["bind"]}


def container(services: Json, name: str, arguments: list[str]) -> list[str]:
    """Prepares a container of a service. Returns the command that runs it."""
    service = services[name]
    assert KNOWN.issuperset(service) and not service.get("entrypoint"), service
    assert service["cap_drop"] == ["ALL"]
    image = ENGINE / service["image"]
    config = json.loads((image / "config.json").read_text())
    process = config["process"]
    process["args"][1:] = arguments
    process["env"] += [f"{key}={value}" for key, value in service["environment"].items()]
    process["noNewPrivileges"] = "no-new-privileges:true" in service["security_opt"]
    process.update(terminal=False, capabilities={}, rlimits=[])
    config["root"] = {"path": str(image / "rootfs"), "readonly": service["read_only"]}
    config["mounts"] = [mount for mount in config["mounts"] if mount["type"] != "cgroup"]
    config["mounts"] += connect(services, name)
    config["mounts"] += [volume_mount(volume, image / "rootfs") for volume in service["volumes"]]
    linux = config["linux"]
    linux.update(seccomp=podman_filter(), resources={})
    (network,) = (space for space in linux["namespaces"] if space["type"] == "network")
    network["path"] = f"/run/netns/{name}"
    bundle = ENGINE / "containers" / name
    bundle.mkdir(parents=True, exist_ok=True)
    (bundle / "config.json").write_text(json.dumps(config))
    return [*CRUN, "run", "--bundle", str(bundle), name]


def compose(arguments: list[str]) -> int:
    project = run("docker-compose", "--profile", "*", "config", "--format", "json")
    services = json.loads(project)["services"]
    started = [name for name, service in services.items() if "profiles" not in service]
    match arguments:
        case ["run", "--rm", name, *command]:
            return subprocess.call(container(services, name, command), timeout=60)
        case ["up", "--detach"]:
            for name in started:
                command = container(services, name, services[name]["command"])
                with open(ENGINE / f"{name}.log", "w") as log:
                    script = '"$@"; echo "exit code $?"'
                    subprocess.Popen(["sh", "-c", script, "-", *command], stdout=log, stderr=log)
        case ["down", "--volumes"]:
            for name in started:
                if "exit code" not in (ENGINE / f"{name}.log").read_text():
                    run(*CRUN, "kill", name, "TERM")
            deadline = time.monotonic() + 70
            while any("exit code" not in (ENGINE / f"{n}.log").read_text() for n in started):
                assert time.monotonic() < deadline, "a container ignores SIGTERM"
                time.sleep(0.1)
            shutil.rmtree(ENGINE / "volumes")
        case _:
            sys.exit(f"the stand-in for Docker lacks `compose {' '.join(arguments)}`")
    return 0


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["load", "--input", archive]:
            load(archive)
        case ["compose", *arguments]:
            sys.exit(compose(arguments))
        case other:
            sys.exit(f"the stand-in for Docker lacks `{' '.join(other)}`")
