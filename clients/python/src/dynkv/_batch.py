"""Many operations in few requests. Only those that failed are repeated, each with its own id."""

import json
from collections.abc import Iterable, Iterator
from typing import Any

from ._errors import RequestError
from ._http import REPEAT_AFTER_S, REPEATED, Request, Transport, problem, problem_of
from ._reader import Answer

# The gateway stops reading a longer batch until its answers are read.
_OPERATIONS_MAX = 1000
# A request ends with the operation that exceeds this size.
_BYTES_MAX = 4 << 20
# The time that each operation adds to the moment from which its batch may be repeated.
_OPERATION_S = 0.0005


class Operation:
    """A line of a batch. After `run` it has either an error or a result."""

    def __init__(self, members: dict[str, Any], is_repeated: bool = False) -> None:
        self.members = {name: value for name, value in members.items() if value is not None}
        self.put_id: str | None = self.members.pop("put_id", None)
        self.is_repeated = is_repeated
        #: For a get that is sent alone: the kind of write that it prepares.
        self.read_before: str | None = None
        self.error: RequestError | None = None
        self.result: dict[str, Any] = {}

    def line(self, timeout_ms: int) -> str:
        name = "idempotency_key" if self.is_repeated else "put_id"
        members = self.members | {"timeout_ms": timeout_ms}
        return json.dumps(members | ({name: self.put_id} if self.put_id else {}))

    def fail(self, error: RequestError) -> None:
        """Notes the failure of an attempt, with all that is needed to repeat this operation."""
        if self.put_id and error.outcome == "unknown":
            self.is_repeated = True
            if error.context is not None:
                self.members.setdefault("context", error.context)
        self.error = type(error)(
            error.detail,
            code=error.code,
            outcome="unknown" if self.is_repeated else error.outcome,
            status=error.status,
            advice=error.advice,
            put_id=self.put_id,
            context=self.members.get("context", error.context),
        )


class _Batch(Request):
    def __init__(self, operations: list[Operation]) -> None:
        is_write = any(one.put_id for one in operations)
        is_touch = any("touch" in one.members for one in operations)
        super().__init__("POST", "/v1/batch", is_write=is_write, is_touch=is_touch)
        self.pending = operations
        if read_before := operations[0].read_before:
            self.headers["Read-Before"] = read_before
        self.is_conditional = any("if_tag" in one.members for one in operations)
        self.repeat_after_s = REPEAT_AFTER_S + _OPERATION_S * len(operations)

    def payload(self, timeout_ms: int) -> bytes:
        # The answer to a whole request was lost.
        if self.is_repeated:
            for operation in self.pending:
                operation.is_repeated = True
        return "\n".join(operation.line(timeout_ms) for operation in self.pending).encode()

    def check(self, answer: Answer) -> None:
        if answer.status != 200:
            raise problem(answer, self)
        lines = answer.body.splitlines()
        if len(lines) != len(self.pending):
            raise ConnectionError("the answer lacks operations of the batch")
        for operation, line in zip(self.pending, lines, strict=True):
            operation.result, operation.error = json.loads(line), None
            if error := operation.result.get("error"):
                operation.fail(problem_of(error))
        self.pending = [one for one in self.pending if one.error and one.error.status in REPEATED]
        if self.pending:
            is_late = any(one.error and one.error.code == "late" for one in self.pending)
            code = "late" if is_late else "no_answer"
            raise _SomeFailed("operations of the batch failed", code=code, status=503)


class _SomeFailed(RequestError):
    """Operations have errors of their own that a repetition may cure."""


async def run(transport: Transport, operations: Iterable[Operation]) -> None:
    """Carries out the operations. After a request without an answer, the rest is not sent."""
    failure: RequestError | None = None
    for part in _parts(operations):
        batch = _Batch(part)
        if failure is not None:
            detail = f"not sent after an earlier failure: {failure.detail}"
            for operation in part:
                operation.fail(RequestError(detail, code=failure.code, advice="Repeat it."))
            continue
        try:
            await _send(transport, batch)
        except RequestError as error:
            failure = error
            for operation in batch.pending:
                operation.fail(error)


async def _send(transport: Transport, batch: _Batch) -> None:
    """A batch that is too long for its deadline goes on for as long as it makes progress."""
    while before := len(batch.pending):
        try:
            await transport.send(batch)
        except _SomeFailed as error:
            if error.code != "late" or len(batch.pending) == before:
                return


def _parts(operations: Iterable[Operation]) -> Iterator[list[Operation]]:
    part: list[Operation] = []
    size = 0
    for operation in operations:
        part.append(operation)
        size += len(operation.members.get("value_base64", ""))
        if len(part) == _OPERATIONS_MAX or size > _BYTES_MAX:
            yield part
            part, size = [], 0
    if part:
        yield part
