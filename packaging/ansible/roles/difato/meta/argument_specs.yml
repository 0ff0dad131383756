---
argument_specs:
  main:
    short_description: Install, configure and upgrade the servers of a DifATo cluster
    description:
      - The control node needs the command difato, and access to port 7001 of all servers.
      - The role takes the servers one at a time by itself. Do not set `serial` in the play.
    options: &options
      difato_id:
        description: The id of this machine's server, which is its place in `--machines`, from 0.
        type: int
        required: true
      difato_dir:
        description: The absolute path of the cluster's folder on the control node.
        type: path
        required: true
      difato_deb:
        description: The absolute path of the package difato on the control node.
        type: path
        required: true
      difato_image_deb:
        description: >-
          For the wall vm, the package difato-guest-image. The default lies beside difato_deb. Leave
          it empty if the setting `image` names your own.
        type: str
      difato_settings:
        description: Settings of server.toml. Those that are not named keep their values.
        type: dict
        default: {}
      difato_wait_seconds:
        description: How long to wait until all servers are active, before and after each restart.
        type: int
        default: 300
  generation:
    short_description: Give a DifATo cluster new keys, and the servers of the group difato
    description:
      - The control node needs the command difato, and access to port 7001.
      - It also needs keys/admin.key, or the path of the saved keys in DIFATO_KEYS.
    options:
      <<: *options
      difato_address:
        description: The name or the address of a new machine. The default is its inventory name.
        type: str
      difato_guest:
        description: >-
          The absolute path of the cluster's next program on the control node. Give it with -e, for
          one run, so that no later run goes back to it. The default is to keep the program.
        type: path
