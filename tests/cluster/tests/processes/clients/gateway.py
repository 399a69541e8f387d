"""The steps as requests of HTTP or gRPC, or as calls of the Python client.

The arguments are the client and the gateway's address. Each line of stdin is a step, and its answer
is a line on stdout. `mod.rs` describes both.
"""

import functools
import http.client
import json
import math
import sys
from urllib.parse import urlencode

import dynkv
import grpc

CLIENT, GATEWAY = sys.argv[1:]
WAIT_S = 60
ABSENT = "0" * 32


class RefusedError(Exception):
    """The gateway has answered with this error code."""


def given(**members):
    return {name: value for name, value in members.items() if value is not None}


def millis(time):
    if time in (None, "none"):
        return None
    return int(time[:-2]) if time.endswith("ms") else int(time[:-1]) * 3_600_000


def http_step(op, bucket, key, arguments, context=None, if_absent=False, **options):
    def send(method, route, body=None, headers=None, **query):
        connection = http.client.HTTPConnection(GATEWAY, timeout=WAIT_S)
        target = f"/v1/{route}?{urlencode(given(**query))}"
        connection.request(method, target, body, given(**(headers or {})))
        answer = json.load(connection.getresponse())
        connection.close()
        if "code" in answer:
            raise RefusedError(answer["code"])
        return answer

    def get(**members):
        # Only a batch answers in JSON whatever the number of values.
        line = {"op": "get", "bucket": bucket, "key": key, **members}
        return send("POST", "batch", json.dumps(line))

    address = f"{bucket}/{key}"
    headers = {"Dynkv-Context": context, "If-None-Match": "*" if if_absent else None}
    match op, *arguments:
        case ["get"]:
            read = get(**options)
            ttl_ms = next((one.get("ttl_ms") for one in read["siblings"]), None)
            return read | {"values": [one["value"] for one in read["siblings"]], "ttl_ms": ttl_ms}
        case ["put", value]:
            send("PUT", f"kv/{address}", value, headers, **options)
        case ["delete"]:
            send("DELETE", f"kv/{address}", None, headers, **options)
        case ["touch"]:
            send("POST", f"touch/{address}", **options)
        case ["update", value]:
            read = get()
            get(**options)
            expires_ms = read["siblings"][0].get("expires_ms")
            ttl = "keep" if expires_ms else "none"
            send("PUT", f"kv/{address}", value, if_tag=read["tag"], ttl=ttl, expires_ms=expires_ms)
        case ["fields"]:
            return send("GET", f"map/{address}")
        case ["count"]:
            return {"number": send("GET", f"counter/{address}")["value"]}
        case ["add", amount]:
            body = json.dumps({"add": int(amount), **options})
            return {"number": send("POST", f"counter/{address}", body)["value"]}
        case ["reset"]:
            send("POST", f"counter/{address}", json.dumps({"reset": True, **options}))
        case _:
            edit = {"op": op, **dict(zip(["field", "value"], arguments, strict=False))}
            if op == "increment":
                edit["amount"] = int(edit.pop("value"))
            body = json.dumps(given(edits=[edit], context=context, **options))
            quantities = send("POST", f"map/{address}", body)["quantities"]
            return {"number": quantities[edit["field"]]} if op == "increment" else {}
    return {}


@functools.cache
def grpc_stub():
    messages, services = grpc.protos_and_services("store.proto")
    channel = grpc.insecure_channel(GATEWAY, options=[("grpc.enable_http_proxy", 0)])
    return messages, services.StoreStub(channel)


def optional(message, name):
    return getattr(message, name) if message.HasField(name) else None


def grpc_step(op, bucket, key, arguments, ttl=None, window=None, touch=None, **options):
    messages, stub = grpc_stub()

    def call(method, request=None, **fields):
        message = getattr(messages, f"{request or method}Request")
        try:
            request = message(bucket=bucket, key=key.encode(), **given(**fields))
            return getattr(stub, method)(request, timeout=WAIT_S)
        except grpc.RpcError as error:
            raise RefusedError(dict(error.trailing_metadata())["dynkv-code"]) from error

    lifetime = given(ttl_ms=millis(ttl), window_ms=millis(window), no_expiry=ttl == "none" or None)
    match op, *arguments:
        case ["get"]:
            read = call("Touch", ttl_ms=millis(touch)) if touch else call("Get")
            answer = {name: getattr(read, name) for name in ("context", "tag", "concurrent_delete")}
            values = [one.value.decode() for one in read.siblings]
            return answer | {"values": values, "ttl_ms": optional(read, "ttl_ms")}
        case ["put", value]:
            if_tag = ABSENT if options.get("if_absent") else options.get("if_tag")
            replaces = {"context": options.get("context"), "blind": "blind" in options}
            call("Put", value=value.encode(), if_tag=if_tag, **replaces, **lifetime)
        case ["delete"]:
            call("Delete", **options)
        case ["touch"]:
            return {} if call("Touch", **lifetime).siblings else {"error": "absent"}
        case ["update", value]:
            read = call("Get")
            kept = {"expires_ms": read.expires_ms} if read.expires_ms else {"no_expiry": True}
            call("Put", value=value.encode(), if_tag=read.tag, **kept)
        case ["fields"]:
            read = call("GetMap", "Get")
            fields = {
                name: {"value": b"".join(it.values).decode(), "quantity": optional(it, "quantity")}
                for name, it in read.fields.items()
            }
            return {"fields": fields, "context": read.context, "ttl_ms": optional(read, "ttl_ms")}
        case ["count"]:
            return {"number": optional(call("GetCounter", "Get"), "value")}
        case ["add", amount]:
            added = call("ChangeCounter", add=int(amount), lifetime=lifetime)
            return {"number": optional(added, "value")}
        case ["reset"]:
            call("ChangeCounter", reset=True, lifetime=lifetime)
        case ["increment", field, amount]:
            edits = [{"field": field, "increment": int(amount)}]
            changed = call("ChangeMap", edits=edits, lifetime=lifetime)
            return {"number": changed.quantities.get(field)}
        case _:
            edit = {"field": "".join(arguments[:1]), op: op != "assign" or arguments[1].encode()}
            call("ChangeMap", edits=[edit], lifetime=lifetime, **options)
    return {}


@functools.cache
def python_store():
    return dynkv.connect(f"http://{GATEWAY}", timeout_s=WAIT_S)


def seconds(time):
    return math.inf if time == "none" else time and millis(time) / 1000


def python_step(op, bucket, key, arguments, ttl=None, window=None, touch=None, **options):
    bucket = python_store().bucket(bucket, codec=dynkv.TEXT)
    ttl_s, window_s, touch_s = seconds(ttl), seconds(window), seconds(touch)
    fields = bucket.map(key, ttl_s=ttl_s, window_s=window_s)
    counter = bucket.counter(key, ttl_s=ttl_s, window_s=window_s)

    def of_read(read, *names):
        ttl_ms = read.ttl_s and round(read.ttl_s * 1000)
        return {name: getattr(read, name) for name in ("context", *names)} | {"ttl_ms": ttl_ms}

    def change(_):
        bucket.read(key, touch_s=touch_s)
        return arguments[0]

    match op, *arguments:
        case ["get"]:
            return of_read(bucket.read(key, touch_s=touch_s), "values", "tag", "concurrent_delete")
        case ["put", value]:
            bucket.put(key, value, ttl_s=ttl_s, **options | {"blind": "blind" in options})
        case ["delete"]:
            return {} if bucket.delete(key, **options) else {"error": "absent"}
        case ["touch"]:
            return {} if bucket.touch(key, ttl_s) else {"error": "absent"}
        case ["update", _]:
            bucket.update(key, change)
        case ["fields"]:
            read = fields.read()
            found = {
                name: {"value": read.values.get(name), "quantity": read.quantities.get(name)}
                for name in read.members
            }
            return of_read(read) | {"fields": found}
        case ["count"]:
            try:
                return {"number": counter.get()}
            except dynkv.Error as error:
                if "no whole number" not in str(error):
                    raise
                return {"number": None}
        case ["add", amount]:
            return {"number": counter.add(int(amount))}
        case ["reset"]:
            counter.reset()
        case ["increment", field, amount]:
            return {"number": fields.increment(field, int(amount))}
        case ["insert", member]:
            fields.add(member)
        case ["assign", field, value] if options:
            fields.change(assign={field: value}, **options)
        case ["clear"]:
            fields.change(clear=True)
        case _:
            getattr(fields, op)(*arguments, **options)
    return {}


run = {"http": http_step, "grpc": grpc_step, "python": python_step}[CLIENT]
for step in sys.stdin:
    try:
        result = run(**json.loads(step))
    except RefusedError as error:
        result = {"error": str(error)}
    except dynkv.RequestError as error:
        result = {"error": error.code}
    print(json.dumps(result), flush=True)
