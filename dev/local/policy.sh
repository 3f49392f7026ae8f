#!/bin/sh
# Run `pulumi preview` with the policy pack, as CI does. STACK selects the stack. PROFILE selects the policy profile and
# defaults to the stack name. If pulumi is not on PATH, use the local one, and the local backend unless one is set.
set -eu
cd "$(dirname "$0")/../.."
stack=${STACK:-local}
profile=${PROFILE:-$stack}
profiles=policies/profiles
# The local stack defaults to the most permissive profile. Every other stack needs its own or PROFILE.
if [ "$profile" = local ] && [ ! -f "$profiles/local.json" ]; then
  profile=dev
fi
rules=$profiles/$profile.json
if [ ! -f "$rules" ]; then
  {
    available=$(cd "$profiles" && printf '%s\n' *.json | sed 's/\.json$//' | paste -sd ' ' -)
    echo "error: no policy profile named $profile"
    echo "  cause: $rules does not exist (available profiles: $available)"
    echo "  fix:   select a profile for stack $stack:"
    # If the stack has its own profile, do not suggest bypassing or overwriting it.
    if [ -f "$profiles/$stack.json" ]; then
      echo "           make policy STACK=$stack"
    else
      echo "           make policy STACK=$stack PROFILE=dev"
      echo "         or create a profile for it:"
      echo "           cp $profiles/dev.json $profiles/$stack.json"
    fi
  } >&2
  exit 2
fi

init="pulumi stack init $stack"
if ! command -v pulumi >/dev/null; then
  exports=$("${PY:-.venv/bin/python}" -m dev.local env)
  # Do not override variables that the user has set. With the user's own backend, also leave the kubeconfig and the
  # passphrase alone, even if they are unset.
  preserved=
  [ -z "${PULUMI_HOME+set}" ] || preserved="$preserved|PULUMI_HOME"
  if [ -n "${PULUMI_BACKEND_URL+set}" ]; then
    preserved="$preserved|PULUMI_BACKEND_URL|KUBECONFIG|PULUMI_CONFIG_PASSPHRASE"
  else
    [ -z "${KUBECONFIG+set}" ] || preserved="$preserved|KUBECONFIG"
    [ -z "${PULUMI_CONFIG_PASSPHRASE+set}${PULUMI_CONFIG_PASSPHRASE_FILE+set}" ] || preserved="$preserved|PULUMI_CONFIG_PASSPHRASE"
  fi
  eval "$(printf '%s\n' "$exports" | grep '^export ' | grep -Ev "^export (${preserved#|})=")"
  init="PATH=\"$(dirname "$(command -v pulumi)"):\$PATH\" $init"
fi
# Pulumi runs the program and the policy pack with the first Python on PATH.
PATH="$PWD/.venv/bin:$PATH"
export PATH

is_missing() {
  pulumi stack export --stack "$stack" --non-interactive 2>&1 >/dev/null | grep -q 'no stack named'
}
uses_local_backend() {
  "${PY:-.venv/bin/python}" -m dev.local env 2>/dev/null | grep -qxF "export PULUMI_BACKEND_URL='${PULUMI_BACKEND_URL:-}'"
}

if [ -f "stacks/Pulumi.$stack.yaml" ] && uses_local_backend && is_missing; then
  # `pulumi stack init` adds a salt to the stack's file, so create the stack in a temporary project and backend.
  echo "Stack $stack is not deployed on the local cluster; checking it as a new stack" >&2
  project=$(mktemp -d)
  trap 'rm -rf "$project"' EXIT
  mkdir "$project/stacks" "$project/state"
  cp -R Pulumi.yaml __main__.py policies "$project"
  sed '/^encryptionsalt:/d' "stacks/Pulumi.$stack.yaml" >"$project/stacks/Pulumi.$stack.yaml"
  cd "$project"
  export PULUMI_BACKEND_URL="file://$project/state"
  pulumi stack init "$stack" --no-select --non-interactive >/dev/null
fi

echo "Checking stack $stack against $rules" >&2
code=0
pulumi preview --stack "$stack" --non-interactive --policy-pack policies --policy-pack-config "$rules" || code=$?
if [ "$code" != 0 ] && is_missing; then
  backend=${PULUMI_BACKEND_URL:-$(pulumi whoami --verbose --non-interactive 2>/dev/null | sed -n 's/^Backend URL: //p')}
  {
    echo "error: stack $stack does not exist in backend $backend"
    echo "  fix:   set PULUMI_BACKEND_URL to another backend, or create the stack:"
    echo "           $init"
  } >&2
fi
exit "$code"
