"""The dry run of an `agent.image` whose tag does not show its version of Python."""

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.operations.inputs.agent_image import MIN_PYTHON, REMEDY, REQUIREMENT
from valkeyctl.operations.inputs.change import Change
from valkeyctl.operations.steps.config.dry_run_job import UNSUPPORTED_IMAGE_EXIT_CODE, run_in_job

# The script must run on any Python. The two modules are optional in a build, and no agent starts without them.
_SCRIPT = f"""\
import sys
def unsupported(reason):
    print(reason)
    sys.exit({UNSUPPORTED_IMAGE_EXIT_CODE})
if sys.version_info < {MIN_PYTHON}:
    unsupported("it has Python " + sys.version.split()[0])
try:
    import _ssl, _zstd
except ImportError as error:
    unsupported("its Python is incomplete: " + str(error))
"""


def dry_run_agent_image(change: Change) -> None:
    """Test the agents' image unless an earlier update has done so. Raises ChangeRefusedError.

    If the Job cannot run, the update continues with a warning. An unsuitable image then stops the rollout at its first
    Pod.
    """
    image = change.new.agent_image
    if image is None or image == change.old.agent_image:
        return
    container = {"image": image, "command": ["python", "-c", _SCRIPT]}
    outcome = run_in_job(change.new, container, f"a temporary Pod to test image {image}", change.engine)
    if problem := outcome.image_problem or outcome.refusal:
        raise ChangeRefusedError(
            f"image {image} cannot run the agent; no Pod was changed",
            where="agent.image",
            cause=problem,
            remedy=f"The image {REQUIREMENT} as `python` on its PATH. For example, {REMEDY}.",
        )
    if outcome.skip_reason or outcome.is_unresponsive:
        reason = outcome.skip_reason or "the dry-run Pod did not finish"
        change.engine.warn(f"agent.image {REQUIREMENT}, which could not be tested: {reason}")
