name: shop
description: An application and its Valkey in one Pulumi program
runtime:
  name: python
  options:
    # No `virtualenv`: the first Python on PATH runs the program. Install valkey-pulumi there.
    toolchain: pip
options:
  # Refresh before every update, so that drift is detected and reverted.
  refresh: always
config:
  namespace:
    type: string
    description: Namespace to create for the application and its Valkey
    default: shop
  storageClass:
    type: string
    description: Name of an existing StorageClass
  registry:
    type: string
    description: Registry or mirror that serves valkey/valkey
    default: docker.io
