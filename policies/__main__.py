"""Entry point of the policy pack."""

import sys
from importlib import import_module
from pathlib import Path

here = Path(__file__).resolve().parent
# Pulumi runs this directory as a script. Import it as a package under its current name, so that a copy can be renamed.
sys.path.append(str(here.parent))
import_module(f"{here.name}.pack").register()
