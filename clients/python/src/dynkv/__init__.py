"""Client for dynkv, a key-value store that accepts writes through any failure.

    import dynkv

    cart = dynkv.connect().bucket("carts").map("carol")
    cart.increment("apples", 2)
    cart.remove("eggs")
    print(cart.read().quantities)

The store merges concurrent changes of a map. Of an ordinary key it keeps concurrent values as
siblings, and the bucket's `merge` makes one of them. `dynkv.aio` is the client for asyncio.

All requests are safe to use from several threads.
"""

from ._bucket import Bucket, Event, Stored, Versions
from ._codecs import BYTES, JSON, TEXT, Codec
from ._counter import Counter
from ._errors import BatchError, ConditionError, Error, IncompleteError, RequestError, SiblingsError
from ._map import Fields, Map
from ._store import Store, connect
from ._watch import Watch

__all__ = [
    "BYTES",
    "JSON",
    "TEXT",
    "BatchError",
    "Bucket",
    "Codec",
    "ConditionError",
    "Counter",
    "Error",
    "Event",
    "Fields",
    "IncompleteError",
    "Map",
    "RequestError",
    "SiblingsError",
    "Store",
    "Stored",
    "Versions",
    "Watch",
    "connect",
]
