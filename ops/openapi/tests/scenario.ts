// The scenario of ../README.md, with the client of openapi-generator for typescript-fetch.

import {
    Configuration,
    DefaultApi,
    type Edit,
    FetchedFromJSON,
    ProblemFromJSON,
    type PutRequest,
    ResponseError,
} from "./client";

const bucket = "typescript";
const YEAR_MS = 365 * 24 * 60 * 60 * 1000;

function same<T>(what: string, found: T, expected: T): void {
    const [is, shall] = [JSON.stringify(found), JSON.stringify(expected)];
    if (is !== shall) throw new Error(`${what}: ${is} instead of ${shall}`);
}

/** The client throws for each status from 300 on. Returns the JSON of such an answer. */
async function thrown(request: Promise<unknown>): Promise<unknown> {
    const error = await request.catch((error: unknown) => error);
    if (!(error instanceof ResponseError)) throw new Error(`no status from 300 on: ${error}`);
    return error.response.json();
}

export async function run(basePath: string): Promise<void> {
    const api = new DefaultApi(new Configuration({ basePath }));
    const put = (key: string, value: BlobPart, more: Partial<PutRequest> = {}) =>
        api.put({ bucket, key, body: new Blob([value]), w: 3, ...more });
    const get = (key: string): Promise<Blob> => api.get({ bucket, key, readQuorum: 3 });

    await put("a/b ü", "grüße");
    same("text", await (await get("a/b ü")).text(), "grüße");
    await put("binary", new Uint8Array([0, 255, 254, 10]));
    const bytes = new Uint8Array(await (await get("binary")).arrayBuffer());
    same("binary", [...bytes], [0, 255, 254, 10]);
    for (const key of ["application/json", "text/plain"]) {
        const line = { op: "put", bucket, key, value: '{"a": 1}', content_type: key };
        await api.batch({ body: JSON.stringify(line) });
        same(key, await (await get(key)).text(), '{"a": 1}');
    }
    same("absent", ProblemFromJSON(await thrown(get("absent"))).code, "absent");

    await put("siblings", "text", { ttl: "365d" });
    await put("siblings", new Uint8Array([255]), { ttl: "365d", blind: "true" });
    const { siblings, context } = FetchedFromJSON(await thrown(get("siblings")));
    same("siblings", siblings.map((one) => one.value ?? one.valueBase64).sort(), ["/w==", "text"]);
    for (const one of siblings) same("ttl of a sibling", (one.ttlMs ?? 0) > YEAR_MS / 2, true);
    await put("siblings", "merged", { dynkvContext: context });
    same("merged", await (await get("siblings")).text(), "merged");

    await put("long", "v", { expiresMs: 4102444800000 });
    const { raw } = await api.getRaw({ bucket, key: "long" });
    same("expiry", raw.headers.get("Dynkv-Expires-Ms"), "4102444800000");
    const change = { bucket: "typescript-ttl", bucketChange: { ttlMs: YEAR_MS } };
    same("ttl of a bucket", (await api.setBucket(change)).ttlMs, YEAR_MS);

    const edit = (...edits: Edit[]) =>
        api.changeMap({ bucket, key: "map", change: { edits }, w: 3 });
    await edit(
        { op: "assign", field: "size", value: "large" },
        { op: "assign", field: "logo", valueBase64: "/w==" },
        { op: "increment", field: "milk", amount: 2 ** 40 },
        { op: "insert", field: "eggs" },
    );
    await edit({ op: "remove", field: "eggs" });
    const { fields } = await api.getMap({ bucket, key: "map", readQuorum: 3 });
    same("fields", Object.keys(fields), ["logo", "milk", "size"]);
    same("binary value", fields.logo.valueBase64, "/w==");
    same("value", fields.size.value, "large");
    same("quantity", fields.milk.quantity, 2 ** 40);

    const counter = { bucket, key: "counter" };
    const counterChange = { add: 2 ** 40, window: "1h" };
    same("sum", (await api.changeCounter({ ...counter, counterChange, w: 3 })).value, 2 ** 40);
    const { ttlMs } = await api.touch({ ...counter, ttl: "365d" });
    same("touch", (ttlMs ?? 0) > YEAR_MS / 2, true);
    same("counter", (await api.getCounter({ ...counter, touch: "1h" })).value, 2 ** 40);
}
