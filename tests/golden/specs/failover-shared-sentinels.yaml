# Two in-memory replication groups. The Sentinels of `orders` also monitor `carts`.
valkey:instances:
  orders:
    architecture: failover
  carts:
    architecture: failover
    replicas: 1
    sentinel:
      reference: {name: orders}
