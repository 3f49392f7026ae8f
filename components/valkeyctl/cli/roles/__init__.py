"""The commands that move a primary or replace a member, under the reconcile Lease."""
