"""The arguments of the assignments match the inputs that their providers decode and compare."""

from dataclasses import fields

from valkeyctl.operations.props import CONNECTION_KEYS, input_keys
from valkeyctl.providers.assignment_args import PrimaryAssignmentArgs, ServerArgs, SlotAssignmentArgs


def test_every_argument_is_decoded_and_every_input_can_be_set() -> None:
    records = (ServerArgs, SlotAssignmentArgs, PrimaryAssignmentArgs)
    arguments = {field.name for record in records for field in fields(record)} - {"servers"}
    from_connection = {*CONNECTION_KEYS, "added_metadata"}
    assert arguments == set(input_keys()) - from_connection
