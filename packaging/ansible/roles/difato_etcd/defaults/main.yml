---
difato_etcd_variables: {}
