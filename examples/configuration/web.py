"""A web service with its settings in bitacora. All its processes follow each change at once.

usage: python3 web.py PORT
"""

import contextlib
import json
import logging
import math
import os
import sys
import threading
import time
from typing import Any

import flask

import bitacora_kv

KEY = "web/settings"
DEFAULTS = {"greeting": "Hello", "limit": 3, "open": True}

app = flask.Flask(__name__)
kv = bitacora_kv.connect()
stored = bitacora_kv.Item(KEY, None, 0, exists=False)
checked_at = -math.inf


def follow() -> None:
    """Take each change from whichever node runs."""
    global stored
    while True:
        # After a long outage, the nodes may have forgotten changes. Then the watch restarts.
        with contextlib.suppress(bitacora_kv.NotApplied):
            for item in kv.watch(KEY):
                stored = item


def check() -> None:
    """Check with a majority of the nodes each second whether there are newer settings."""
    global checked_at
    while True:
        requested_at = time.monotonic()
        with contextlib.suppress(bitacora_kv.Error):
            if kv.get(KEY) == stored.value:
                checked_at = requested_at
        time.sleep(1)


def complete(value: Any) -> dict[str, Any]:
    """Return all settings. If a stored one is missing or has a wrong type, its default counts."""
    found = value if isinstance(value, dict) else {}
    return {
        name: found[name] if type(found.get(name)) is type(default) else default
        for name, default in DEFAULTS.items()
    }


@app.get("/")
def show() -> flask.Response:
    """Serve a visitor, and show the settings. This needs no node."""
    item, age = stored, time.monotonic() - checked_at
    settings = complete(item.value)
    offer = f"At most {settings['limit']} coffees each." if settings["open"] else "We are closed."
    text = f"""{settings["greeting"]}! {offer}
{json.dumps(settings, ensure_ascii=False)}
index {item.index}, checked {age:.1f} s ago, process {os.getpid()}

"""
    # A browser loads the page again after a second.
    return flask.Response(text, mimetype="text/plain", headers={"Refresh": "1"})


@app.post("/")
def change() -> tuple[str, int]:
    """Change some settings, for all processes."""
    wish = flask.request.get_json(force=True)
    if not isinstance(wish, dict) or complete(wish) != DEFAULTS | wish:
        return f"send some of these settings: {json.dumps(DEFAULTS)}\n", 400

    def merge(t: bitacora_kv.Transaction) -> None:
        t[KEY] = complete(t.get(KEY)) | wish

    try:
        kv.transact(merge)
    except bitacora_kv.Error as error:
        return f"{error}\n", 503
    return "changed\n", 200


if __name__ == "__main__":
    logging.getLogger("werkzeug").setLevel(logging.ERROR)  # No line for each request.
    for task in (follow, check):
        threading.Thread(target=task, daemon=True).start()
    app.run(port=int(sys.argv[1]))
