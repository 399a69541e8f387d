# Adds the Redis port (docs/redis.md): docker compose -f compose.yaml -f redis.yaml up -d
x-redis: &redis
  environment: { DYN_REDIS: "0.0.0.0:6379" }

services:
  n1: { <<: *redis, ports: ["127.0.0.1:6381:6379"] }
  n2: { <<: *redis, ports: ["127.0.0.1:6382:6379"] }
  n3: { <<: *redis, ports: ["127.0.0.1:6383:6379"] }
