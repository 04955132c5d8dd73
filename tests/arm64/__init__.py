"""The paths of the emulated arm64 installation that ``make test-arm64`` builds."""

from tests.version_bounds import ROOT

BUILD = ROOT / "build" / "arm64"
SYSROOT = BUILD / "root"
TREE = BUILD / "sadik"
PYTHON = SYSROOT / "usr/bin/python-qemu"
