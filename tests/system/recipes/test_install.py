"""The systemd recipe of docs/install.md, under the unit's filter, and in a directory instead of ``/``."""

from __future__ import annotations

import re
import shlex

import pytest

from tests.examples import ROOT
from tests.system.recipes.deployment import MARKS, TLS, Deployment
from tests.system.recipes.manual import Section
from tests.system.recipes.settings import Unit

pytestmark = [*MARKS, pytest.mark.torture]

SYSTEMD = Section("install.md", "systemd")


@pytest.mark.parametrize("setting", [Unit], indirect=True)
def test_three_machines_form_a_cluster(setting, tmp_path):
    def under_tmp_path(text):
        return re.sub(r"(?<![\w.])/(etc|var)/", rf"{tmp_path}/\1/", text)

    accounts, configuration, _, first_layout = SYSTEMD.blocks
    unit = (ROOT / "docs/deploy/sadik.service").read_text()
    with Deployment(setting, ["0"], ["default"], []) as cluster:
        cluster.make_credentials()
        for command, _ in accounts:
            if not re.search("useradd|chown", command):
                cluster.run(under_tmp_path(command).replace("sudo ", ""))
        cluster.use_secret("etc/sadik/secret")

        for number, node in enumerate(cluster.nodes[:3], 1):
            node.name = name = f"db{number}"
            lines = [line for line, _ in configuration]
            node_lines = [
                line if line.startswith("seed_node") else line.replace("db1", name) for line in lines
            ]
            # The machines share one host here, so each needs its own ports and directory.
            text = under_tmp_path("\n".join(node_lines)).replace("0.0.0.0:7382", "127.0.0.1:0")
            text = text.replace("0.0.0.0", name).replace("/var/lib/sadik/", f"/var/lib/{name}/")
            (tmp_path / f"{name}.toml").write_text(cluster.localized(text))
            start = re.search(r"^ExecStart=(.*)", unit, re.M)[1].replace("/etc/sadik/node", name)
            node.typed, node.options = shlex.split(start)[1:], [*TLS]
        cluster.launch("db1", "db2", "db3")

        cluster.follow([(under_tmp_path(command), shown) for command, shown in first_layout])
        cluster.add_application()
        cluster.check()
