"""The imports of the commands for an incident, which are most of their run time."""

import subprocess
import sys


def test_commands_that_show_no_status_do_not_import_its_collection():
    overrides = ("overrides.hold", "overrides.end", "overrides.setting")
    modules = (*overrides, "roles.switchover", "roles.history", "load.top", "connect")
    imports = ", ".join(f"valkeyctl.cli.{module}" for module in modules)
    code = f"import sys, {imports}; print('valkeyctl.cli.collect' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True).strip() == "False"
