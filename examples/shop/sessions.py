"""Flask's sessions in dynkv. The cookie has only a random id."""

import contextlib
import copy
import re
import secrets
from collections.abc import Sequence
from typing import Any

import dynkv
from flask import Flask, Request, Response
from flask.sessions import SecureCookieSession, SessionInterface, SessionMixin

Data = dict[str, Any]


class Session(SecureCookieSession):
    """The data of a session, as JSON. `clear` ends it, and what is set afterwards gets a new id."""

    def __init__(self, key: str | None, stored: Data | None) -> None:
        super().__init__(copy.deepcopy(stored))
        self.key = key
        self.stored = stored
        self.is_ended = False

    def clear(self) -> None:
        super().clear()
        self.is_ended = True


def union(sessions: Sequence[Data]) -> Data:
    """Keeps the entries of concurrent requests. All readers get the siblings in the same order."""
    return {name: value for session in sessions for name, value in session.items()}


class DynkvSessions(SessionInterface):
    """A session ends a fixed time after its latest request, or when it is cleared."""

    def __init__(self, store: dynkv.Store, lifetime_s: float) -> None:
        self._sessions = store.bucket("shop-sessions", merge=union, delete_wins=True)
        self._lifetime_s = lifetime_s

    def open_session(self, app: Flask, request: Request) -> Session:
        key = request.cookies.get(self.get_cookie_name(app), "")
        if not re.fullmatch("[0-9a-f]{64}", key):
            return Session(None, None)
        return Session(key, self._sessions.get(key, touch_s=self._lifetime_s))

    def save_session(self, app: Flask, session: SessionMixin, response: Response) -> None:
        # Flask also calls this after `open_session` has failed.
        if not isinstance(session, Session):
            return
        if session.accessed:
            response.vary.add("Cookie")
        remembered_s = app.permanent_session_lifetime.total_seconds()
        if session.key and session.is_ended:
            self._sessions.delete(session.key)
            self._set_cookie(app, response, "", 0)
        if session.key and session.stored is not None and not session.is_ended:
            self._change(session.key, session.stored, dict(session))
            if session.permanent:
                self._sessions.touch(session.key, remembered_s)
                self._set_cookie(app, response, session.key, int(remembered_s))
        elif session:
            # An id that the browser has chosen never becomes valid.
            key = secrets.token_hex(32)
            ttl_s = remembered_s if session.permanent else self._lifetime_s
            self._sessions.put(key, dict(session), ttl_s=ttl_s, blind=True)
            self._set_cookie(app, response, key, int(ttl_s) if session.permanent else None)

    def _change(self, key: str, before: Data, after: Data) -> None:
        """Writes what this request has changed, unless the session has ended meanwhile."""
        if before == after:
            return
        with contextlib.suppress(KeyError), self._sessions.edit(key) as stored:
            for name in before.keys() - after.keys():
                stored.pop(name, None)
            stored.update(entry for entry in after.items() if entry not in before.items())

    def _set_cookie(self, app: Flask, response: Response, key: str, age_s: int | None) -> None:
        response.set_cookie(
            self.get_cookie_name(app),
            key,
            max_age=age_s,
            domain=self.get_cookie_domain(app),
            path=self.get_cookie_path(app),
            secure=self.get_cookie_secure(app),
            httponly=self.get_cookie_httponly(app),
            samesite=self.get_cookie_samesite(app),
        )
