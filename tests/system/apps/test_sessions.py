"""Web sessions: the browser stores the session id, and the server stores the data."""

from __future__ import annotations

from typing import Any

import pytest

from tests.system.apps.conftest import HOST, needs_package

pytestmark = pytest.mark.filterwarnings("ignore")


@needs_package("django")
def test_django_sessions(configured_django: None, url: str) -> None:
    """A whole request cycle with the session middleware on Django's cache."""
    from django.http import HttpRequest, JsonResponse
    from django.test import Client, override_settings
    from django.urls import path

    def visit(request: HttpRequest) -> JsonResponse:
        if request.GET.get("leave"):
            request.session.flush()
        else:
            request.session["visits"] = request.session.get("visits", 0) + 1
        return JsonResponse({"visits": request.session.get("visits", 0)})

    with override_settings(
        ALLOWED_HOSTS=["testserver"],
        ROOT_URLCONF=(path("", visit),),
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": url}},
    ):
        ada, bob = Client(), Client()
        assert [ada.get("/").json()["visits"] for _ in range(3)] == [1, 2, 3]
        assert bob.get("/").json()["visits"] == 1
        assert ada.session.get_expiry_age() > 0
        assert ada.get("/?leave=1").json()["visits"] == 0
        assert [ada.get("/").json()["visits"], bob.get("/").json()["visits"]] == [1, 2]


@needs_package("flask_session")
def test_flask_session(port: int) -> None:
    """Two browsers, a session each, and a logout."""
    from flask import Flask, session
    from flask_session import Session
    from redis import Redis

    app = Flask(__name__)
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=Redis(HOST, port), SECRET_KEY="tests")
    Session(app)

    @app.get("/add/<article>")
    def add(article: str) -> dict[str, Any]:
        session["cart"] = [*session.get("cart", []), article]
        return {"cart": session["cart"]}

    @app.get("/leave")
    def leave() -> dict[str, Any]:
        session.clear()
        return {}

    ada, bob = app.test_client(), app.test_client()
    assert ada.get("/add/tea").json == {"cart": ["tea"]}
    assert bob.get("/add/milk").json == {"cart": ["milk"]}
    assert ada.get("/add/cake").json == {"cart": ["tea", "cake"]}
    with Redis(HOST, port) as client:
        keys = client.keys("session:*")
        assert len(keys) == 2
        assert all(client.ttl(key) > 0 for key in keys)
        assert ada.get("/leave").json == {}
        assert client.dbsize() == 1
    assert ada.get("/add/tea").json == {"cart": ["tea"]}
