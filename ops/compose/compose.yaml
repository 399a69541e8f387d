# Three nodes on one machine: see docs/containers.md.
name: dynkv

x-dyn: &dyn
  image: ${DYNKV_IMAGE:-dynkv:0.2.0}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

# A node restarts until `init` has written its files. It must not depend on `init`, because
# `docker compose down --volumes n2` also removes the volumes of the services that n2 depends on.
x-node: &node
  <<: *dyn
  restart: unless-stopped
  stop_grace_period: 90s
  mem_limit: 1g

x-client: &client
  <<: *dyn
  environment: { DYN_CLUSTER: /etc/dynkv/ops.toml }
  volumes: ["files:/etc/dynkv:ro"]

services:
  # The folder of each node is a volume, so that the node sees no key but its own.
  init:
    <<: *dyn
    command: cluster init shop n1 n2 n3 --alias localhost --alias 127.0.0.1 --out /etc/dynkv
    volumes:
      - files:/etc/dynkv
      - n1-files:/etc/dynkv/n1
      - n2-files:/etc/dynkv/n2
      - n3-files:/etc/dynkv/n3
  n1:
    <<: *node
    environment: { DYN_CONFIG: /etc/dynkv/n1/node.toml }
    volumes: ["n1:/var/lib/dynkv", "n1-files:/etc/dynkv/n1:ro"]
    ports: ["127.0.0.1:7481:7480"]
  n2:
    <<: *node
    environment: { DYN_CONFIG: /etc/dynkv/n2/node.toml }
    volumes: ["n2:/var/lib/dynkv", "n2-files:/etc/dynkv/n2:ro"]
    ports: ["127.0.0.1:7482:7480"]
  n3:
    <<: *node
    environment: { DYN_CONFIG: /etc/dynkv/n3/node.toml }
    volumes: ["n3:/var/lib/dynkv", "n3-files:/etc/dynkv/n3:ro"]
    ports: ["127.0.0.1:7483:7480"]
  create:
    <<: *client
    command: cluster create --member n1=n1:7400 --member n2=n2:7400 --member n3=n3:7400
    depends_on:
      init: { condition: service_completed_successfully }
      n1: { condition: service_started }
      n2: { condition: service_started }
      n3: { condition: service_started }
    restart: on-failure:20
  # For `docker compose run --rm dyn status`.
  dyn:
    <<: *client
    profiles: [tools]

volumes: { files: {}, n1: {}, n2: {}, n3: {}, n1-files: {}, n2-files: {}, n3-files: {} }
