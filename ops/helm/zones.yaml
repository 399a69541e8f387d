# An example of values, which the checks use.
zones:
  - { name: a, nodes: 1 }
  - { name: b, nodes: 1 }
  - { name: c, nodes: 1 }
storage: { className: ssd }
env: { DYN_LOG_FORMAT: json }
