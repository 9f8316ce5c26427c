"""The identity of the replicated state: its origin and branches, and the claims that members make about them."""
