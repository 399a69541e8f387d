"""Judges the increments and takes of one key that have no common order (promise 17).

Each increment of a key adds another power of two. So a number tells which increments it has.
"""

import math
from collections import Counter

# A sum of so many powers of two fits into a counter.
INCREMENTS_MAX = 62


def increments_in(number):
    return [1 << bit for bit in range(number.bit_length()) if number >> bit & 1]


def faults(calls, last):
    """Describes the increments that were not shown exactly once, by a take or by the `last` read.

    `calls` are those of `busy`. An unknown increment may count or not. An unknown take may have
    removed the increments that were sent before its answer.
    """
    increments = {it.added: it for it in calls if it.added is not None}
    takes = [it for it in calls if it.added is None]
    numbers = [last, *(it.shown for it in takes if it.is_done)]
    shown = Counter(amount for number in numbers for amount in increments_in(number))
    unknown_s = max((it.answered_s for it in takes if not it.is_done), default=-math.inf)
    certain = [amount for amount, it in increments.items() if it.is_done and it.sent_s > unknown_s]
    return [
        *(f"{amount} is lost" for amount in certain if not shown[amount]),
        *(f"{amount} was shown {times} times" for amount, times in shown.items() if times > 1),
        *(f"{amount} was not added" for amount in shown if amount not in increments),
    ]
