"""The StatefulSets and Deployments that run the servers."""
