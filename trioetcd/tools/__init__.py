"""Programs that run outside the members. No member imports them."""
