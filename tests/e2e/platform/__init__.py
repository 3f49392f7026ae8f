"""Tests of the local Kubernetes cluster itself: networking, volumes, fault injection and cleanup."""
