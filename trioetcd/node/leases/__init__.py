"""The leader's side of leases: their clock, renewals and expiry."""
