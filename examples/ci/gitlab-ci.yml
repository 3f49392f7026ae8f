# GitLab CI pipeline. Copy it to .gitlab-ci.yml; see docs/ci.md for the prerequisites.
#
# A preview runs the code of its branch. A merge request therefore gets only the credentials of dev. Scope every
# variable to its environment, and mark those of staging and prod as protected, so that only the default branch gets them.
stages: [preview, dev, staging, prod, drift]

.pulumi:
  image: python:3.15
  variables:
    PIP_CACHE_DIR: $CI_PROJECT_DIR/.cache/pip
    PULUMI_SKIP_UPDATE_CHECK: "true"
  cache:
    key: {files: [requirements.txt]}
    paths: [.cache/pip]
  before_script:
    - curl -fsSL https://get.pulumi.com | sh -s -- --version 3.284.0
    - export PATH="$HOME/.pulumi/bin:$PATH"
    - python -m venv .venv
    - . .venv/bin/activate
    - python -m pip install --require-hashes -r requirements.txt
    - python -m pip install --no-deps --no-build-isolation -e .

# Check the files of all stacks against the schema. This needs no credentials.
validate:
  stage: preview
  image: python:3.15-slim
  rules:
    - if: $CI_PIPELINE_SOURCE == "merge_request_event"
  script:
    - python -m pip install check-jsonschema==0.40.0
    - check-jsonschema --schemafile docs/reference/stack-config.schema.json stacks/Pulumi.*.yaml

.preview:
  extends: .pulumi
  # A separate environment, because only deployers can run jobs in a protected one, even read-only jobs.
  environment: {name: $STACK-preview, action: prepare}
  script:
    - >-
      set -o pipefail;
      pulumi preview --stack "$STACK" --non-interactive
      --policy-pack policies --policy-pack-config "policies/profiles/$STACK.json"
      2>&1 | tee preview.log
  # Pulumi prints the effect on the data at the end. The merge request links to a file that starts with it.
  after_script:
    - sed -En '/^(Policies|Diagnostics|Resources|error):/,$p' preview.log > summary.txt
  artifacts: {expose_as: preview, paths: [summary.txt], when: always}

preview-dev:
  extends: .preview
  stage: preview
  rules:
    - if: $CI_PIPELINE_SOURCE == "merge_request_event"
  variables: {STACK: dev}

# After the merge, preview staging and prod with their policy profiles before anything is deployed.
preview:
  extends: .preview
  stage: preview
  rules:
    - if: $CI_PIPELINE_SOURCE == "push" && $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH
  parallel:
    matrix:
      - STACK: [staging, prod]

# Deploy dev, staging and prod in order; each starts after the previous one succeeds.
.up:
  extends: .pulumi
  rules:
    - if: $CI_PIPELINE_SOURCE == "push" && $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH
  environment: {name: $STACK}
  # Run one deployment per stack at a time and never cancel it: an interrupted update leaves the stack locked.
  resource_group: $STACK
  interruptible: false
  script:
    - >-
      pulumi up --stack "$STACK" --yes --non-interactive
      --policy-pack policies --policy-pack-config "policies/profiles/$STACK.json"

up-dev:
  extends: .up
  stage: dev
  variables: {STACK: dev}

up-staging:
  extends: .up
  stage: staging
  variables: {STACK: staging}

up-prod:
  extends: .up
  stage: prod
  variables: {STACK: prod}

# Fail if the live resources differ from the Pulumi state or from the main branch. Changes nothing.
# The preview comes first, because only its output names the changed fields.
drift:
  extends: .pulumi
  stage: drift
  rules:
    - if: $CI_PIPELINE_SOURCE == "schedule"
  parallel:
    matrix:
      - STACK: [dev, staging, prod]
  environment: {name: $STACK-preview, action: verify}
  script:
    - pulumi preview --stack "$STACK" --expect-no-changes --non-interactive
    - pulumi refresh --stack "$STACK" --preview-only --expect-no-changes --non-interactive
