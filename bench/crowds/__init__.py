"""`bench/peers --crowds`: `difato etcd` and etcd under crowds, slow disks and bad links."""
