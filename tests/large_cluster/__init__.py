"""A simulation of clusters whose processes do not fit on one machine, and measurements of the product against it."""
