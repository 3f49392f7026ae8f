# The test suites, included by the Makefile. Each suite is one pytest command. See CONTRIBUTING.md.

# `make test` runs QUICK_SUITES, and `make test-e2e` E2E_SUITES: always all of them, and in this order.
QUICK_SUITES := unit core
E2E_SUITES := journeys node-loss
SUITES := $(QUICK_SUITES) $(E2E_SUITES)
# `make test-full` runs FULL_PARTS, and `make test-compat` COMPAT_PARTS. Together they contain every other test.
# PAIRED_PARTS run two at a time, the longest first. Each of the others needs both cores, or the cluster to itself.
PROCESS_PARTS := properties integration dataplane dataplane-large agent agent-faults
PAIRED_PARTS := security changes customization deployment rollouts scaling storage backup standby upgrade recovery
EXCLUSIVE_PARTS := replication memory chaos outages
FULL_PARTS := $(PROCESS_PARTS) $(PAIRED_PARTS) $(EXCLUSIVE_PARTS)
COMPAT_PARTS := versions clients ipv6 cgroup-v2 platform
PARTS := $(FULL_PARTS) $(COMPAT_PARTS)
# `make release-gate` runs these in this order. Those that need no cluster come first, so that it takes no CPU from them.
GATE_PARTS := check $(QUICK_SUITES) cgroup-v2 $(E2E_SUITES) upgrade security chaos

# Without bytecode, each worker and each process that a test starts would compile the project again.
PYTEST = PYTHONDONTWRITEBYTECODE= $(PY) -m pytest --durations=10 --junit-xml=tests/.results/$(@:test-%=%).xml
# A stuck end-to-end test should hit its own timeout first, because that one names what it waited for.
E2E = $(PYTEST) --timeout=2700

.NOTPARALLEL:
.PHONY: test test-e2e test-full test-compat release-gate test-check chaos coverage list-parts valkey-server local-cluster $(addprefix test-,$(SUITES) $(PARTS))
$(addprefix test-,$(SUITES) $(PARTS)): venv

test: valkey-server  ## the unit tests, and the core tests on Valkey processes, without Kubernetes (under ten minutes)
	$(if $(PART),$(error `make test` always runs whole. To run a part, use `make test-full PART=$(PART)`))
	@tests/run.sh --next 'These tests use no Kubernetes. `make test-e2e` runs `pulumi up` on a local cluster.' $(QUICK_SUITES)

test-e2e:  ## the journeys and the loss of a node, with `pulumi up` on the local cluster
	@tests/run.sh $(E2E_SUITES)

RUN_PARTS = $(if $(filter-out $(PARTS),$(PART)),$(error There is no part "$(PART)". Set PART to one of: $(PARTS)))tests/run.sh

test-full:  ## the long tests (about three hours); PART=… runs one part of `make list-parts`, RESUME=1 those that have not passed
	@$(RUN_PARTS) $(or $(PART),$(PROCESS_PARTS) '$(PAIRED_PARTS)' $(EXCLUSIVE_PARTS))

test-compat:  ## the tests of other Valkey versions, client libraries and platforms; accepts PART=… and RESUME=1
	@$(RUN_PARTS) $(or $(PART),$(COMPAT_PARTS))

release-gate: require-root valkey-server  ## the tests that a release must pass, one at a time; resumes while the product is unchanged
	@$(PY) -m dev.tools.release_gate $(GATE_PARTS)

# Lets tests/run.sh record `make check` like a suite.
test-check: check

SEED ?= 1
chaos: local-cluster  ## run the fault campaign of SEED=… (about 20 minutes); STEPS=… replaces its steps
	@PYTHONDONTWRITEBYTECODE= $(PY) -m tests.e2e.chaos $(SEED) $(STEPS) $(if $(NODES),--nodes $(NODES))

# The report is also written after a failure, because measuring slows the tests and can make one time out.
coverage: venv  ## measure the branch coverage of the suites unit and core, or of PART=…, into build/coverage
	rm -rf build/coverage
	trap '$(PY) -m coverage combine --quiet; $(PY) -m coverage report; $(PY) -m coverage html' EXIT; \
	  make --keep-going PY='$(PY) -m coverage run' $(addprefix test-,$(or $(PART),$(QUICK_SUITES)))

list-parts:  ## print the parts of `make test-full` and `make test-compat`
	@printf '%s\n' $(PARTS)

# Before pytest, so that a missing server is one error, and its download counts toward no test's timeout.
valkey-server: venv
	@$(PY) -m tests.support.prerequisites

local-cluster: venv  ## create or repair the local Kubernetes cluster, without deploying a stack
	@$(PY) -m dev.local up

# --- make test --------------------------------------------------------------------------------------------------------

# More workers than cores, because the tests of scripts and threads mostly wait.
test-unit:
	$(PYTEST) -n 3 --dist loadfile -m 'not slow' tests/unit

# The unit tests of what runs on a deployer's machine, which also have to pass on macOS.
PORTABLE_TESTS := $(addprefix tests/unit/,cli components dataplane kube operations policies providers settings test_interpreter.py test_spawn.py) \
  $(addprefix tests/unit/local/,test_context.py test_host_tools.py test_plugin.py)
# In this order: three that run the containers' scripts, and those that need /proc, /dev/full, the address 127.0.0.2
# and posix_fadvise.
LINUX_ONLY_TESTS := components/manifests/test_code.py components/test_memory_script.py components/test_sentinel_tls.py \
  dataplane/test_key_file.py cli/test_collect.py::test_output_write_error_has_no_traceback operations/test_egress_watch.py \
  cli/test_upload.py::test_receiver

.PHONY: test-portable
test-portable: venv
	$(PYTEST) -n 3 --dist loadfile -m 'not slow' $(PORTABLE_TESTS) $(addprefix --deselect=tests/unit/,$(LINUX_ONLY_TESTS))

test-core:
	TEST_NEWEST_ONLY=1 $(PYTEST) -n 4 --dist worksteal -m 'core and not slow' tests/integration tests/dataplane tests/agent

# --- make test-e2e ----------------------------------------------------------------------------------------------------

# Two journeys at a time keep two cores busy. The longest ones, which have the most steps, start first.
test-journeys: local-cluster
	$(E2E) -n 2 --dist loadfile -v -m 'not exclusive' tests/e2e/journeys

test-node-loss: local-cluster
	$(E2E) -v -m exclusive tests/e2e/journeys

# --- make test-full and make test-compat ------------------------------------------------------------------------------

test-properties:
	$(PYTEST) -n 2 --dist worksteal --timeout=900 --hypothesis-profile=full -m 'hypothesis or slow' tests/unit

test-integration:
	$(PYTEST) -n 4 --dist worksteal -m 'not core or slow' tests/integration

test-dataplane:
	$(PYTEST) -n 6 --dist worksteal -m 'not core or slow' tests/dataplane --ignore=tests/dataplane/large

# More than a hundred servers at a time.
test-dataplane-large:
	$(PYTEST) -m 'not core or slow' tests/dataplane/large

test-agent:
	$(PYTEST) -n 2 --dist worksteal -m 'not core or slow' tests/agent --ignore=tests/agent/faults

test-agent-faults:
	$(PYTEST) -n 2 --dist worksteal -m 'not core or slow' tests/agent/faults

# The core again, on Valkey 9.0, which micromamba fetches. It omits 8.0, whose only packaged build crashes as a replica.
# With LOCAL_VALKEY_BIN, the core then runs on that build too.
LOCAL_MINOR = $(shell $(LOCAL_VALKEY_BIN)/valkey-server --version | sed -E 's/.* v=([0-9]+\.[0-9]+).*/\1/')
test-versions:
	TEST_VALKEY_VERSIONS=9.0 $(PYTEST) -n 4 --dist worksteal -m core tests/integration tests/dataplane tests/agent
	$(if $(LOCAL_VALKEY_BIN),TEST_VALKEY_VERSIONS=$(LOCAL_MINOR) $(PYTEST) -n 4 --dist worksteal -m core tests/integration tests/dataplane tests/agent)

# Installs the client libraries that the lock files in tests/clients pin.
test-clients: local-cluster
	$(E2E) tests/clients tests/e2e/clients

# A journey in the IPv6-only cluster, which runs beside the default one and is removed afterward.
test-ipv6: export LOCAL_IPV6 = 1
test-ipv6:
	trap '$(PY) -m dev.local down' EXIT; $(PY) -m dev.local up; $(E2E) -v tests/e2e/ipv6

# In a virtual machine, so that the host's version of cgroups does not matter.
test-cgroup-v2:
	PYTHONDONTWRITEBYTECODE= $(PY) -m tests.cgroup_v2 env $(PYTEST) -v tests/cgroup_v2

# Tests that share a deployment are in one xdist group. Three workers can starve the servers of CPU on two cores.
# `memory` and `replication` have one worker, because their load keeps both cores busy.
# `standby` and `upgrade` are journeys.
E2E_WORKERS = 2
test-memory test-replication test-standby test-upgrade: E2E_WORKERS = 1
$(addprefix test-,$(PAIRED_PARTS) replication memory): test-%: local-cluster
	$(E2E) -n $(E2E_WORKERS) --dist loadgroup tests/e2e/$*

# These stop nodes and cut networks, which would disturb any other test.
test-chaos test-outages test-platform: test-%: local-cluster
	$(E2E) tests/e2e/$*
