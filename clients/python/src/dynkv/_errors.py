"""What can go wrong."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any


class Error(Exception):
    """Base class of all errors of this package."""

    def __reduce__(self) -> tuple[Any, ...]:
        # By default, `pickle` and `copy` would call `__init__` with the finished message.
        return _without_init, (type(self), self.args), self.__dict__


def _without_init(kind: type[Error], args: tuple[Any, ...]) -> Error:
    return kind.__new__(kind, *args)


class RequestError(Error):
    """A request failed.

    outcome: "not_done" if it certainly has no effect, "unknown" if it may still take effect.
    code: the reason for programs, for example "quorum" or "overloaded". The package adds the code
        "forked": a listing or a watch began before a fork, and must begin again in this process.
    status: the HTTP status, or None without an answer.
    put_id: for writes with an unknown outcome, the id that makes a repetition safe:
        `bucket.put(key, value, put_id=error.put_id, context=error.context)`.
        It is "none" after a change that was sent without an id, which cannot be repeated safely.
    """

    def __init__(
        self,
        detail: str,
        *,
        code: str = "no_answer",
        outcome: str = "not_done",
        status: int | None = None,
        advice: str = "",
        put_id: str | None = None,
        context: str | None = None,
    ) -> None:
        super().__init__(" ".join(filter(None, [f"{detail}.", advice])))
        self.detail = detail
        self.code = code
        self.outcome = outcome
        self.status = status
        self.advice = advice
        self.put_id = put_id
        self.context = context


class SiblingsError(Error):
    """The key has several values, which were written at the same time, and there is no `merge`.

    To resolve them: `bucket.put(key, merged, context=error.context)`.
    """

    def __init__(self, key: str, values: Sequence[Any], context: str) -> None:
        super().__init__(
            f"{key} has {len(values)} values, written at the same time. "
            "Give the bucket a merge function, or merge error.values and put the result with "
            "context=error.context."
        )
        self.values = list(values)
        self.context = context


class IncompleteError(Error):
    """Listing or emptying ended, but some nodes did not answer: keys may have been missed."""


class ConditionError(RequestError):
    """The key did not have the tag that a write demanded, or it had a value despite `if_absent`.

    If the outcome is "unknown", an earlier attempt of the same write may have changed the key.
    """


class BatchError(Error):
    """Some writes of a batch failed. All others were carried out.

    errors: the RequestError of each key that failed, with its outcome, put_id and context.
    """

    def __init__(self, errors: dict[str | bytes, RequestError]) -> None:
        key, first = next(iter(errors.items()))
        super().__init__(f"{len(errors)} writes failed, see error.errors. For {key!r}: {first}")
        self.errors = errors
