"""First deployment: previews, stack config, ownership, scheduling failures and the policy pack."""
