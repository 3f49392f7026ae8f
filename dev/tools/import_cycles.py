"""An import-linter contract against cycles between modules.

The built-in `acyclic_siblings` treats a folder as one unit, which does not suit folders that only group a topic.
"""

from graphlib import CycleError, TopologicalSorter

from grimp import ImportGraph
from importlinter import Contract, ContractCheck, output


class NoCycles(Contract):
    """The rule that no module imports itself through others. Imports in functions or under `TYPE_CHECKING` count."""

    def check(self, graph: ImportGraph, verbose: bool) -> ContractCheck:  # noqa: ARG002, FBT001 - the base's signature
        """Look for one cycle."""
        try:
            TopologicalSorter({name: graph.find_modules_that_directly_import(name) for name in graph.modules}).prepare()
        except CycleError as error:
            return ContractCheck(kept=False, metadata={"cycle": error.args[1]})
        return ContractCheck(kept=True)

    def render_broken_contract(self, check: ContractCheck) -> None:
        """Print the modules of the cycle, each of which imports the next."""
        output.print_error(" -> ".join(check.metadata["cycle"]))
