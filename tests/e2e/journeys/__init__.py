"""End-to-end journeys: each module deploys once and takes that deployment through a sequence of named steps.

Every test function is one step. The steps run in file order and build on each other, so a module runs as a whole, in
one process. To cover a new feature, add a step to the journey that it belongs to instead of deploying again.
"""
