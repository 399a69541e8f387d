// Keyv, rate-limit-redis and rate-limiter-flexible work.
import { rejects, deepStrictEqual as same } from "node:assert";
import { createKeyv } from "@keyv/redis";
import { RedisStore } from "rate-limit-redis";
import { RateLimiterRedis } from "rate-limiter-flexible";
import { createClient } from "redis";

const url = process.env.REDIS_URL;
const client = await createClient({ url }).connect();

const keyv = createKeyv(url, { namespace: "cache", throwOnErrors: true });
await keyv.set("a", [1], 600_000);
await keyv.setMany(["b", "c"].map((key) => ({ key, value: key, ttl: 600_000 })));
same(await keyv.getMany(["a", "b", "absent"]), [[1], "b", undefined]);
same([await keyv.delete("a"), await keyv.deleteMany(["b"])], [true, [true]]);
same(await keyv.hasMany(["a", "b", "c"]), [false, false, true]);
await keyv.clear();
same(await client.keys("*"), []);
await keyv.disconnect();

const store = new RedisStore({ sendCommand: (...words) => client.sendCommand(words) });
await store.init({ windowMs: 60_000 });
for (const hits of [1, 2]) same((await store.increment("ada")).totalHits, hits);
await store.decrement("ada");
same((await store.get("ada")).totalHits, 1);

const options = { storeClient: client, useRedisPackage: true, points: 2, duration: 60 };
const limiter = new RateLimiterRedis(options);
for (const left of [1, 0]) same((await limiter.consume("ada")).remainingPoints, left);
await rejects(limiter.consume("ada"), { consumedPoints: 3 });
await client.close();
