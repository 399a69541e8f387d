"""Reading and writing the keys of a bucket."""

import contextlib
import copy
import os
import random
import time
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, cast
from urllib.parse import quote, quote_from_bytes

from . import _batch
from ._arguments import checked
from ._batch import Operation
from ._blocking import operation, stream
from ._codecs import Codec, for_editing
from ._counter import Counter
from ._errors import BatchError, ConditionError, Error, IncompleteError, SiblingsError
from ._http import CONTEXT_HEADER_MAX, Request, Transport, problem
from ._map import Fields, Map, fields_of
from ._original import Original
from ._reader import Answer
from ._watch import Watch, messages
from ._wire import (
    condition,
    key_of,
    lifetime_members,
    seconds_left,
    ttl_text,
    value_member,
    value_of,
)


@dataclass(frozen=True)
class Versions[T]:
    """What a key holds: no value, one, or several that were written at the same time."""

    values: list[T]
    #: Put a value with this context to replace exactly these values.
    context: str
    #: Changes with each write.
    etag: str
    #: For `if_tag`.
    tag: str = field(default="", compare=False)
    #: The seconds until the latest value expires, and that time in milliseconds since 1970.
    ttl_s: float | None = field(default=None, compare=False)
    expires_ms: int | None = field(default=None, compare=False)
    #: The metadata of the latest value. None after a `read` without `meta=True`.
    meta: dict[str, str] | None = field(default=None, compare=False)
    #: The key was also deleted, and the writers of these values had not seen that.
    concurrent_delete: bool = field(default=False, compare=False)


@dataclass(frozen=True)
class Stored:
    """An acknowledged write."""

    #: Put another value with this context to replace this one.
    context: str
    #: Two attempts may each have stored a copy. Programs can ignore this: the copies are one value.
    possible_duplicate: bool
    #: For `if_tag`: the tag of the key while this value is its only one.
    tag: str = field(default="", compare=False)


@dataclass(frozen=True)
class Event[T]:
    """What a watch reports.

    kind: "change" has the latest state of a key. After "reset", all keys are reported again, and
        "synced" follows the last one: keys that were not reported between the two are gone.
        "progress" only moves the cursor. After "stalled", some changes are delayed.
    """

    kind: str
    #: Pass it to `watch`, to continue behind this event.
    cursor: str | None
    key: str | bytes
    _bucket: Bucket[T] = field(repr=False)
    _described: dict[str, Any] = field(repr=False)

    @property
    def reason(self) -> str:
        """Why the watch has stalled."""
        return str(self._described.get("reason", ""))

    @property
    def versions(self) -> Versions[T]:
        """The state of the key, like `Bucket.read`."""
        nothing = {"siblings": [], "context": "", "tag": ""}
        return self._bucket._of_json(nothing | self._described, "")

    @property
    def value(self) -> T | None:
        """The value, like `Bucket.get`: None if the key is gone."""
        return self._bucket._value(self.key, self.versions)

    @property
    def fields(self) -> Fields[T]:
        """The fields of a map or a counter, like `Map.read`, but with an empty context."""
        return fields_of("", self._described, self._bucket._codec)


class Bucket[T]:
    """Keys with values of one type. Keys are text or bytes."""

    def __init__(
        self,
        transport: Transport,
        name: str,
        merge: Callable[[Sequence[T]], T] | None,
        codec: Codec[T],
        delete_wins: bool = False,
    ) -> None:
        self.name = name
        self._transport = transport
        self._merge = merge
        self._codec = codec
        self._edit_codec = for_editing(codec)
        self._delete_wins = delete_wins
        self._quoted = quote(name, safe="")
        self._path = f"/v1/kv/{self._quoted}"

    @operation
    async def read(
        self,
        key: str | bytes,
        *,
        r: int | None = None,
        pr: int | None = None,
        meta: bool = False,
        touch_s: float | None = None,
    ) -> Versions[T]:
        """Returns all values of a key, and the context to replace them.

        r: how many replicas must answer; pr: how many of them must be home replicas.
        meta: return the metadata instead of an `etag`.
        touch_s: also prolong the values, like `touch`.
        """
        if meta:
            return await self._read_with_meta(key, _read_options(r, pr, touch_s))
        return await self._read(key, _read_options(r, pr, touch_s))

    @operation
    async def get(
        self,
        key: str | bytes,
        *,
        r: int | None = None,
        pr: int | None = None,
        touch_s: float | None = None,
    ) -> T | None:
        """Returns the value, merged from siblings if there are any, or None.

        Raises SiblingsError if there are siblings and the bucket has no `merge`.
        """
        options = _read_options(r, pr, touch_s)
        request = Request("GET", self._path_of(key), options, is_touch=touch_s is not None)
        answer = await self._transport.send(request)
        if answer.status == 200 and not self._delete_wins:
            # There is one value, and no header can change the result.
            return self._codec.decode(answer.body)
        return await self._merged(key, self._versions(answer, request))

    @operation
    async def touch(self, key: str | bytes, ttl_s: float | None = None) -> bool:
        """Lets a value or a map live at least `ttl_s` from now. Returns whether it exists.

        It never shortens a life, brings back no deleted key, and gives no value its first expiry.
        It needs the right to write. The default of `ttl_s` is the bucket's ttl.
        """
        path = f"/v1/touch/{self._address(key)}"
        request = Request("POST", path, {"ttl": ttl_text(ttl_s)}, is_touch=True)
        answer = await self._transport.send(request)
        if answer.status == 200:
            return not (self._delete_wins and answer.json().get("concurrent_delete"))
        if (error := problem(answer, request)).code != "absent":
            raise error
        return False

    @operation
    async def put(
        self,
        key: str | bytes,
        value: T,
        *,
        context: str | None = None,
        blind: bool = False,
        put_id: str | None = None,
        w: int | None = None,
        dw: int | None = None,
        pw: int | None = None,
        ttl_s: float | None = None,
        meta: Mapping[str, str] | None = None,
        if_tag: str | None = None,
        if_absent: bool = False,
    ) -> Stored:
        """Writes a value.

        context: replace what was read with this context. Without one, the value replaces whatever
            the key holds. To change a value, use `edit` or `update`.
        blind: replace nothing, so that the value becomes a sibling of those that are there.
        put_id: repeat a write whose outcome is unknown.
        w, dw, pw: how many nodes must acknowledge, how many from disk, how many home replicas.
        ttl_s: the value expires after this time; math.inf for never. Default: the bucket's ttl.
        meta: names and texts to store beside the value.
        if_tag, if_absent: raise ConditionError unless the key still has the tag of a read, or has
            no value.
        """
        options: dict[str, Any] = {}
        if blind or if_absent or (w, dw, pw, ttl_s, if_tag) != (None, None, None, None, None):
            options = {"w": w, "dw": dw, "pw": pw, "blind": blind or None, "ttl": ttl_text(ttl_s)}
            options["if_tag"] = condition(if_tag, if_absent)
        data = self._codec.encode(value)
        content_type = self._codec.content_type
        return await self._put(key, data, content_type, options, dict(meta or {}), context, put_id)

    @operation
    async def delete(
        self,
        key: str | bytes,
        *,
        context: str | None = None,
        put_id: str | None = None,
        if_tag: str | None = None,
    ) -> bool:
        """Deletes what was read with `context`, or all values. Returns whether there were any.

        if_tag: raise ConditionError unless the key still has the tag of a read.
        """
        options, existed = {"if_tag": condition(if_tag, False)}, True
        if self._delete_wins and context is None:
            # With a context the delete is stored even if a cut hides the value, and wins later.
            # The values are not decoded: they may be a map, or no longer fit the codec.
            read = await self._describe(key, "removal")
            context = read["context"]
            existed = bool(read["siblings"]) and not read.get("concurrent_delete")
        try:
            if _fits_header(context):
                await self._write("DELETE", key, options, {}, None, context, put_id)
            else:
                members = options | {"context": context}
                await self._run(self._operation("delete", key, members, put_id))
        except _Absent:
            return False
        return existed

    @contextlib.contextmanager
    def edit(self, key: str | bytes, *, default: T | None = None) -> Iterator[T]:
        """Reads a value to change it in place, and writes it when the block ends.

            with sessions.edit(token) as session:
                session["theme"] = "dark"

        Siblings are merged. A value that another program writes meanwhile is kept, too. Without a
        default, a key that was deleted meanwhile stays deleted. If the block raises an exception,
        nothing is written. The value keeps its expiry, content type and metadata. Without a
        default, it raises KeyError and writes nothing if it finds no value, before or after the
        block. It raises TypeError for a string or a number, which only `update` can change.

        With a default and a merge function, it works even while all replicas of the key are down.
        """
        original, value = self._begin_edit(key, default)
        yield value
        self._end_edit(key, default, original, value)

    @operation
    async def _begin_edit(self, key: str | bytes, default: T | None) -> tuple[Original, T]:
        # The merge function joins a value that the read has missed with the one of this edit.
        may_miss = default is not None and self._merge is not None
        read_before = "addition" if may_miss else None
        original, value = await self._read_for_change(key, default, read_before)
        if isinstance(value, str | bytes | int | float | None):
            # An assignment in the block would be lost, and the old value written back.
            raise TypeError(
                f"{self.name}/{_shown(key)} has a value of the type {type(value).__name__}, which "
                "edit cannot change in place: use update(key, function)"
            )
        return original, value

    @operation
    async def _end_edit(
        self, key: str | bytes, default: T | None, original: Original, value: T
    ) -> None:
        if default is None and not self._exists(await self._read(key, {})):
            raise KeyError(key)
        # No condition: the block cannot run again, and a sibling loses nothing.
        await self._replace(key, value, original, None, None)

    @operation
    async def update(
        self,
        key: str | bytes,
        change: Callable[[T], T],
        *,
        default: T | None = None,
        ttl_s: float | None = None,
    ) -> T:
        """Replaces the value with `change(value)`, and returns the new one.

        If another write comes between, `change` is called again with the new value. Raises
        ConditionError after at least 100 conflicts and `timeout_s`, and KeyError if there is
        neither a value nor a default. The value keeps its content type, its metadata and, without
        `ttl_s`, its expiry.
        """
        ttl, pause_s = ttl_text(ttl_s), _PAUSE_S
        deadline = time.monotonic() + self._transport.timeout_s
        conflicts = 0
        while True:
            original, current = await self._read_for_change(key, default)
            value = await self._transport.runtime.call(change, current)
            try:
                await self._replace(key, value, original, original.tag, ttl)
                return value
            except ConditionError as error:
                conflicts += 1
                is_hopeless = conflicts >= _CONFLICTS_MIN and time.monotonic() >= deadline
                if error.outcome == "unknown" or is_hopeless:
                    raise
            await self._transport.runtime.sleep(random.uniform(0, pause_s))
            pause_s = min(2 * pause_s, _PAUSE_MAX_S)

    @checked
    def map(
        self, key: str | bytes, *, ttl_s: float | None = None, window_s: float | None = None
    ) -> Map[T]:
        """The map or set at this key. No request is sent yet.

        ttl_s: the map lives at least this long after its latest change. Default: the bucket's ttl.
        window_s: it lives this long after its first change. The next change then begins anew.
        """
        lifetime = lifetime_members(ttl_s, window_s)
        return Map(self._transport, f"/v1/map/{self._address(key)}", self._codec, lifetime)

    @checked
    def counter(
        self, key: str | bytes, *, ttl_s: float | None = None, window_s: float | None = None
    ) -> Counter:
        """The counter at this key, with a lifetime like that of a `map`. No request is sent yet."""
        return Counter(self._transport, self._address(key), lifetime_members(ttl_s, window_s))

    @stream
    async def keys(
        self,
        prefix: str | bytes | None = "",
        *,
        after: str | bytes | None = "",
        ordered: bool = False,
        start: str | bytes | None = None,
        before: str | bytes | None = None,
        limit: int | None = None,
    ) -> AsyncGenerator[str | bytes]:
        """Yields the keys with a prefix. Those that are not UTF-8 are bytes.

        after: continue a list with the same order behind this key.
        ordered: sort the keys by their bytes.
        start, before: only the keys from `start` up to `before`, which is left out; in order.
            An empty bound excludes no key.
        limit: end after so many keys.
        Raises IncompleteError at the end if nodes did not answer and keys may be missing.
        """
        bounds = {"prefix": prefix, "after": after, "from": start, "before": before}
        given = {name: _bytes(bound) for name, bound in bounds.items() if bound}
        ordered = ordered or start is not None or before is not None
        parameters = {**given, "ordered": ordered or None, "limit": limit}
        summary = None
        request = Request("GET", self._path, parameters)
        async with contextlib.aclosing(self._transport.lines(request)) as lines:
            async for line in lines:
                if "complete" in line:
                    summary = line
                else:
                    yield key_of(line)
        if summary is None or not summary["complete"]:
            raise IncompleteError(f"the list of {self.name} is incomplete: keys may be missing")

    @stream
    async def changes(self, key: str | bytes) -> AsyncGenerator[T | None]:
        """Yields the value now and after each change, for ever. Fast changes may be skipped."""
        versions = await self._read(key, {})
        while True:
            yield await self._merged(key, versions)
            request = Request("GET", self._path_of(key), {"wait": "30s"}, waits_s=30.0)
            request.headers["If-None-Match"] = versions.etag
            answer = await self._transport.send(request)
            while answer.status == 304:
                answer = await self._transport.send(request)
            versions = self._versions(answer, request)

    def watch(
        self,
        prefix: str | bytes | None = "",
        *,
        cursor: str | None = None,
        skip_existing: bool = False,
    ) -> Watch[Event[T]]:
        """Yields events for the keys with a prefix, until it is closed.

        Each key's latest state arrives at least once; states before it may be skipped. Once the
        watch has begun, it reconnects until it is refused.

        cursor: continue behind the event that had it. Without one, the watch begins with a reset.
        skip_existing: without a cursor, begin with "synced" instead.
        """
        return Watch(self._events(prefix, cursor=cursor, skip_existing=skip_existing))

    @operation
    async def empty(
        self,
        prefix: str | bytes | None = None,
        *,
        confirm: str,
        drop: bool = False,
        progress: Callable[[int], object] | None = None,
    ) -> int:
        """Deletes all keys or those with a prefix, and returns their number. Later puts may stay.

        confirm: the name of the bucket, once more.
        drop: also reset the properties of the bucket.
        progress: is called with the number of keys deleted so far.
        Raises IncompleteError if keys may be left.
        """
        if confirm != self.name:
            raise ValueError(f"nothing was deleted: to empty it, pass confirm={self.name!r}")
        parameters = {"confirm": confirm, "prefix": prefix, "drop": drop or None}
        path = f"/v1/buckets/{self._quoted}"
        request = Request("DELETE", path, parameters, is_write=True, is_leased=True)
        line: dict[str, Any] = {}
        async with contextlib.aclosing(self._transport.lines(request)) as lines:
            async for line in lines:
                if progress is not None:
                    await self._transport.runtime.call(progress, line["deleted"])
        if not line.get("complete"):
            reason = line.get("reason", "the answer was cut off")
            raise IncompleteError(f"{self.name} may have keys left ({reason}): empty it again")
        return int(line["deleted"])

    @operation
    async def get_many(self, keys: Iterable[str | bytes]) -> dict[str | bytes, T | None]:
        """Returns the values of several keys, read with few requests."""
        read = await self._described(keys)
        return {key: await self._merged(key, self._of_json(one, "")) for key, one in read.items()}

    @operation
    async def read_many(self, keys: Iterable[str | bytes]) -> dict[str | bytes, Versions[T]]:
        """Like `read` for several keys, with few requests. The results have no `etag`."""
        read = await self._described(keys)
        return {key: self._of_json(one, "") for key, one in read.items()}

    @operation
    async def put_many[K: str | bytes](
        self,
        values: Mapping[K, T],
        *,
        ttl_s: float | None = None,
        meta: Mapping[str, str] | None = None,
        if_tags: Mapping[K, str | None] | None = None,
        if_absent: bool = False,
    ) -> None:
        """Like `put` for several keys, with few requests. Raises BatchError: it is no transaction.

        if_tags: the `if_tag` of each key.
        """
        shared = {"ttl": ttl_text(ttl_s), "meta": dict(meta or {})}
        shared["content_type"] = self._codec.content_type

        def put(key: K) -> Operation:
            if_tag = condition(None if if_tags is None else if_tags[key], if_absent)
            members = shared | value_member(self._codec.encode(values[key])) | {"if_tag": if_tag}
            return self._operation("put", key, members)

        await self._write_many({key: put(key) for key in values})

    @operation
    async def delete_many(self, keys: Iterable[str | bytes]) -> None:
        """Deletes several keys with few requests. Raises BatchError: it is no transaction."""
        members: dict[str | bytes, dict[str, str]] = {key: {} for key in keys}
        if self._delete_wins:
            # See `delete`.
            read = await self._described(members)
            members = {key: {"context": one["context"]} for key, one in read.items()}
        deletes = {key: self._operation("delete", key, members[key]) for key in members}
        await self._write_many(deletes)

    async def _read(self, key: str | bytes, options: dict[str, Any]) -> Versions[T]:
        request = Request("GET", self._path_of(key), options, is_touch=bool(options.get("touch")))
        return self._versions(await self._transport.send(request), request)

    async def _read_with_meta(self, key: str | bytes, options: dict[str, Any]) -> Versions[T]:
        # Headers cannot carry all metadata.
        _check(key)
        return self._of_json(await self._run(self._operation("get", key, options)), "")

    async def _described(self, keys: Iterable[str | bytes]) -> dict[str | bytes, dict[str, Any]]:
        operations = {key: self._operation("get", key, {}) for key in keys}
        await _batch.run(self._transport, operations.values())
        for one in operations.values():
            if one.error is not None:
                raise one.error
        return {key: one.result for key, one in operations.items()}

    async def _write_many(self, operations: dict[str | bytes, Operation]) -> None:
        await _batch.run(self._transport, operations.values())
        errors = {key: one.error for key, one in operations.items() if one.error is not None}
        if errors := {key: error for key, error in errors.items() if error.code != "absent"}:
            raise BatchError(errors)

    def _operation(
        self, op: str, key: str | bytes, members: Mapping[str, Any], put_id: str | None = None
    ) -> Operation:
        line = {"op": op, "bucket": self.name, "key_hex": _bytes(key).hex(), **members}
        line["quorum"] = self._transport.quorum
        if op != "get":
            line["put_id"] = put_id or os.urandom(16).hex()
        return Operation(line, is_repeated=put_id is not None)

    @stream
    async def _events(
        self,
        prefix: str | bytes | None = "",
        *,
        cursor: str | None = None,
        skip_existing: bool = False,
    ) -> AsyncGenerator[Event[T]]:
        parameters = {"prefix": prefix or None, "skip_existing": skip_existing or None}
        received = messages(self._transport, f"/v1/watch/{self._quoted}", parameters, cursor)
        # An event only decodes values. Without the connections and the token, it can be pickled.
        decoder = copy.copy(self)
        del decoder._transport
        async with contextlib.aclosing(received):
            async for one in received:
                key = key_of(one.data) if one.kind == "change" else ""
                yield Event(one.kind, one.cursor, key, decoder, one.data)

    async def _run(self, one: Operation) -> dict[str, Any]:
        await _batch.run(self._transport, [one])
        if one.error is not None:
            raise one.error
        return one.result

    async def _describe(self, key: str | bytes, read_before: str | None) -> dict[str, Any]:
        """Reads a key as JSON, before a write of this kind."""
        get = self._operation("get", key, {})
        get.read_before = read_before
        return await self._run(get)

    async def _read_for_change(
        self, key: str | bytes, default: T | None, read_before: str | None = None
    ) -> tuple[Original, T]:
        """Returns what `_replace` needs, and the merged value or a copy of the default."""
        _check(key)
        codec = self._edit_codec
        # A wrong default is refused at once, and not only when the key is absent.
        encoded_default = None if default is None else codec.encode(default)
        described = await self._describe(key, read_before)
        versions = self._of_json(described, "", codec)
        if self._exists(versions):
            siblings = sorted(described["siblings"], key=_time_ms)
            value = cast(T, await self._merged(key, versions))
        elif encoded_default is None:
            raise KeyError(key)
        else:
            siblings = []
            value = codec.decode(encoded_default)
        return Original(versions.context, versions.tag, siblings), value

    async def _replace(
        self, key: str | bytes, value: T, original: Original, if_tag: str | None, ttl: str | None
    ) -> None:
        """Writes a changed value, with the expiry, content type and metadata of the original."""
        lifetime = original.lifetime() if ttl is None else {"ttl": ttl}
        options = lifetime | {"if_tag": if_tag}
        data = self._edit_codec.encode(value)
        content_type = original.content_type(self._codec.content_type)
        await self._put(key, data, content_type, options, original.meta(), original.context, None)

    async def _put(
        self,
        key: str | bytes,
        data: bytes,
        content_type: str,
        options: dict[str, Any],
        meta: dict[str, str],
        context: str | None,
        put_id: str | None,
    ) -> Stored:
        if not meta and content_type == self._codec.content_type and _fits_header(context):
            headers = {"Content-Type": content_type}
            return await self._write("PUT", key, options, headers, data, context, put_id)
        # Headers cannot carry all metadata, every stored content type, or a long context.
        members = options | value_member(data)
        members |= {"content_type": content_type, "meta": meta, "context": context}
        return _stored(await self._run(self._operation("put", key, members, put_id)))

    async def _write(
        self,
        method: str,
        key: str | bytes,
        parameters: dict[str, Any],
        headers: dict[str, str],
        body: bytes | None,
        context: str | None,
        put_id: str | None,
    ) -> Stored:
        if context is not None:
            headers["Dynkv-Context"] = context
        request = Request(
            method,
            self._path_of(key),
            parameters,
            headers,
            body,
            put_id=put_id or os.urandom(16).hex(),
            is_repeated=put_id is not None,
        )
        answer = await self._transport.send(request)
        if answer.status != 200:
            error = problem(answer, request)
            raise _Absent if error.code == "absent" else error
        return _stored(answer.json())

    def _versions(self, answer: Answer, request: Request) -> Versions[T]:
        if answer.status not in (200, 300, 404):
            raise problem(answer, request)
        headers = answer.headers()
        etag = headers.get(b"etag", "")
        if answer.status == 200:
            ttl_ms, expires_ms = headers.get(b"dynkv-ttl-ms"), headers.get(b"dynkv-expires-ms")
            return Versions(
                [self._codec.decode(answer.body)],
                headers.get(b"dynkv-context", ""),
                etag,
                headers.get(b"dynkv-tag", ""),
                None if ttl_ms is None else int(ttl_ms) / 1000,
                None if expires_ms is None else int(expires_ms),
                None,
                headers.get(b"dynkv-concurrent-delete") == "true",
            )
        described = answer.json()
        if "context" not in described:
            # Not from the store: the path does not exist.
            raise problem(answer, request)
        return replace(self._of_json(described, etag), meta=None)

    def _of_json(
        self, described: dict[str, Any], etag: str, codec: Codec[T] | None = None
    ) -> Versions[T]:
        if "fields" in described:
            shown = f"{self.name}/{_shown(key_of(described))}"
            raise Error(f"{shown} holds a map or a set: use map(key), or the fields of an event")
        siblings = described["siblings"]
        latest: dict[str, Any] = max(siblings, key=_time_ms, default={})
        codec = self._codec if codec is None else codec
        return Versions(
            [codec.decode(value_of(sibling)) for sibling in siblings],
            described["context"],
            etag,
            described["tag"],
            seconds_left(latest),
            latest.get("expires_ms"),
            latest.get("meta", {}),
            described.get("concurrent_delete", False),
        )

    def _exists(self, versions: Versions[T]) -> bool:
        return bool(versions.values) and not (self._delete_wins and versions.concurrent_delete)

    def _value(self, key: str | bytes, versions: Versions[T]) -> T | None:
        if not self._exists(versions):
            return None
        if len(versions.values) == 1:
            return versions.values[0]
        if self._merge is None:
            raise SiblingsError(f"{self.name}/{_shown(key)}", versions.values, versions.context)
        return self._merge(versions.values)

    async def _merged(self, key: str | bytes, versions: Versions[T]) -> T | None:
        """Like `_value`, but `merge` cannot block an event loop."""
        if self._merge is not None and len(versions.values) > 1 and self._exists(versions):
            return await self._transport.runtime.call(self._merge, versions.values)
        return self._value(key, versions)

    def _path_of(self, key: str | bytes) -> str:
        return f"/v1/kv/{self._address(key)}"

    def _address(self, key: str | bytes) -> str:
        _check(key)
        return f"{self._quoted}/{quote_from_bytes(_bytes(key), '')}"


# The longest pause after a conflict. It doubles each time, up to the maximum.
_PAUSE_S = 0.002
_PAUSE_MAX_S = 0.05
# On a slow cluster, a few conflicts can use up `timeout_s`.
_CONFLICTS_MIN = 100


class _Absent(Exception):
    """There is nothing to delete."""


def _read_options(r: int | None, pr: int | None, touch_s: float | None) -> dict[str, Any]:
    if r is None and pr is None and touch_s is None:
        return {}
    return {"r": r, "pr": pr, "touch": ttl_text(touch_s, "touch_s")}


def _check(key: str | bytes) -> None:
    if not key:
        raise ValueError("the key is empty")


def _time_ms(sibling: dict[str, Any]) -> int:
    return int(sibling.get("time_ms", 0))


def _fits_header(context: str | None) -> bool:
    return len(context or "") <= CONTEXT_HEADER_MAX


def _stored(described: dict[str, Any]) -> Stored:
    return Stored(described["context"], described["possible_duplicate"], described.get("tag", ""))


def _bytes(key: str | bytes) -> bytes:
    return key.encode() if isinstance(key, str) else key


def _shown(key: str | bytes) -> str:
    return key if isinstance(key, str) else key.decode(errors="backslashreplace")
