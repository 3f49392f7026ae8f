"""The child resources of the components, by topic. `manifests` builds their contents."""
