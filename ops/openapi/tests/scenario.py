"""The scenario of ../README.md, with the client of openapi-python-client."""

import io
import sys
from typing import Any

from dynkv_client import Client, models
from dynkv_client.api.default import (
    batch,
    change_counter,
    change_map,
    get,
    get_counter,
    get_map,
    put,
    set_bucket,
    touch,
)
from dynkv_client.types import File

BUCKET = "python"
YEAR_MS = 365 * 24 * 60 * 60 * 1000

client = Client(sys.argv[1], httpx_args={"trust_env": False})


def same(found: object, expected: object) -> None:
    if found != expected:
        raise AssertionError(f"{found!r} instead of {expected!r}")


def write(key: str, value: bytes, **more: Any) -> None:
    written = put.sync(BUCKET, key, client=client, body=File(io.BytesIO(value)), w=3, **more)
    same(type(written), models.Written)


def read(key: str) -> Any:
    return get.sync(BUCKET, key, client=client, read_quorum=3)


def edit(*edits: Any) -> None:
    body = models.Change(list(edits))
    same(change_map.sync_detailed(BUCKET, "map", client=client, body=body, w=3).status_code, 200)


write("a/b ü", "grüße".encode())
same(read("a/b ü").payload.read().decode(), "grüße")
write("binary", b"\x00\xff\xfe\n")
same(read("binary").payload.read(), b"\x00\xff\xfe\n")
for key in ("application/json", "text/plain"):
    typed = models.Operation(models.OperationOp.PUT, BUCKET, key, value='{"a": 1}')
    typed.content_type = key
    batch.sync_detailed(client=client, body=typed)
    same(read(key).payload.read(), b'{"a": 1}')
same(read("absent").code, "absent")

write("siblings", b"text", ttl="365d")
write("siblings", b"\xff", ttl="365d", blind="true")
fetched = read("siblings")
same(sorted(one.value or one.value_base64 for one in fetched.siblings), ["/w==", "text"])
same([one.ttl_ms > YEAR_MS / 2 for one in fetched.siblings], [True, True])
write("siblings", b"merged", dynkv_context=fetched.context)
same(read("siblings").payload.read(), b"merged")

write("long", b"v", expires_ms=4102444800000)
same(get.sync_detailed(BUCKET, "long", client=client).headers["Dynkv-Expires-Ms"], "4102444800000")
change = models.BucketChange(ttl_ms=YEAR_MS)
same(set_bucket.sync("python-ttl", client=client, body=change).ttl_ms, YEAR_MS)

edit(
    models.AssignEdit(models.AssignEditOp.ASSIGN, "size", "large"),
    models.AssignEdit(models.AssignEditOp.ASSIGN, "logo", value_base64="/w=="),
    models.IncrementEdit(models.IncrementEditOp.INCREMENT, "milk", 1 << 40),
    models.InsertEdit(models.InsertEditOp.INSERT, "eggs"),
)
edit(models.RemoveEdit(models.RemoveEditOp.REMOVE, "eggs"))
fields = get_map.sync(BUCKET, "map", client=client, read_quorum=3).fields
same(fields.additional_keys, ["logo", "milk", "size"])
same(fields["logo"].value_base64, "/w==")
same((fields["size"].value, fields["milk"].quantity), ("large", 1 << 40))

addition = models.CounterChange(add=1 << 40, window="1h")
same(change_counter.sync(BUCKET, "counter", client=client, body=addition, w=3).value, 1 << 40)
same(touch.sync(BUCKET, "counter", client=client, ttl="365d").ttl_ms > YEAR_MS / 2, True)
same(get_counter.sync(BUCKET, "counter", client=client, touch="1h").value, 1 << 40)
