name: worker
description: An application that uses a Valkey instance of another stack
runtime: nodejs
config:
  valkeyStack:
    type: string
    description: The stack with the instance, as <organization>/<project>/<stack>
  instance:
    type: string
    description: Name of the instance
    default: sessions
  namespace:
    type: string
    description: Existing namespace that the instance lists in connectionSecret.namespaces
    default: shop
