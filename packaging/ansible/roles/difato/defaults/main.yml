---
difato_settings: {}
difato_wait_seconds: 300
difato_image_deb: >-
  {{ difato_deb | dirname }}/{{ difato_deb | basename | replace('difato', 'difato-guest-image', 1) }}
