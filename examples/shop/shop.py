"""A web shop whose sessions, carts and view counter are in dynkv."""

import os
from datetime import timedelta
from typing import Any

import dynkv
from flask import Flask, abort, redirect, render_template, request, session
from flask.typing import ResponseReturnValue
from sessions import DynkvSessions
from werkzeug.exceptions import InternalServerError

NAME_LENGTH_MAX = 40
CART_S = timedelta(days=30).total_seconds()

store = dynkv.connect(*os.environ.get("SHOP_GATEWAYS", "").split())
carts = store.bucket("shop-carts")
views = store.bucket("shop-views").counter("home")

app = Flask(__name__)
app.session_interface = DynkvSessions(store, float(os.environ.get("SHOP_SESSION_S", "1800")))
app.config.update(
    PERMANENT_SESSION_LIFETIME=timedelta(hours=12),
    SESSION_COOKIE_SAMESITE="Lax",
    MAX_CONTENT_LENGTH=1 << 20,
)


def cart() -> dynkv.Map[Any]:
    if "customer" not in session:
        abort(401, "Your session has ended. Go to the first page, and log in again.")
    return carts.map(session["customer"], ttl_s=CART_S)


def count_view() -> int | None:
    """The page is worth more than its count, and a second try could count twice."""
    try:
        return views.add()
    except dynkv.Error as error:
        app.logger.warning("%s", error)
        return None


def name_in(field: str) -> str:
    name = request.form[field].strip()
    if not 1 <= len(name) <= NAME_LENGTH_MAX or not name.isprintable():
        abort(400, f"Give the {field} a name of 1 to {NAME_LENGTH_MAX} printable characters.")
    return name


@app.get("/")
def show() -> ResponseReturnValue:
    fields = cart().read(touch_s=CART_S) if "customer" in session else None
    return render_template("shop.html", cart=fields, views=count_view())


@app.post("/login")
def log_in() -> ResponseReturnValue:
    customer = name_in("customer")
    session.clear()
    session["customer"] = customer
    session.permanent = "remember" in request.form
    return redirect("/", 303)


@app.post("/logout")
def log_out() -> ResponseReturnValue:
    session.clear()
    return redirect("/", 303)


@app.post("/add")
def add() -> ResponseReturnValue:
    item = name_in("item")
    cart().increment(item)
    session["last_added"] = item
    return redirect("/", 303)


@app.post("/remove")
def remove() -> ResponseReturnValue:
    # The context is that of the page: what another device has added since then stays.
    cart().remove(name_in("item"), context=request.form["context"])
    return redirect("/", 303)


@app.errorhandler(dynkv.RequestError)
def store_failed(error: dynkv.RequestError) -> ResponseReturnValue:
    app.logger.warning("%s", error)
    if error.code == "map_full":
        return "Your cart is full. Remove an item first.", 409
    if error.status == 400 and error.outcome == "not_done":
        return "This request was refused. Reload the page.", 400
    return "The shop cannot reach its store. Look at your cart before you try again.", 503


@app.errorhandler(InternalServerError)
def failed(error: InternalServerError) -> ResponseReturnValue:
    # Flask wraps the errors of opening and saving a session.
    cause = error.original_exception
    return store_failed(cause) if isinstance(cause, dynkv.RequestError) else error
