# Three nodes on one machine: see docs/containers.md.
name: dynkv

x-dyn: &dyn
  image: ${DYNKV_IMAGE:-dynkv:0.1.8}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *dyn
  environment: { DYN_CONFIG: /etc/dynkv/node.toml }
  depends_on: { init: { condition: service_completed_successfully } }
  restart: unless-stopped
  stop_grace_period: 90s
  mem_limit: 1g

x-client: &client
  <<: *dyn
  environment: { DYN_CLUSTER: /etc/dynkv/ops.toml }
  volumes: ["files:/etc/dynkv:ro"]

# A node sees only its own folder, and not the key of the CA. Without `nocopy`, the folder would
# have to exist before `init` has run.
x-folder: &folder { type: volume, source: files, target: /etc/dynkv, read_only: true }

services:
  init:
    <<: *dyn
    command: cluster init shop n1 n2 n3 --alias localhost --out /etc/dynkv
    volumes: ["files:/etc/dynkv"]
  n1:
    <<: *node
    volumes: ["n1:/var/lib/dynkv", { <<: *folder, volume: { subpath: n1, nocopy: true } }]
    ports: ["127.0.0.1:7481:7480"]
  n2:
    <<: *node
    volumes: ["n2:/var/lib/dynkv", { <<: *folder, volume: { subpath: n2, nocopy: true } }]
    ports: ["127.0.0.1:7482:7480"]
  n3:
    <<: *node
    volumes: ["n3:/var/lib/dynkv", { <<: *folder, volume: { subpath: n3, nocopy: true } }]
    ports: ["127.0.0.1:7483:7480"]
  create:
    <<: *client
    command: cluster create --member n1=n1:7400 --member n2=n2:7400 --member n3=n3:7400
    depends_on: [n1, n2, n3]
    restart: on-failure:20
  # For `docker compose run --rm dyn status`.
  dyn:
    <<: *client
    profiles: [tools]

volumes: { files: {}, n1: {}, n2: {}, n3: {} }
