---
argument_specs:
  main:
    short_description: Install, configure and upgrade a front end for the etcd API
    description:
      - The control node needs the command difato, the client's key, and those of its spaces.
      - It admits the client to the space that it serves, and so also needs the key of client 0.
      - For an upgrade it also needs the operator's key, to ask whether the last one was finished.
      - Set `serial` to 1 in the play, so that programs can go on at another front end.
    options:
      difato_etcd_client:
        description: The client id of this machine's front end.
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
      difato_etcd_spaces:
        description:
          - The only other spaces whose keys the front end gets.
          - A front end of the space etcd gets by default the keys of all in which it has a right.
        type: list
        elements: str
      difato_etcd_variables:
        description: All variables of the unit, such as ETCD_CERT_FILE, DIFATO_ALLOW_ANYONE and DAEMON_ARGS.
        type: dict
        default: {}
