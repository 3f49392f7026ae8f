"""The command behind `make docs`. A test fails for each of these files that is out of date."""

from . import clients, input_types, policy_rules, schema, stack_config

for generator in (stack_config, policy_rules):
    generator.PAGE.write_text(generator.page(generator.PAGE.read_text()))
for page in clients.PAGES:
    page.write_text(clients.page(page.read_text()))
schema.FILE.write_text(schema.rendered())
input_types.FILE.write_text(input_types.render())
