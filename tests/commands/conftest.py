"""The fixtures that the tests of commands share with those of the interfaces."""

from tests.api.conftest import quick_passwords, redis, sadik

__all__ = ["quick_passwords", "redis", "sadik"]
