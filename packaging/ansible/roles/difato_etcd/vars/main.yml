---
difato_etcd_dir: /var/lib/difato-etcd
