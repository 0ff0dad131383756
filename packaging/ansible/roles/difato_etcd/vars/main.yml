---
difato_etcd_dir: /var/lib/difato-etcd
difato_etcd_deb: /var/cache/difato.deb
