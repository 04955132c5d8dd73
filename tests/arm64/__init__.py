"""The paths of the emulated arm64 installation that ``make test-arm64`` builds."""

from tests.version_bounds import ROOT

BUILD = ROOT / "build" / "arm64"
TREE = BUILD / "sadik"
PYTHON = BUILD / "python/bin/python-qemu"
