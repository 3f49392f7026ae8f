"""Pulumi in a Pod, as the Pulumi Kubernetes Operator runs it for examples/operator/stack.yaml.

The commands and the Pod follow the source of release 2.9.0: `Up` in agent/pkg/server/server.go, and `newStatefulSet` in
operator/internal/controller/auto/workspace_controller.go. The tests do not have the example's images, so the Pod
mounts the host's programs and Python packages instead. For the same reason, it does not run `pulumi install`.
"""

import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import yaml

from dev.local import paths
from dev.local.images import recipes
from tests.e2e.harness.environment import CHECKOUT
from tests.e2e.harness.kube import Kube, Object, eventually
from tests.e2e.harness.program import PACKAGES, Result, Running, Stack, sources
from tests.e2e.harness.rbac import documented_role
from tests.e2e.harness.sandbox import Sandbox

POD = "valkey-workspace-0"
CONTAINER = "pulumi"
CHECKOUT_IN_POD = "/share/workspace"
USER_ID = 1000
START_TIMEOUT_S = 120
#: The arguments with `refresh: true`. `Stack.start` adds `--event-log`, `--stack` and `--non-interactive`.
UP = (
    "up",
    "--yes",
    "--skip-preview",
    "--exec-kind=auto.local",
    '--message="Resync time elapsed: 10m0s"',
    "--diff",
    "--exec-agent=pulumi-kubernetes-operator/v2.9.0",
    "--refresh",
    "--suppress-progress",
)
_SYSTEM_FOLDERS = ("/usr", "/bin", "/lib", "/lib64")


def example(namespace: str) -> dict[str, Object]:
    """Return the objects of the example by kind, for another namespace."""
    text = (CHECKOUT / "examples" / "operator" / "stack.yaml").read_text()
    return {item["kind"]: item for item in yaml.safe_load_all(text.replace("valkey-dev", namespace))}


class Workspace:
    """A Pod that has the state and the config of a stack, and no credential except the example's ServiceAccount.

    The ServiceAccount gets only the documented Role. The namespace must exist, and admit `hostPath` volumes.

    Attributes:
        stack: The same stack, whose commands run in the Pod. From now on, change the config through it.
    """

    def __init__(self, sandbox: Sandbox, laptop: Stack) -> None:
        self._folder = sandbox.folder / "workspace"
        self._laptop = laptop
        self._example = example(laptop.namespace)
        self.stack = Stack(self._check_out(), laptop.name, backend=self._folder / "logs", namespace=laptop.namespace)
        self.stack.env["PATH"] = f"{self._write_launcher()}:{self.stack.env['PATH']}"
        sandbox.stacks.append(self.stack)
        self._start(sandbox.kube)

    def start_update(self, *, run_program: bool = False) -> Running:
        """Start the operator's `pulumi up`. `run_program` sets the variable that a `Stack` needs for that flag."""
        return self.stack.start(*UP, env={"PULUMI_RUN_PROGRAM": "true"} if run_program else {})

    def update(self, *, run_program: bool = False, expect: int = 0) -> Result:
        """Run the operator's `pulumi up`, and check its exit code as `Stack.finish` does."""
        return self.stack.finish(self.start_update(run_program=run_program), expect=expect)

    def _check_out(self) -> Path:
        """Copy the program in the layout of the repository, with the stack's config."""
        project = self._folder / "checkout"
        shutil.copytree(self._laptop.project, project, ignore=shutil.ignore_patterns(*PACKAGES))
        for name in PACKAGES:
            shutil.copytree(sources() / name, project / "components" / name)
        return project

    def _write_launcher(self) -> Path:
        """Write a `pulumi` that runs in the Pod, and return its folder."""
        folder = self._folder / "bin"
        folder.mkdir()
        execute = shlex.join(["kubectl", "-n", self._laptop.namespace, "exec", POD, "--", "env"])
        variable = "${PULUMI_RUN_PROGRAM:+PULUMI_RUN_PROGRAM=true}"
        (folder / "pulumi").write_text(f'#!/bin/sh\nexec {execute} {variable} pulumi "$@"\n')
        (folder / "pulumi").chmod(0o755)
        return folder

    def _start(self, kube: Kube) -> None:
        namespace = self._laptop.namespace
        self._run_init_container()
        (self._folder / "home" / ".pulumi" / "plugins").mkdir(parents=True)
        writable = (self._folder, self._laptop.backend)
        subprocess.run(["chown", "-R", f"{USER_ID}:{USER_ID}", *writable], check=True, timeout=60)
        role = documented_role()
        kube.create("roles", namespace, {**role, "metadata": {**role["metadata"], "namespace": namespace}})
        kube.create("serviceaccounts", namespace, self._example["ServiceAccount"])
        kube.create("rolebindings", namespace, self._example["RoleBinding"])
        passphrase = {"passphrase": self._laptop.env["PULUMI_CONFIG_PASSPHRASE"]}
        kube.create("secrets", namespace, {"metadata": {"name": "pulumi"}, "stringData": passphrase})
        kube.create("pods", namespace, self.pod())

        def is_running() -> bool:
            return (kube.get("pods", namespace, POD) or {}).get("status", {}).get("phase") == "Running"

        eventually("the workspace Pod runs", is_running, timeout_s=START_TIMEOUT_S)

    def _run_init_container(self) -> None:
        """Run the example's init container on the host, with this folder as `/share`. It has no CLI to copy."""
        pod = self._example["Stack"]["spec"]["workspaceTemplate"]["spec"]["podTemplate"]["spec"]
        *shell, script = pod["initContainers"][0]["command"]
        script = script.replace("cp -R /pulumi/bin /share", "").replace(" /share/", " ./")
        subprocess.run([*shell, script], cwd=self._folder, check=True, timeout=60)

    def pod(self) -> Object:
        """Return the manifest of the Pod, with the operator's default security profile."""
        spec = self._example["Stack"]["spec"]
        mounts = self._mounts()
        container = {
            "name": CONTAINER,
            "image": next(recipe.public_ref for recipe in recipes.ALL if recipe.name == "pause"),
            "workingDir": CHECKOUT_IN_POD,
            "env": [*self._image_variables(), *(_variable(name, ref) for name, ref in spec["envRefs"].items())],
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
            "volumeMounts": [
                {"name": "tmp", "mountPath": "/tmp"},  # noqa: S108 - private to the container
                *(
                    {"name": f"host-{index}", "mountPath": target, "readOnly": not self._is_writable(source)}
                    for index, (target, source) in enumerate(mounts.items())
                ),
            ],
        }
        volumes = [
            {"name": f"host-{index}", "hostPath": {"path": str(source.resolve())}}
            for index, source in enumerate(mounts.values())
        ]
        return {
            "metadata": {"name": POD},
            "spec": {
                "serviceAccountName": spec["serviceAccountName"],
                "securityContext": {
                    "runAsUser": USER_ID,
                    "runAsGroup": USER_ID,
                    "seccompProfile": {"type": "RuntimeDefault"},
                },
                "containers": [container],
                "volumes": [{"name": "tmp", "emptyDir": {}}, *volumes],
            },
        }

    def _is_writable(self, source: Path) -> bool:
        return source.is_relative_to(self._folder) or source == self._laptop.backend

    def _pulumi(self) -> Path:
        return Path(shutil.which("pulumi", path=self._laptop.env["PATH"]) or "pulumi")

    def _mounts(self) -> dict[str, Path]:
        """Return the host's paths by their path in the Pod. None has a kubeconfig or the checkout's packages."""
        programs = (Path(sys.prefix), Path(sys.base_prefix), paths.cache_dir(), self._pulumi().resolve().parent)
        same_path = [*map(Path, _SYSTEM_FOLDERS), *programs, self._folder, self._laptop.backend]
        home = self._example_variables()["HOME"]
        return {
            **{str(path): path for path in same_path if path.exists()},
            CHECKOUT_IN_POD: self.stack.project,
            "/etc/passwd": self._folder / "passwd",
            home: self._folder / "home",
            f"{home}/.pulumi/plugins": Path(self._laptop.env["PULUMI_HOME"]) / "plugins",
        }

    def _example_variables(self) -> dict[str, str]:
        workspace = self._example["Stack"]["spec"]["workspaceTemplate"]["spec"]
        return {variable["name"]: variable["value"] for variable in workspace["env"]}

    def _image_variables(self) -> list[Object]:
        """Return the variables that the example, the operator and the local build of Pulumi provide."""
        inherited = (
            "GOGC",
            "PULUMI_BACKEND_URL",
            "PULUMI_DEBUG_COMMANDS",
            "PULUMI_DEV",
            "PULUMI_DISABLE_AUTOMATIC_PLUGIN_ACQUISITION",
            "PULUMI_SKIP_UPDATE_CHECK",
        )
        variables = {
            **self._example_variables(),
            "PATH": f"{self._pulumi().parent}:{sys.prefix}/bin:/usr/bin:/bin",
            **{name: self._laptop.env[name] for name in inherited},
        }
        return [{"name": name, "value": value} for name, value in variables.items()]


def _variable(name: str, reference: Object) -> Object:
    """Convert an entry of a `Stack`'s `envRefs` to a variable of a container."""
    if reference["type"] == "Secret":
        return {"name": name, "valueFrom": {"secretKeyRef": reference["secret"]}}
    return {"name": name, "value": reference["literal"]["value"]}
