# A trial cluster of three servers on one machine; see docs/tasks/deploy.md.
# The guests are sandboxed, but one volume holds the keys of all parties.
name: difato

x-container: &container
  image: difato:latest
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  volumes: ["cluster:/data"]
  environment:
    DIFATO_DIR: /data/c

x-server: &server
  <<: *container
  restart: unless-stopped
  stop_grace_period: 70s

services:
  server0:
    <<: *server
    command: [server, run, --id, "0"]
  server1:
    <<: *server
    command: [server, run, --id, "1"]
  server2:
    <<: *server
    command: [server, run, --id, "2"]
  # Fits the capacity to a third of this machine, and exits.
  fit:
    <<: *container
    command: [cluster, fit]
  # For `docker compose run`. The profile keeps `up` from starting it.
  difato:
    <<: *container
    profiles: [command]

volumes:
  cluster:
