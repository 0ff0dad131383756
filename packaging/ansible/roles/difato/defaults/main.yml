---
difato_settings: {}
difato_wait_seconds: 300
